//! The messages and fields that the course has introduced so far.

use std::collections::BTreeSet;

use raftkv_raft::Message;

#[derive(Clone, Default)]
pub(super) struct Vocabulary(BTreeSet<String>);

impl Vocabulary {
    /// Adds the words that a paragraph has in backticks.
    pub(super) fn introduce(&mut self, paragraph: &str) {
        self.0.extend(paragraph.split('`').skip(1).step_by(2).map(str::to_owned));
    }

    /// Returns a message's notation without the unknown fields. Fails if its type is unknown.
    pub(super) fn describe(&self, message: &Message) -> Result<String, String> {
        let text = message.to_string();
        let mut words: Vec<&str> = text.split(' ').collect();
        if !self.0.contains(words[0]) {
            return Err(format!("{} has not been introduced in a Messages paragraph", words[0]));
        }
        words.retain(|word| word.split_once('=').is_none_or(|(field, _)| self.0.contains(field)));
        Ok(words.join(" "))
    }
}
