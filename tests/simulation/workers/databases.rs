//! Database workload: MOVE and SWAPDB pass a key between databases. It must be in exactly one.

use raftkv_storage::keyspace::Reply;
use raftkv_test_support::random::Random;

use super::Heard;
use crate::check::violation;
use crate::commands::{Commands, words};

/// No other workload uses these.
const DATABASES: [u8; 3] = [13, 14, 15];

#[derive(Debug)]
pub(crate) struct Databases {
    random: Random,
    key: String,
    is_created: bool,
}

impl Databases {
    pub(crate) fn new(random: Random) -> Self {
        Self { random, key: String::new(), is_created: false }
    }

    pub(crate) fn next(&mut self) -> Commands {
        if !self.is_created {
            // An unanswered SET may still arrive, so each try uses another key.
            self.key = format!("token{}", self.random.next());
        }
        let (key, from, to) =
            (&self.key, self.random.pick(&DATABASES), self.random.pick(&DATABASES));
        let change = match self.random.below(4) {
            _ if !self.is_created => format!("SET {key} 1"),
            0 => format!("SWAPDB {from} {to}"),
            1 => "DBSIZE".to_owned(),
            _ => format!("MOVE {key} {to}"),
        };
        let mut lines = vec![format!("SELECT {from}"), change];
        for db in DATABASES {
            lines.extend([format!("SELECT {db}"), format!("EXISTS {key}")]);
        }
        let commands = lines.iter().map(|line| words(line)).collect();
        Commands::Transaction { seen: Vec::new(), commands }
    }

    pub(crate) fn hears(&mut self, heard: &Heard<'_>) {
        let Heard::Done(replies) = heard else { return };
        self.is_created = true;
        if replies[1..].iter().filter(|exists| **exists == Reply::Integer(1)).count() != 1 {
            violation!("databases", "{} is not in exactly one database: {replies:?}", self.key);
        }
    }
}
