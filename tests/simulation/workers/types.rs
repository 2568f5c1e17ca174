//! Mixed workload of all data types, from the generators of the differential tests. Only the number
//! of replies is checked here; the purpose is to detect replicas that diverge.

use raftkv_storage::keyspace::rdb_file::Part;
use raftkv_storage::keyspace::{FeatureLevel, Reply, View};
use raftkv_test_support::generators::{self, Generator};
use raftkv_test_support::keyspace::rdb;
use raftkv_test_support::random::Random;

use super::{Heard, read};
use crate::clients::TTL_MAX;
use crate::commands::{Command, Commands, args_of, spec_of, words};
use crate::plan::MS;

/// The number of data types drawn for each client. It is small, so that a few keys are written
/// repeatedly.
const TYPES: usize = 3;
/// Longer commands are skipped, because they would need a larger simulated disk.
const COMMAND_BYTES_MAX: usize = 1_500;

/// Reads that are compared between servers for each key. They reveal state that the digest omits.
const READS: [&str; 13] = [
    "TYPE KEY",
    "OBJECT ENCODING KEY",
    "PEXPIRETIME KEY",
    "DUMP KEY",
    "GET KEY",
    "HGETALL KEY",
    "HPEXPIRETIME KEY FIELDS 4 f1 f2 f3 f4",
    "LRANGE KEY 0 -1",
    "SMEMBERS KEY",
    "ZRANGE KEY 0 -1 WITHSCORES",
    "XRANGE KEY - +",
    "XINFO STREAM KEY FULL",
    "JSON.GET KEY",
];

/// Set commands with random results, in addition to those that are compared with Redis.
const RANDOM_SHAPES: &[&str] = &["SPOP k", "SPOP k 2", "SPOP k 5"];

#[derive(Debug)]
enum Asked {
    Dump,
    Watch(Vec<Vec<u8>>),
    /// Commands that must get `replies` replies, or a single null if a watched key has changed.
    Commands {
        replies: usize,
        is_guarded: bool,
    },
}

#[derive(Debug)]
pub(crate) struct Types {
    draws: Random,
    types: Vec<Generator>,
    asked: Asked,
    /// A value that was dumped.
    dump: Option<Vec<u8>>,
    /// The parts of an imported value that are still to be sent.
    parts: Vec<Part>,
    /// The watched keys: pairs of a key and its WATCH version.
    seen: Option<Vec<Vec<u8>>>,
}

impl Types {
    pub(crate) fn new(mut random: Random, has_documents: bool) -> Self {
        let mut draw = || {
            let mut all = generators::core();
            let places: Vec<usize> = (0..all.len()).collect();
            all.swap_remove(random.pick(&places))
        };
        let mut types: Vec<_> = (0..TYPES).map(|_| draw()).collect();
        if has_documents {
            types[1..].fill_with(generators::documents);
        }
        Self {
            types,
            draws: Random(random.next()),
            asked: Asked::Commands { replies: 0, is_guarded: false },
            dump: None,
            parts: Vec::new(),
            seen: None,
        }
    }

    pub(crate) fn next(&mut self) -> Commands {
        if let Some(seen) = self.seen.take() {
            return self.transaction(seen);
        }
        match self.draws.below(16) {
            _ if !self.parts.is_empty() => self.next_parts(),
            0 => {
                self.asked = Asked::Dump;
                Commands::Pipeline(vec![vec![b"DUMP".to_vec(), self.key()]])
            }
            1 => {
                let keys = vec![self.key(), self.key()];
                self.asked = Asked::Watch(keys.clone());
                Commands::Watch(keys)
            }
            2 if self.dump.is_some() && self.draws.coin() => self.import(),
            2 if self.dump.is_some() => {
                self.asked = Asked::Commands { replies: 1, is_guarded: false };
                Commands::Pipeline(vec![self.restore()])
            }
            3..6 => self.transaction(Vec::new()),
            _ => {
                let commands = self.several();
                self.asked = Asked::Commands { replies: commands.len(), is_guarded: false };
                Commands::Pipeline(commands)
            }
        }
    }

    fn transaction(&mut self, seen: Vec<Vec<u8>>) -> Commands {
        let (commands, is_guarded) = (self.several(), !seen.is_empty());
        let replies = commands.len() + usize::from(is_guarded);
        self.asked = Asked::Commands { replies, is_guarded };
        Commands::Transaction { seen, commands }
    }

    fn several(&mut self) -> Vec<Command> {
        (0..[1, 1, 2, 5][self.draws.below(4)]).map(|_| self.command()).collect()
    }

    /// Draws a command, on keys of its type.
    fn command(&mut self) -> Command {
        loop {
            let Generator { name, shapes, fill, .. } = &mut self.types[self.draws.below(TYPES)];
            let (name, shapes) = (*name, *shapes);
            // Random pops cannot be compared with Redis, but the replicas must agree on them.
            let is_random = name == "sets" && self.draws.below(8) == 0;
            let shape = self.draws.pick(if is_random { RANDOM_SHAPES } else { shapes });
            let mut command = fill(shape, &mut self.draws);
            let Some(spec) = spec_of(&command) else { continue };
            let bytes: usize = command.iter().map(Vec::len).sum();
            // FLUSHALL would delete the keys of other workloads.
            if bytes > COMMAND_BYTES_MAX || spec.name == "flushall" {
                continue;
            }
            self.shorten(spec.name, &mut command);
            let places: Vec<usize> = spec.keys(&args_of(&command)).collect();
            for place in places {
                if let Some(key) = command.get_mut(1 + place) {
                    *key = [name.as_bytes(), b":", key].concat();
                }
            }
            return command;
        }
    }

