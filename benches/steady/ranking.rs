//! Ranked text search on one node, with one client, against SQLite's FTS5: the best documents for
//! two words, with their text. All sizes and both sides take turns on the same queries.
//!
//! raftkv's times include a round trip over TCP, and its replies the number of matches. FTS5 runs
//! in the process that times it.

use std::io::{BufRead as _, BufReader, Write as _};
use std::ops::Range;
use std::path::Path;
use std::process::{ChildStdout, Command, Stdio};
use std::time::Instant;

use raftkv_test_support::process::Process;
use raftkv_test_support::process::client::{Resp, Value};
use raftkv_test_support::random::Random;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::search::{RESULTS, ROUNDS, search, start_with, words};
use crate::common::Fallible;
use crate::common::peers::Peer;
use crate::common::report::{ROOT, median, rounded};

/// The number of stems. Their frequencies follow Zipf's law with exponent 1.
const STEMS: usize = 50_000;
const WORDS_PER_DOCUMENT: Range<u64> = 10..31;
/// Porter's stemmer in FTS5 and Snowball's in raftkv both remove these.
const ENDINGS: [&str; 8] = ["", "", "", "", "", "s", "ed", "ing"];

/// Ranks of the stems that are in about 10%, 1% and 0.1% of the documents.
const COMMON: Range<u64> = 10..25;
const MIDDLING: Range<u64> = 100..250;
const RARE: Range<u64> = 1_000..2_500;
const PAIRS: [(&str, [Range<u64>; 2]); 4] = [
    ("Common", [COMMON, COMMON]),
    ("Middling", [MIDDLING, MIDDLING]),
    ("Rare", [RARE, RARE]),
    ("Common and rare", [COMMON, RARE]),
];
/// Each operator in FTS5's syntax and in raftkv's.
const OPERATORS: [[&str; 2]; 2] = [[" AND ", " "], [" OR ", " | "]];
/// The queries of each row and round.
const QUERIES: usize = 10;

#[derive(Deserialize)]
struct Answer {
    ms: f64,
    matches: i64,
}

/// The medians of one kind of query at one size.
struct Row {
    matches: f64,
    fts5_ms: f64,
    raftkv_ms: f64,
}

pub(crate) fn measure_ranking(sizes: &[usize]) -> Fallible<()> {
    let documents = generate_documents(sizes.iter().copied().max().unwrap_or_default());
    let mut file = tempfile::NamedTempFile::new()?;
    file.write_all(documents.join("\n").as_bytes())?;
    let write = |at: usize| {
        [words(&format!("HSET {at} body")), vec![documents[at].clone().into_bytes()]].concat()
    };
    let mut sides = Vec::new();
    for size in sizes {
        let fts5 = Fts5::start(file.path(), *size)?;
        sides.push((fts5, start_with("SCHEMA body TEXT", *size, write)?));
    }

    println!("\n### The top {RESULTS} for two words: median latency\n");
    println!("| words | operator | documents | matches | FTS5 | raftkv | ratio | growth |");
    println!("|---|---|--:|--:|--:|--:|--:|--:|");
    for (label, ranks) in &PAIRS {
        for operator in OPERATORS {
            let rows = measure_pairs(&mut sides, ranks, operator)?;
            for (Row { matches, fts5_ms, raftkv_ms }, size) in rows.iter().zip(sizes) {
                let (ratio, growth) = (raftkv_ms / fts5_ms, raftkv_ms / rows[0].raftkv_ms);
                println!(
                    "| {label} | {} | {} | {} | {fts5_ms:.3} ms | {raftkv_ms:.3} ms | {ratio:.2} \
                     | {growth:.1} |",
                    operator[0].trim(),
                    rounded(*size as f64),
                    rounded(*matches),
                );
            }
        }
    }
    let mut client = sides[0].1.nodes()[0].resp();
    let empty = (0..1_000).map(|_| Ok(ask(&mut client, "absent".into())?.ms));
    let empty = median(empty.collect::<Fallible<Vec<_>>>()?);
    println!("\nGrowth is raftkv's time over its time at the first size.");
    println!("A search for a word that no document has takes raftkv {empty:.3} ms.");
    Ok(())
}

