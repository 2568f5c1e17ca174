//! Keyspace test harness: runs commands written as lines of text, with a manual clock.

pub mod comparison;
pub mod interpreter;
pub mod mirror;
pub mod ranking;
pub mod rdb;
pub mod redis;

use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::command::{Batch, EntryHeader, lookup, time_entry};
use raftkv_storage::keyspace::{DbIndex, FeatureLevel, Keyspace, Reply};

pub use crate::random::{Random, seed};

/// A keyspace with its last log index, and a clock that the test advances.
#[derive(Default)]
pub struct Db {
    pub keyspace: Keyspace,
    pub index: u64,
    pub now: u64,
}

impl Db {
    pub fn new() -> Self {
        Self { now: 1_000_000, ..Self::default() }
    }

    /// Returns an empty keyspace at the latest feature level.
    pub fn upgraded() -> Self {
        let mut db = Self::new();
        db.execute(AdminEntry::Upgrade(FeatureLevel::LATEST).batch());
        db
    }

    /// Carries out a batch as a replica does, and returns its replies.
    pub fn execute(&mut self, mut batch: Batch) -> Vec<Reply> {
        self.keyspace.log_key_misses(&mut batch);
        let stamp = EntryHeader::new(self.now, self.index.wrapping_add(self.now));
        let (reads, payload) = batch.into_parts(stamp);
        let mut replies = self.keyspace.read(&reads, self.now);
        if let Some(payload) = payload {
            self.index += 1;
            replies.extend(self.keyspace.apply(self.index, &payload));
        }
        replies
    }

    /// Carries out one command.
    pub fn call(&mut self, args: &[&[u8]]) -> Reply {
        self.call_in(DbIndex::ZERO, args)
    }

    /// Runs one command in a database.
    pub fn call_in(&mut self, db: DbIndex, args: &[&[u8]]) -> Reply {
        let mut batch = Batch::new();
        batch.select(db);
        push(&mut batch, args);
        self.execute(batch).pop().expect("a command has a reply")
    }

    /// Carries out one command, given as a line, and shows the reply.
    pub fn run(&mut self, line: &str) -> String {
        let args = split(line);
        let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
        show(&self.call(&args))
    }

    /// Advances the clock, and applies a log entry with the new time.
    pub fn pass(&mut self, milliseconds: u64) {
        self.now += milliseconds;
        self.index += 1;
        let entry = time_entry(EntryHeader::new(self.now, 0));
        assert_eq!(self.keyspace.apply(self.index, &entry), []);
    }

    /// Runs lines of `command -> reply`. A line such as `+1500` advances the clock by that many
    /// milliseconds.
    pub fn script(&mut self, script: &str) {
        for (number, line) in script.lines().enumerate() {
            let line = line.trim();
            if let Some(milliseconds) = line.strip_prefix('+') {
                self.pass(milliseconds.parse().expect("milliseconds"));
            } else if let Some((command, expected)) = line.split_once(" -> ") {
                let reply = self.run(command.trim());
                assert_eq!(reply, expected.trim(), "line {}: {command}", number + 1);
            } else {
                assert!(line.is_empty() || line.starts_with('#'), "unreadable line: {line}");
            }
        }
    }
}

/// Adds a command, its name first.
pub fn push(batch: &mut Batch, args: &[&[u8]]) {
    let spec = lookup(args[0]).expect("the command is in the table");
    batch.push(spec, &args[1..]);
}

/// Splits a line into arguments. Within double quotes, spaces are kept and `\xHH` is a byte.
pub fn split(line: &str) -> Vec<Vec<u8>> {
    let (mut args, mut arg, mut is_quoted, mut is_open) = (vec![], vec![], false, false);
    let mut bytes = line.bytes();
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => (is_quoted, is_open) = (!is_quoted, true),
            b' ' if !is_quoted => {
                if is_open {
                    args.push(std::mem::take(&mut arg));
                }
                is_open = false;
            }
            b'\\' if is_quoted => {
                let hex: Vec<u8> = bytes.by_ref().take(3).skip(1).collect();
                let hex = String::from_utf8(hex).expect("hex digits");
                arg.push(u8::from_str_radix(&hex, 16).expect("hex digits"));
            }
            byte => {
                arg.push(byte);
                is_open = true;
            }
        }
    }
    if is_open {
        args.push(arg);
    }
    args
}

/// Shows a reply in one line.
pub fn show(reply: &Reply) -> String {
    let list = |replies: &[Reply]| replies.iter().map(show).collect::<Vec<_>>().join(" ");
    match reply {
        Reply::Ok => "OK".into(),
        Reply::Simple(text) => (*text).into(),
        Reply::Null => "null".into(),
        Reply::NullArray => "null array".into(),
        Reply::Integer(value) => value.to_string(),
        Reply::Decimal(value) | Reply::Double(value) => value.to_string(),
        Reply::Bulk(bytes) | Reply::Verbatim(bytes) => format!("\"{}\"", bytes.escape_ascii()),
        Reply::Array(replies) => format!("[{}]", list(replies)),
        Reply::Set(replies) => format!("~[{}]", list(replies)),
        Reply::Pairs(pairs) => {
            let pairs = pairs.iter().map(|(first, second)| list(&[first.clone(), second.clone()]));
            format!("[{}]", pairs.map(|pair| format!("[{pair}]")).collect::<Vec<_>>().join(" "))
        }
        Reply::Map(pairs) | Reply::ByKey(pairs) => {
            let pairs = pairs.iter().map(|(key, value)| format!("{}: {}", show(key), show(value)));
            format!("{{{}}}", pairs.collect::<Vec<_>>().join(", "))
        }
        Reply::Error(text) => String::from_utf8_lossy(text).into_owned(),
        Reply::Status(_)
        | Reply::Boolean(_)
        | Reply::BigNumber(_)
        | Reply::Formatted(..)
        | Reply::ByProtocol(_)
        | Reply::ReadReport(_) => {
            show(&raftkv_storage::keyspace::reply_codec::to_tagged(reply.clone()))
        }
        Reply::Encoded(_) => format!("{reply:?}"),
    }
}