    /// Caps the TTLs in a command at `TTL_MAX`, because all keys with a TTL must expire within the
    /// run.
    fn shorten(&mut self, name: &str, command: &mut Command) {
        let ttl = self.ttl();
        match (name, command.len()) {
            ("expire" | "expireat" | "pexpire" | "pexpireat", 3..) => {
                command.truncate(2);
                command[0] = b"PEXPIRE".to_vec();
                command.push(ttl);
            }
            ("setex" | "psetex", 4) => {
                command[0] = b"PSETEX".to_vec();
                command[2] = ttl;
            }
            // Long TTLs of hash fields become short ones, and absolute deadlines stay.
            ("hexpire" | "hpexpire", 3..) => {
                command[0] = b"HPEXPIRE".to_vec();
                command[2] = ttl;
            }
            ("hgetex" | "hsetex", _) => {
                let is_ttl = |pair: &[Vec<u8>]| pair[0] == b"EX" || pair[0] == b"PX";
                if let Some(position) = command.windows(2).position(is_ttl) {
                    command.splice(position..position + 2, [b"PX".to_vec(), ttl]);
                }
            }
            ("msetex", _) => {
                for at in 1..command.len() {
                    if matches!(&command[at - 1][..], b"EX" | b"PX" | b"EXAT" | b"PXAT") {
                        (command[at - 1], command[at]) = (b"PX".to_vec(), ttl.clone());
                    }
                }
            }
            ("set", _) => command.truncate(3),
            ("getex", _) => command.truncate(2),
            _ => {}
        }
    }

    fn ttl(&mut self) -> Vec<u8> {
        let most = usize::try_from(TTL_MAX / MS).expect("the TTL fits in usize");
        (20 + self.draws.below(most - 20)).to_string().into_bytes()
    }

    fn key(&mut self) -> Vec<u8> {
        loop {
            let command = self.command();
            let spec = spec_of(&command).expect("a command was drawn");
            let place = spec.keys(&args_of(&command)).next();
            if let Some(key) = place.and_then(|place| command.get(1 + place)) {
                return key.clone();
            }
        }
    }

    /// Starts to import the dumped value in small parts, which other clients' writes can separate.
    fn import(&mut self) -> Commands {
        let entry = rdb::entry(&self.key(), &self.dump.clone().unwrap_or_default());
        let limits = rdb::limits(self.draws.below(200));
        let records =
            rdb::records_at(FeatureLevel::PREVIOUS, &rdb::file("REDIS0012", &entry), limits)
                .unwrap();
        self.parts = rdb::parts(&records).cloned().collect();
        self.next_parts()
    }

    fn next_parts(&mut self) -> Commands {
        let count = (1 + self.draws.below(8)).min(self.parts.len());
        self.asked = Asked::Commands { replies: count, is_guarded: false };
        Commands::Parts(self.parts.drain(..count).collect())
    }

    fn restore(&mut self) -> Command {
        let ttl = if self.draws.below(2) == 0 { b"0".to_vec() } else { self.ttl() };
        let dump = self.dump.clone().unwrap_or_default();
        let mut command = words("RESTORE");
        command.extend([self.key(), ttl, dump, b"REPLACE".to_vec()]);
        command
    }

    pub(crate) fn hears(&mut self, heard: &Heard<'_>) {
        let Heard::Done(replies) = heard else { return };
        match (&self.asked, *replies) {
            (Asked::Dump, [Reply::Bulk(dump)]) if dump.len() <= COMMAND_BYTES_MAX => {
                self.dump = Some(dump.to_vec());
            }
            (Asked::Dump, [_]) => {}
            (Asked::Watch(keys), [Reply::Array(seen)]) => {
                let likeness = |reply: &Reply| match reply {
                    Reply::Bulk(likeness) => likeness.to_vec(),
                    reply => panic!("replies: {reply:?} is not a WATCH version"),
                };
                let pairs = keys.iter().zip(seen);
                self.seen =
                    Some(pairs.flat_map(|(key, seen)| [key.clone(), likeness(seen)]).collect());
            }
            (Asked::Commands { is_guarded: true, .. }, [Reply::Null]) => {}
            (Asked::Commands { replies: count, .. }, replies) if replies.len() == *count => {}
            (asked, replies) => panic!("replies: {replies:?} to {asked:?}"),
        }
    }
}

/// Returns the replies to `READS` for every key with a colon in its name, which includes all keys
/// of this workload.
pub(super) fn told(view: &View) -> Vec<(Vec<u8>, Vec<Reply>)> {
    let keys = read(view, &Commands::Pipeline(vec![words("KEYS *:*")])).pop();
    let Some(Reply::Array(keys)) = keys else { panic!("replies: {keys:?} to KEYS") };
    let key = |key: Reply| match key {
        Reply::Bulk(key) => key.to_vec(),
        reply => panic!("replies: {reply:?} is not a key"),
    };
    let keys = keys.into_iter().map(key);
    keys.map(|key| {
        let word = |word: Vec<u8>| if word == b"KEY" { key.clone() } else { word };
        let reads = READS.iter().map(|line| words(line).into_iter().map(word).collect());
        let replies = read(view, &Commands::Pipeline(reads.collect()));
        (key, replies)
    })
    .collect()
}
