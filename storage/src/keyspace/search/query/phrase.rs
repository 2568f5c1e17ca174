//! Finds a phrase in a text in linear time, with the Knuth-Morris-Pratt algorithm over words.

use std::borrow::Cow;

use crate::keyspace::search::terms::{self, StopWords};

#[derive(Debug)]
pub(crate) struct Phrase {
    words: Vec<Vec<u8>>,
    /// For each word: the length of the longest earlier prefix of the phrase that ends with it.
    borders: Vec<usize>,
    /// Whether the phrase contains a stop word. If not, matching skips the text's stop words.
    has_stop_words: bool,
}

impl Phrase {
    pub(super) fn new(words: &[Cow<'_, [u8]>], stop_words: &StopWords) -> Self {
        let mut phrase = Self {
            words: words.iter().map(|word| word.to_vec()).collect(),
            borders: vec![0],
            has_stop_words: words.iter().any(|word| stop_words.contains(word)),
        };
        for (previous, word) in words.iter().skip(1).enumerate() {
            phrase.borders.push(phrase.advance(phrase.borders[previous], word));
        }
        phrase
    }

    /// Returns whether `text` contains the phrase, which must not be empty.
    pub(super) fn is_in(&self, text: &[u8], stop_words: &StopWords) -> bool {
        let mut matched = 0;
        terms::words(text, stop_words).any(|word| {
            if matched == 0 || self.has_stop_words || !stop_words.contains(&word) {
                matched = self.advance(matched, &word);
            }
            matched == self.words.len()
        })
    }

    /// Returns the length of a partial match after one more word.
    fn advance(&self, mut matched: usize, word: &[u8]) -> usize {
        while matched > 0 && self.words[matched] != word {
            matched = self.borders[matched - 1];
        }
        matched + usize::from(self.words[matched] == word)
    }
}
