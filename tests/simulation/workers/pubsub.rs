//! Pub/sub workload. Each message is also appended to a list in the same log entry, so the list
//! shows what subscribers must receive, and in which order.

use std::collections::BTreeSet;

use raftkv_replica::Replica;
use raftkv_storage::keyspace::pubsub::{Audience, ChannelKind, Messages};
use raftkv_storage::keyspace::{Reply, View};
use raftkv_test_support::random::Random;

use super::{Heard, read};
use crate::check::violation;
use crate::commands::{Commands, words};

/// Returns the committed messages from a position on.
fn committed(view: &View, first: usize) -> Vec<Reply> {
    let range = Commands::Pipeline(vec![
        words("SELECT 12"),
        words(&format!("LRANGE published {first} -1")),
    ]);
    match read(view, &range).pop() {
        Some(Reply::Array(messages)) => messages,
        reply => panic!("replies: {reply:?} to LRANGE"),
    }
}

#[derive(Debug)]
pub(crate) struct Publisher {
    random: Random,
    at: usize,
    sent: u64,
    /// The list position of the last acknowledged message.
    position: i64,
}

impl Publisher {
    pub(crate) fn new(random: Random, at: usize) -> Self {
        Self { random, at, sent: 0, position: 0 }
    }

    pub(crate) fn next(&mut self) -> Commands {
        self.sent += 1;
        let message = format!("{}.{}", self.at, self.sent);
        // The message is either both published and appended to the list, or neither.
        let mut commands = vec![words("SELECT 12"), words(&format!("PUBLISH news {message}"))];
        if self.random.one_in(4) {
            let write = self.random.pick(&["PUBLISH news aborted", "FLUSHALL"]);
            commands.push(words(&format!("EVAL abort 0 {write}")));
            // Apply must make the same random choice as the script after the rollback.
            commands.extend(["SADD lots a b c d", "EVAL call 0 SPOP lots"].map(words));
        }
        commands.push(words(&format!("RPUSH published {message}")));
        Commands::Transaction { seen: Vec::new(), commands }
    }

    pub(crate) fn hears(&mut self, heard: &Heard<'_>) {
        match heard {
            Heard::Done([Reply::Integer(_), .., Reply::Integer(at)]) if *at > self.position => {
                self.position = *at;
            }
            Heard::Done(replies) => violation!("pub/sub", "{replies:?} after {}", self.position),
            Heard::Refused | Heard::Unknown => {}
        }
    }
}

/// An audience with one subscriber on every channel.
#[derive(Debug)]
pub(crate) struct Everything;

impl Audience for Everything {
    fn is_listening(&self) -> bool {
        true
    }

    fn receivers(&self, _: ChannelKind, _: &[u8]) -> usize {
        1
    }
}

/// Checks the messages that one process delivers.
pub(crate) struct Subscriber {
    position: usize,
    received: BTreeSet<Vec<u8>>,
    /// The messages that cannot be checked yet, because the replica is loading its data again.
    unchecked: Messages,
}

impl Subscriber {
    pub(crate) fn new(view: &View) -> Self {
        Self {
            position: committed(view, 0).len(),
            received: BTreeSet::new(),
            unchecked: Messages::default(),
        }
    }

    /// Checks the messages that were published by the entries that the replica has applied.
    pub(crate) fn receive(&mut self, messages: Messages, replica: &Replica) {
        self.unchecked.list.extend(messages.list);
        self.unchecked.has_gap |= messages.has_gap;
        if !replica.has_data() || !self.unchecked.has_gap && self.unchecked.list.is_empty() {
            return;
        }
        let Messages { list, has_gap } = std::mem::take(&mut self.unchecked);
        let expected = committed(&replica.view(), self.position);
        self.position += expected.len();
        let payloads: Vec<_> = list.iter().map(|message| Reply::bulk(&message.payload)).collect();
        if !has_gap && payloads != expected {
            violation!("pub/sub", "{payloads:?} were delivered, but {expected:?} committed");
        }
        for message in list {
            if !self.received.insert(message.payload.to_vec()) {
                violation!("pub/sub", "{:?} was delivered twice", message.payload);
            }
        }
    }
}
