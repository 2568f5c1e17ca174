//! Search workload: changes indexed hashes, and compares each search, its scores and an
//! aggregation with a scan of all of them in the same transaction.

use std::collections::BTreeMap;

use raftkv_storage::keyspace::{Reply, View};
use raftkv_test_support::keyspace::ranking::{
    Ranking, bm25, have_one_stem, is_ranking_of, ranking, rows, text,
};
use raftkv_test_support::random::Random;

use super::{Heard, read};
use crate::check::violation;
use crate::commands::{Command, Commands, words};

/// The index definition. It names its language, because a cluster that was raised from an old level
/// may not stem by default. No other workload uses databases 8 and 9.
const CREATE: &str =
    "FT.CREATE found PREFIX 1 doc LANGUAGE english SCHEMA t TAG n NUMERIC s TEXT WEIGHT 0.3";
const WEIGHT: f64 = 0.3;
const WORDS: [&str; 5] = ["run", "running", "connect", "connected", "tea"];
/// The names have one length, so their order is that of their numbers.
const KEYS: std::ops::Range<u64> = 10..26;

/// Finds the documents with a tag, or without it, whose number is at least a bound.
#[derive(Clone, Copy, Debug, Default)]
struct Query {
    tag: u64,
    is_negated: bool,
    least: u64,
    /// The optional word that ranks them.
    word: &'static str,
}

/// A hash, as the scan reads it.
struct Document {
    key: String,
    tag: Option<u64>,
    number: u64,
    words: Vec<String>,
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
        let word = self.random.pick(&WORDS);
        self.query = Query { tag, is_negated: self.random.coin(), least, word };
        let changes = lines.iter().flat_map(|line| line.split("; ")).map(words);
        let commands = changes.chain(self.query.commands()).collect();
        Commands::Transaction { seen: Vec::new(), commands }
    }

    fn change(&mut self) -> String {
        let [one, other] = [(); 2].map(|()| format!("doc{}", self.random.within(&KEYS)));
        let ttl = self.random.within(&(20..200));
        match self.random.below(40) {
            0..3 => format!("PEXPIRE {one} {ttl}"),
            3..6 => format!("HPEXPIRE {one} {ttl} FIELDS 2 t s"),
            6..9 => format!("RENAME {one} {other}"),
            9..11 => format!("COPY {one} {other} REPLACE"),
            11..13 => format!("MOVE {one} 8"),
            13..16 => "SWAPDB 8 9".to_owned(),
            16 => format!("FLUSHDB; {CREATE}"),
            17 => format!("FT.DROPINDEX found; {CREATE}"),
            _ => {
                let (tag, number) = (self.random.below(3), self.random.below(10));
                let words = (0..=self.random.below(4)).map(|_| self.random.pick(&WORDS));
                format!("HSET {one} t {tag} n {number} s {}", Vec::from_iter(words).join(","))
            }
        }
    }

    pub(crate) fn hears(&mut self, heard: &Heard<'_>) {
        let Heard::Done(replies) = heard else { return };
        self.query.check(replies);
        self.is_created = true;
        self.searches += 1;
    }

    /// Searches the final state of each node. Their replies must be equal to the last bit.
    pub(super) fn check_end(&self, views: &[View]) {
        let (query, mut first) = (self.query, None);
        for view in views.iter().filter(|_| self.is_created) {
            let commands = std::iter::once(words("SELECT 9")).chain(query.commands());
            let replies = read(view, &Commands::Pipeline(commands.collect()));
            query.check(&replies);
            if *first.get_or_insert_with(|| replies.clone()) != replies {
                violation!("search", "{query:?} gives {first:?} on one node, but also {replies:?}");
            }
        }
    }
}

impl Query {
    /// Returns the search, the aggregation, and then the scan.
    fn commands(self) -> impl Iterator<Item = Command> {
        let Self { tag, is_negated, least, word } = self;
        let sign = if is_negated { "-" } else { "" };
        let reads = [
            "FT.SEARCH found QUERY NOCONTENT WITHSCORES LIMIT 0 100",
            "FT.AGGREGATE found QUERY GROUPBY 1 @t REDUCE COUNT 0 AS count REDUCE SUM 1 @n AS sum",
        ];
        let reads = reads.map(|line| {
            let mut command = words(&format!("{line} DIALECT 2"));
            command[2] = format!("{sign}@t:{{{tag}}} @n:[{least} inf] ~{word}").into();
            command
        });
        reads.into_iter().chain(KEYS.map(|key| words(&format!("HMGET doc{key} t n s"))))
    }

    fn matches(self, document: &Document) -> bool {
        (document.tag == Some(self.tag)) != self.is_negated && document.number >= self.least
    }

    /// Checks replies that end with those of [`Query::commands`].
    fn check(self, replies: &[Reply]) {
        let (before, scan) = replies.split_at(replies.len() - KEYS.count());
        let documents = Vec::from_iter(KEYS.zip(scan).filter_map(Document::read));
        let [.., searched, aggregated] = before else { panic!("replies: {replies:?}") };
        self.check_scores(&documents, &ranking(searched));
        self.check_groups(&documents, aggregated);
    }

    fn check_scores(self, documents: &[Document], found: &Ranking) {
        let measure = |Document { words, .. }: &Document| {
            let occurrences =
                words.iter().filter(|it| have_one_stem(it, self.word)).map(|_| WEIGHT);
            (WEIGHT * words.len() as f64, occurrences.collect())
        };
        let scores = documents.iter().zip(bm25(&Vec::from_iter(documents.iter().map(measure))));
        let scores = scores.filter(|(it, _)| self.matches(it));
        let expected = scores.map(|(it, score)| (it.key.clone(), score.unwrap_or(0.0))).collect();
        if !is_ranking_of(found, &expected) {
            violation!("search", "{self:?} scores {found:?}, but a scan gives {expected:?}");
        }
    }

    fn check_groups(self, documents: &[Document], reply: &Reply) {
        let mut groups = BTreeMap::<_, (u64, u64)>::new();
        for document in documents.iter().filter(|it| self.matches(it)) {
            let (count, sum) = groups.entry((document.tag.is_none(), document.tag)).or_default();
            (*count, *sum) = (*count + 1, *sum + document.number);
        }
        let expected =
            groups.into_iter().map(|((_, tag), (count, sum))| [tag, Some(count), Some(sum)]);
        let expected = Vec::from_iter(expected);
        let found =
            rows(reply).into_iter().map(|row| ["t", "count", "sum"].map(|it| number(row.get(it)?)));
        let found = Vec::from_iter(found);
        if found != expected {
            violation!("search", "{self:?} has the groups {found:?}, but a scan {expected:?}");
        }
    }
}

impl Document {
    /// Returns `None` if the key does not exist.
    fn read((key, reply): (u64, &Reply)) -> Option<Self> {
        let Reply::Array(fields) = reply else { panic!("replies: {reply:?} to HMGET") };
        let words = match &fields[2] {
            Reply::Null => Vec::new(),
            words => text(words).split(',').map(String::from).collect(),
        };
        // The number never expires before its key.
        let (tag, number) = (number(&fields[0]), number(&fields[1])?);
        Some(Self { key: format!("doc{key}"), tag, number, words })
    }
}

fn number(reply: &Reply) -> Option<u64> {
    text(reply).parse().ok()
}