/// Returns a row for each size, for random pairs of different words with the given ranks.
fn measure_pairs(
    sides: &mut [(Fts5, Peer)],
    ranks: &[Range<u64>; 2],
    operator: [&str; 2],
) -> Fallible<Vec<Row>> {
    let mut random = Random::for_part(0, "queries");
    let mut answers: Vec<Vec<_>> = sides.iter().map(|_| Vec::new()).collect();
    for _ in 0..ROUNDS {
        let draw = || ranks.each_ref().map(|ranks| stem(random.within(ranks) as usize));
        let pairs = std::iter::repeat_with(draw).filter(|[a, b]| a != b);
        let pairs: Vec<_> = pairs.take(QUERIES).collect();
        for ((fts5, peer), answers) in sides.iter_mut().zip(&mut answers) {
            let mut client = peer.nodes()[0].resp();
            let theirs = fts5.ask(pairs.iter().map(|pair| pair.join(operator[0])).collect())?;
            for (pair, theirs) in pairs.iter().zip(theirs) {
                let ours = ask(&mut client, pair.join(operator[1]))?;
                if ours.matches != theirs.matches {
                    let (query, ours, theirs) =
                        (pair.join(operator[0]), ours.matches, theirs.matches);
                    return Err(format!("{query} has {ours} matches, and {theirs} in FTS5").into());
                }
                answers.push((theirs, ours));
            }
        }
    }
    let row = |answers: &Vec<(Answer, Answer)>| Row {
        matches: median(answers.iter().map(|(theirs, _)| theirs.matches as f64)),
        fts5_ms: median(answers.iter().map(|(theirs, _)| theirs.ms)),
        raftkv_ms: median(answers.iter().map(|(_, ours)| ours.ms)),
    };
    Ok(answers.iter().map(row).collect())
}

fn ask(client: &mut Resp, query: String) -> Fallible<Answer> {
    let (command, started) = (search(query, &format!("LIMIT 0 {RESULTS}")), Instant::now());
    let reply = client.call(&command)?;
    let ms = started.elapsed().as_secs_f64() * 1e3;
    if let Value::Array(items) = &reply
        && let [Value::Integer(matches), results @ ..] = &items[..]
        && results.len() == 2 * RESULTS.min(usize::try_from(*matches)?)
    {
        return Ok(Answer { ms, matches: *matches });
    }
    Err(format!("expected a count and its first {RESULTS} results, got {reply:?}").into())
}

/// A process of `fts5.py`.
struct Fts5 {
    process: Process,
    output: BufReader<ChildStdout>,
}

impl Fts5 {
    /// Starts the process, and waits until it has indexed the first `count` lines of a file.
    fn start(file: &Path, count: usize) -> Fallible<Self> {
        let mut python = Command::new("python3");
        python.arg(Path::new(ROOT).join("benches/steady/fts5.py")).arg(file);
        python.args([count, RESULTS].map(|number| number.to_string()));
        let mut process = Process(python.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?);
        let output = BufReader::new(process.0.stdout.take().unwrap());
        let mut fts5 = Self { process, output };
        let version: String = fts5.receive()?;
        println!("SQLite {version} indexed {} documents.", rounded(count as f64));
        Ok(fts5)
    }

    fn ask(&mut self, queries: Vec<String>) -> Fallible<Vec<Answer>> {
        let line = format!("{}\n", serde_json::Value::from(queries));
        self.process.0.stdin.as_ref().unwrap().write_all(line.as_bytes())?;
        self.receive()
    }

    fn receive<T: DeserializeOwned>(&mut self) -> Fallible<T> {
        let mut line = String::new();
        if self.output.read_line(&mut line)? == 0 {
            return Err("fts5.py exited early".into());
        }
        Ok(serde_json::from_str(&line)?)
    }
}

fn generate_documents(count: usize) -> Vec<String> {
    let mut total = 0;
    let add = |rank| {
        total += u64::from(u32::MAX) / rank as u64;
        total
    };
    let cumulative_weights: Vec<u64> = (1..=STEMS).map(add).collect();
    let mut random = Random::for_part(0, "documents");
    let document = |_| {
        let length = random.within(&WORDS_PER_DOCUMENT);
        let word = |_| {
            let point = random.below_u64(total);
            let rank = 1 + cumulative_weights.partition_point(|sum| *sum <= point);
            stem(rank) + random.pick(&ENDINGS)
        };
        (0..length).map(word).collect::<Vec<_>>().join(" ")
    };
    (0..count).map(document).collect()
}

/// Spells a positive rank as syllables and `rk`, an ending that neither stemmer changes.
fn stem(mut rank: usize) -> String {
    let mut stem = String::new();
    while rank > 0 {
        stem.extend([b"bdfgklmnpt"[rank % 10], b"aeiou"[rank / 10 % 5]].map(char::from));
        rank /= 50;
    }
    stem + "rk"
}
