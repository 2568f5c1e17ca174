//! Saboteur workload: increments counters with commands that may panic (`panics.rs`).
//!
//! An increment that is answered must be in its counter for good, and one that has got an error
//! must never be. The other commands of a pipeline must succeed, and those of a transaction must
//! share one fate.

use raftkv_storage::keyspace::command::is_discarded;
use raftkv_storage::keyspace::panics::NOT_EXECUTED;
use raftkv_storage::keyspace::{Reply, View};
use raftkv_test_support::random::Random;

use super::{Heard, read};
use crate::check::counters::Counters;
use crate::check::violation;
use crate::commands::{Commands, words};

/// The prefixes of the counters. The first never panics.
const COUNTERS: [&str; 4] = ["sound", "panic:start", "panic:changed", "panic:estimate"];

#[derive(Debug)]
pub(crate) struct Saboteur {
    random: Random,
    client: usize,
    /// One request in this many has a command that may panic.
    rarity: u64,
    /// For each command of the request in flight, the counter that it increments.
    asked: Vec<Option<u32>>,
    is_transaction: bool,
    counters: Counters,
}

impl Saboteur {
    pub(crate) fn new(mut random: Random, client: usize) -> Self {
        let (rarity, counters) = (random.pick(&[1, 5, 30]), Counters::default());
        Self { random, client, rarity, asked: Vec::new(), is_transaction: false, counters }
    }

    fn key(&self, counter: u32) -> String {
        format!("{}:{}", COUNTERS[counter as usize], self.client)
    }

    pub(crate) fn next(&mut self) -> Commands {
        let planted =
            if self.random.one_in(self.rarity) { self.random.pick(&[1, 2, 2, 3]) } else { 0 };
        let (length, is_read) = (self.random.pick(&[1, 1, 3, 6]), self.random.one_in(6));
        self.is_transaction = length > 1 && self.random.coin();
        self.asked.clear();
        let mut commands = Vec::new();
        for _ in 0..length {
            let counter = if length == 1 || self.random.coin() { planted } else { 0 };
            let key = self.key(counter);
            // Only a command whose work varies has an estimate.
            let line = match (is_read && counter > 0, counter) {
                (true, _) => format!("GET {key}"),
                (false, 3) => format!("APPEND {key} x"),
                (false, _) => format!("INCR {key}"),
            };
            self.asked.push((!line.starts_with("GET")).then_some(counter));
            commands.push(words(&line));
        }
        match self.is_transaction {
            true => Commands::Transaction { seen: Vec::new(), commands },
            false => Commands::Pipeline(commands),
        }
    }

    pub(crate) fn hears(&mut self, heard: &Heard<'_>) {
        let replies = match heard {
            Heard::Done(replies) if !is_discarded(replies) => *replies,
            Heard::Unknown => {
                return self.asked.iter().flatten().for_each(|it| self.counters.unknown(*it));
            }
            Heard::Done(_) | Heard::Refused => return,
        };
        for (counter, reply) in self.asked.iter().zip(replies) {
            match (counter, reply) {
                (Some(counter), Reply::Integer(_)) => self.counters.acknowledged(*counter),
                (None, _) => {}
                (Some(1..), error) if *error == NOT_EXECUTED && !self.is_transaction => {}
                _ => violation!("containment", "{replies:?} to the increments {:?}", self.asked),
            }
        }
    }

    pub(crate) fn check_end(&self, view: &View) {
        for counter in 0..COUNTERS.len() as u32 {
            let get = Commands::Pipeline(vec![words(&format!("GET {}", self.key(counter)))]);
            let value = match &read(view, &get)[0] {
                Reply::Bulk(text) if counter == 3 => text.len() as i64,
                Reply::Bulk(text) => str::from_utf8(text).unwrap().parse().unwrap(),
                _ => 0,
            };
            self.counters.ends(counter, value);
        }
    }
}
