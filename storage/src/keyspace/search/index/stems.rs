//! The stem dictionary of one TEXT field: its distinct words that differ from their stems.
//!
//! ```text
//! entry = stem | 0xff | word      both are UTF-8, which never has that byte
//! ```
//!
//! Postings hold only the original words, and a query reads the list of each word with its stem.
//! So a word is stemmed when it first appears in the field, not for each document.

use crate::keyspace::search::stem::stem;
use crate::keyspace::search::terms::StopWords;
use crate::keyspace::values::sequence::Sequence;

const SEPARATOR: &[u8] = &[0xff];

#[derive(Clone, Debug, Default)]
pub(super) struct Stems(Sequence);

impl Stems {
    pub(super) fn footprint(&self) -> usize {
        self.0.footprint()
    }

    /// Adds a word that has got its first posting, or removes one that has lost its last.
    pub(super) fn toggle(&mut self, word: &[u8], stop_words: &StopWords) {
        let Some(stem) = stem(word, stop_words).filter(|stem| **stem != *word) else { return };
        let entry = [&stem, SEPARATOR, word].concat();
        match self.0.search(|other| other.cmp(&entry)) {
            Ok(rank) => self.0.remove(rank),
            Err(rank) => self.0.insert(rank, &entry),
        }
    }

    pub(super) fn retain(&mut self, keeps_word: impl Fn(&[u8]) -> bool) {
        self.0.remove_if(0..self.0.len(), |entry| {
            !entry.rsplit(|byte| SEPARATOR.contains(byte)).next().is_some_and(&keeps_word)
        });
    }

    /// Returns the words with a stem, apart from the stem itself.
    pub(super) fn words(&self, stem: &[u8]) -> impl Iterator<Item = &[u8]> {
        let prefix = [stem, SEPARATOR].concat();
        let entries = self.0.iter_from(self.0.partition_point(|entry| *entry < *prefix));
        entries.map_while(move |entry| entry.as_bytes().strip_prefix(&prefix[..]))
    }
}
