//! English stemming, by the Snowball algorithm.
//!
//! Stems decide the size of an index, and so which writes are refused. Another version of the
//! library needs a new [`Analyser`].

use std::borrow::Cow;

use frostem::{Algorithm, Stemmer};

use super::terms::StopWords;

const WORD_BYTES_MAX: usize = 64;

/// The version of an index's text analysis. It never changes, and snapshots store its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Analyser {
    /// No stemming, and no ranking unless a search asks for scores. Every index from below feature
    /// level 7 has it, and `LANGUAGE none` selects it.
    Plain = 0,
    English = 1,
}

impl Analyser {
    pub(super) fn from_number(number: u8) -> Option<Self> {
        [Self::Plain, Self::English].get(usize::from(number)).copied()
    }
}

/// Returns the stem of a word in lower case, or `None` if the word matches only itself. A stem
/// starts with the same byte as its word.
///
/// A word with a digit or punctuation is an identifier, and two of those must not match each other.
pub(crate) fn stem<'a>(word: &'a [u8], stop_words: &StopWords) -> Option<Cow<'a, [u8]>> {
    let has_only_letters = word.iter().all(|byte| byte.is_ascii_alphabetic() || !byte.is_ascii());
    if !(1..=WORD_BYTES_MAX).contains(&word.len()) || !has_only_letters || stop_words.contains(word)
    {
        return None;
    }
    let stem: Cow<'a, [u8]> =
        match Stemmer::new(Algorithm::English).stem(str::from_utf8(word).ok()?) {
            Cow::Borrowed(stem) => stem.as_bytes().into(),
            Cow::Owned(stem) => stem.into_bytes().into(),
        };
    (stem.first() == word.first()).then_some(stem)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Word roots that cover Snowball's exceptions, prefixes, short syllables and other alphabets.
    const ROOTS: &str = "run hop hope fil agre sky ski die ly ty new idl gent ug ear on sing how \
        atlas cosmos bias and inn out cann herr proc exc succ even gener commun arsen past univers \
        later emerg organ inter nation relat electr add egg off y say cr geolog café бег 42 '";
    const ENDINGS: &str = "s es ies ied sses us ss 's ' eed eedly ed edly ing ning ingly y e l ll \
        tional enci anci abli entli izer ization ational ation ator alism aliti alli fulness ousli \
        ousness iveness iviti biliti bli ogi ogist fulli lessli li ly alize icate iciti ical ful \
        ness ative al ance ence er ic able ible ant ement ment ent ism ate iti ous ive ize ion";

    #[test]
    fn identifiers_are_not_stemmed() {
        for word in ["memories.williams", "4f1ca9e", "user_ids"] {
            assert_eq!(stem(word.as_bytes(), &StopWords::Default), None, "{word}");
        }
    }

    #[test]
    fn stems_never_change() {
        let mut digest = crc32fast::Hasher::new();
        let endings = || ENDINGS.split_whitespace().chain([""]);
        for root in ROOTS.split_whitespace() {
            for (first, second) in endings().flat_map(|it| ["", "s", "ing", "ly"].map(|s| (it, s)))
            {
                let word = [root, first, second].concat();
                digest.update(&stem(word.as_bytes(), &StopWords::Default).unwrap_or_default());
                digest.update(b" ");
            }
        }
        assert_eq!(digest.finalize(), 3_006_994_560);
    }
}
