//! Search workload: changes indexed hashes, and compares each search with a scan of all of them in
//! the same transaction.

use raftkv_storage::keyspace::{Reply, View};
use raftkv_test_support::random::Random;

use super::{Heard, read};
use crate::check::violation;
use crate::commands::{Command, Commands, words};

/// No other workload uses databases 8 and 9.
const CREATE: &str = "FT.CREATE found PREFIX 1 doc SCHEMA t TAG n NUMERIC";
/// The names have one length, so their order is that of their numbers.
const KEYS: std::ops::Range<u64> = 10..26;

/// Finds the documents with a tag, or without it, whose number is at least a bound.
#[derive(Clone, Copy, Debug, Default)]
struct Query {
    tag: u64,
    is_negated: bool,
    least: u64,
}

#[derive(Debug)]
pub(crate) struct Searcher {
    random: Random,
    query: Query,
    /// Whether a transaction with FT.CREATE was acknowledged. The index then always exists.
    is_created: bool,
    pub(crate) searches: u64,
}

impl Searcher {
    pub(crate) fn new(random: Random) -> Self {
        Self { random, query: Query::default(), is_created: false, searches: 0 }
    }

    pub(crate) fn next(&mut self) -> Commands {
        let mut lines = vec!["SELECT 9".to_owned()];
        if !self.is_created {
            lines.push(CREATE.to_owned());
        }
        for _ in 0..self.random.pick(&[0, 0, 1, 4]) {
            lines.push(self.change());
        }
        let (tag, least) = (self.random.below_u64(3), self.random.below_u64(6));
        self.query = Query { tag, is_negated: self.random.coin(), least };
        let changes = lines.iter().flat_map(|line| line.split("; ")).map(words);
        let commands = changes.chain(self.query.commands()).collect();
        Commands::Transaction { seen: Vec::new(), commands }
    }

    fn change(&mut self) -> String {
        let [one, other] = [(); 2].map(|()| format!("doc{}", self.random.within(&KEYS)));
        let ttl = self.random.within(&(20..200));
        match self.random.below(40) {
            0..3 => format!("PEXPIRE {one} {ttl}"),
            3..6 => format!("HPEXPIRE {one} {ttl} FIELDS 1 t"),
            6..9 => format!("RENAME {one} {other}"),
            9..11 => format!("COPY {one} {other} REPLACE"),
            11..13 => format!("MOVE {one} 8"),
            13..16 => "SWAPDB 8 9".to_owned(),
            16 => format!("FLUSHDB; {CREATE}"),
            17 => format!("FT.DROPINDEX found; {CREATE}"),
            _ => format!("HSET {one} t {} n {}", self.random.below(3), self.random.below(10)),
        }
    }

    pub(crate) fn hears(&mut self, heard: &Heard<'_>) {
        let Heard::Done(replies) = heard else { return };
        self.query.check(replies);
        self.is_created = true;
        self.searches += 1;
    }

    /// Searches the final state of a node.
    pub(super) fn check_end(&self, view: &View) {
        if self.is_created {
            let commands = std::iter::once(words("SELECT 9")).chain(self.query.commands());
            self.query.check(&read(view, &Commands::Pipeline(commands.collect())));
        }
    }
}

impl Query {
    /// Returns the search, and then the scan.
    fn commands(self) -> impl Iterator<Item = Command> {
        let Self { tag, is_negated, least } = self;
        let mut search = words("FT.SEARCH found QUERY NOCONTENT LIMIT 0 100 DIALECT 2");
        let sign = if is_negated { "-" } else { "" };
        search[2] = format!("{sign}@t:{{{tag}}} @n:[{least} inf]").into();
        std::iter::once(search).chain(KEYS.map(|key| words(&format!("HMGET doc{key} t n"))))
    }

    /// Checks replies that end with those of [`Query::commands`].
    fn check(self, replies: &[Reply]) {
        let number = |reply: &Reply| match reply {
            Reply::Bulk(text) => String::from_utf8_lossy(text).parse::<u64>().ok(),
            _ => None,
        };
        let is_match = |(_, reply): &(u64, &Reply)| {
            let Reply::Array(fields) = reply else { panic!("replies: {reply:?} to HMGET") };
            (number(&fields[0]) == Some(self.tag)) != self.is_negated
                && number(&fields[1]).is_some_and(|number| number >= self.least)
        };
        let (before, scan) = replies.split_at(replies.len() - KEYS.count());
        let keys = KEYS.zip(scan).filter(is_match).map(|(key, _)| Reply::bulk(format!("doc{key}")));
        let mut expected: Vec<Reply> = keys.collect();
        expected.insert(0, Reply::Integer(expected.len() as i64));
        let found = before.last().map(|reply| reply.in_protocol(false));
        if found != Some(&Reply::Array(expected.clone())) {
            violation!("search", "{self:?} finds {found:?}, but a scan finds {expected:?}");
        }
    }
}
