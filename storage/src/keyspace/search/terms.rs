//! Terms: the byte strings under which a field's values are indexed and found.
//!
//! A tag is a part between separators, a word a part between punctuation, and a number eight bytes
//! that sort like it.

use std::borrow::Cow;
use std::collections::BTreeSet;

use super::field::{Field, FieldType, Options, Values};
use super::geo;

/// Redis' default list, sorted.
const STOP_WORDS: [&str; 33] = [
    "a", "an", "and", "are", "as", "at", "be", "but", "by", "for", "if", "in", "into", "is", "it",
    "no", "not", "of", "on", "or", "such", "that", "the", "their", "then", "there", "these",
    "they", "this", "to", "was", "will", "with",
];

/// The words that a query leaves out.
#[derive(Clone, Debug)]
pub(crate) enum StopWords {
    /// These are still indexed, for phrases and for conditions that have no other word.
    Default,
    /// These are not indexed.
    Custom(BTreeSet<Vec<u8>>),
}

impl StopWords {
    pub(crate) const NONE: &Self = &Self::Custom(BTreeSet::new());

    /// Returns the stop words that an index may hold.
    pub(crate) fn indexed(&self) -> &'static Self {
        const DEFAULT: &StopWords = &StopWords::Default;
        if matches!(self, Self::Default) { DEFAULT } else { Self::NONE }
    }

    pub(crate) fn contains(&self, word: &[u8]) -> bool {
        match self {
            Self::Default => STOP_WORDS.binary_search_by(|it| it.as_bytes().cmp(word)).is_ok(),
            Self::Custom(words) => words.contains(word),
        }
    }
}

/// Terms, each with a change in the number of its occurrences.
pub(crate) type Counts<'a> = Vec<(Cow<'a, [u8]>, isize)>;

/// Returns the terms whose counts differ between the old and the new values, sorted.
pub(crate) fn changes<'a>(
    field: &Field,
    mut values: [Values<'a>; 2],
    stop: &StopWords,
) -> Counts<'a> {
    let mut counts = Vec::new();
    if values[0] == values[1] {
        return counts;
    }
    if let [Values::Strings(old), Values::Strings(new)] = &mut values
        && let ([Cow::Borrowed(old)], [Cow::Borrowed(new)]) = (&mut old[..], &mut new[..])
    {
        let start = last_common_separator(field, old, new).unwrap_or(0);
        (*old, *new) = (&old[start..], &new[start..]);
    }
    for (values, sign) in values.into_iter().zip([-1, 1]) {
        let mut add = |term: Cow<'a, [u8]>| {
            // Merging before the list grows bounds the memory of a long text.
            if counts.len() == counts.capacity() && counts.len() >= 1024 {
                merge(&mut counts);
                counts.reserve(counts.len());
            }
            counts.push((term, sign));
        };
        match values {
            Values::Numbers(numbers) => {
                numbers.iter().for_each(|it| add(number(*it).to_be_bytes().to_vec().into()));
            }
            Values::Points(points) => points.into_iter().for_each(|it| add(geo::term(it).into())),
            Values::Strings(strings) => strings.into_iter().for_each(|string| match string {
                Cow::Borrowed(text) => split(field, text, stop, &mut add),
                Cow::Owned(text) => split(field, &text, stop, |it| add(it.into_owned().into())),
            }),
            Values::Missing | Values::Vectors(_) => {}
        }
    }
    merge(&mut counts);
    counts
}

/// Returns the number of words among the terms of a text, without stop words.
pub(crate) fn length(counts: &Counts<'_>, stop_words: &StopWords) -> isize {
    let words = counts.iter().filter(|(term, _)| !term.is_empty() && !stop_words.contains(term));
    words.map(|(_, count)| count).sum()
}

fn merge(counts: &mut Counts<'_>) {
    counts.sort_unstable_by(|one, other| one.0.cmp(&other.0));
    counts.dedup_by(|(term, count), (kept, sum)| {
        let is_same = term == kept;
        *sum += if is_same { *count } else { 0 };
        is_same
    });
    counts.retain(|(_, count)| *count != 0);
}

/// Returns the position of a separator before which two strings have the same terms.
fn last_common_separator(field: &Field, old: &[u8], new: &[u8]) -> Option<usize> {
    let chunks = old.chunks(64).zip(new.chunks(64)).take_while(|(old, new)| old == new);
    let mut end: usize = chunks.map(|(chunk, _)| chunk.len()).sum();
    end += old[end..].iter().zip(&new[end..]).take_while(|(old, new)| old == new).count();
    (1..end).rfind(|at| match field.field_type {
        FieldType::Tag { separator } => Some(old[*at]) == separator,
        _ => !is_word_byte(old[*at]) && !old[at - 1..=*at].contains(&b'\\'),
    })
}

