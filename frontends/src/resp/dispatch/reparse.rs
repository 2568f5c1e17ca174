//! Parses a request again, for the slow log or a redirect. That is cheaper than keeping the
//! arguments of all requests.

use raftkv_support::inline;

use crate::resp::codec::scanner;

/// Passes on up to `words_max` words of the first request in `input`, and its total word count.
#[cold]
pub(super) fn reparse<T>(
    input: &[u8],
    words_max: usize,
    take: impl FnOnce(&[&[u8]], usize) -> T,
) -> T {
    if input.starts_with(b"*") {
        let (words, count) = leading_words(input, words_max).unwrap_or_default();
        return take(&words, count);
    }
    let line = input.split(|byte| *byte == b'\n').next().unwrap_or_default();
    let split = inline::split(line).unwrap_or_default();
    take(&split.iter().map(Vec::as_slice).collect::<Vec<_>>(), split.len())
}

fn leading_words(mut input: &[u8], words_max: usize) -> Option<(Vec<&[u8]>, usize)> {
    let count = take_length(&mut input)?;
    let mut words = Vec::new();
    for _ in 0..count.min(words_max) {
        let length = take_length(&mut input)?;
        words.push(input.split_off(..length + 2)?.get(..length)?);
    }
    Some((words, count))
}

/// Takes a line such as `$3`, and returns its number.
fn take_length(input: &mut &[u8]) -> Option<usize> {
    let end = input.iter().position(|byte| *byte == b'\r')?;
    usize::try_from(scanner::integer(input.split_off(..end + 2)?.get(1..end)?)?).ok()
}