/// Visits the tags or the words of a string.
fn split<'a>(
    field: &Field,
    text: &'a [u8],
    stop: &StopWords,
    mut visit: impl FnMut(Cow<'a, [u8]>),
) {
    let keeps_empty = field.has(Options::INDEXEMPTY);
    if let FieldType::Tag { separator } = field.field_type {
        let tags = text.split(|byte| Some(*byte) == separator).map(<[u8]>::trim_ascii);
        for tag in tags.filter(|tag| keeps_empty || !tag.is_empty()) {
            visit(if field.has(Options::CASESENSITIVE) { tag.into() } else { fold(tag) });
        }
    } else if text.is_empty() && keeps_empty {
        visit(text.into());
    } else {
        words(text, stop).for_each(visit);
    }
}

/// Maps a number to an integer with the same order. The two zeros are equal.
pub(crate) fn number(number: f64) -> u64 {
    let bits = (number + 0.0).to_bits();
    if bits >> 63 == 0 { bits | 1 << 63 } else { !bits }
}

/// Returns whether a byte belongs to a word without being escaped.
pub(crate) fn is_word_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii()
}

/// Returns the length of the word at the start of a text. A backslash escapes the next byte.
pub(crate) fn word_length(text: &[u8]) -> usize {
    let mut length = 0;
    loop {
        match text[length..] {
            [b'\\', _, ..] => length += 2,
            [byte, ..] if is_word_byte(byte) => length += 1,
            _ => return length,
        }
    }
}

/// Returns the words of a text in order, in lower case and without custom stop words.
pub(crate) fn words<'a>(
    mut text: &'a [u8],
    stop_words: &StopWords,
) -> impl Iterator<Item = Cow<'a, [u8]>> {
    let all = std::iter::from_fn(move || {
        while word_length(&text[..text.len().min(2)]) == 0 {
            text.split_off_first()?;
        }
        Some(match unescape(text.split_off(..word_length(text))?) {
            Cow::Borrowed(word) => fold(word),
            Cow::Owned(word) => fold(&word).into_owned().into(),
        })
    });
    all.filter(move |word| matches!(stop_words, StopWords::Default) || !stop_words.contains(word))
}

/// Removes the backslashes that precede punctuation or white space.
pub(crate) fn unescape(text: &[u8]) -> Cow<'_, [u8]> {
    if !text.contains(&b'\\') {
        return text.into();
    }
    let (mut plain, mut bytes) = (Vec::new(), text.iter().copied().peekable());
    let is_escapable = |byte: &u8| byte.is_ascii() && !byte.is_ascii_alphanumeric();
    while let Some(byte) = bytes.next() {
        plain.push(bytes.next_if(|next| byte == b'\\' && is_escapable(next)).unwrap_or(byte));
    }
    plain.into()
}

/// Converts a text to lower case. Bytes that are not UTF-8 stay as they are.
pub(crate) fn fold(text: &[u8]) -> Cow<'_, [u8]> {
    if text.iter().all(|byte| byte.is_ascii() && !byte.is_ascii_uppercase()) {
        return text.into();
    }
    folded(text).collect::<Vec<u8>>().into()
}

/// Returns the bytes of [`fold`].
pub(crate) fn folded(text: &[u8]) -> impl Iterator<Item = u8> {
    let encode = |letter: char| {
        let mut bytes = [0; 4];
        let length = lower_case(letter).encode_utf8(&mut bytes).len();
        bytes.into_iter().take(length)
    };
    text.utf8_chunks().flat_map(move |chunk| {
        chunk.valid().chars().flat_map(encode).chain(chunk.invalid().iter().copied())
    })
}

/// Covers Latin, Greek, Cyrillic and Armenian. Other blocks still gain letters with each version of
/// Unicode, so nodes that were built with different compilers would disagree on them.
fn lower_case(letter: char) -> char {
    match letter {
        'ς' => 'σ',
        ..'\u{590}' | '\u{1e00}'..'\u{2000}' => letter.to_lowercase().next().unwrap_or(letter),
        _ => letter,
    }
}

/// Converts the letters that [`fold`] knows to upper case.
pub(super) fn upper_case(text: &[u8]) -> Vec<u8> {
    let convert = |letter: char| {
        let mut capitals = letter.to_uppercase();
        let capital = capitals.next().filter(|_| capitals.len() == 0);
        capital.filter(|it| lower_case(*it) == lower_case(letter)).unwrap_or(letter)
    };
    let mut output = Vec::with_capacity(text.len());
    for chunk in text.utf8_chunks() {
        output.extend(String::from_iter(chunk.valid().chars().map(convert)).bytes());
        output.extend(chunk.invalid());
    }
    output
}
