//! Search latency on one node, with one client: selective tag queries at two index sizes, and exact
//! vector search against NumPy on one thread. The two sides of each ratio take turns.

use std::io::Write as _;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use raftkv_test_support::process::client::Value;
use raftkv_test_support::process::codec::encode;
use raftkv_test_support::random::Random;
use serde::Deserialize;

use super::servers::wait_until_idle;
use crate::common::Fallible;
use crate::common::machine::output_of;
use crate::common::peers::{Peer, Setup, System, THREE_NODES};
use crate::common::report::{ROOT, median, rounded};

const ONE_NODE: Setup<'static> = Setup { nodes: 1, flags: &["--maxmemory=0"], ..THREE_NODES };
const PIPELINE: usize = 500;
pub(super) const ROUNDS: usize = 5;

const DOCUMENTS: [usize; 2] = [100_000, 1_000_000];
/// The number of results of every query.
pub(super) const RESULTS: usize = 10;
const TAG_QUERIES: usize = 1_000;

const VECTORS: usize = 100_000;
const DIMENSIONS: usize = 384;
const VECTOR_QUERIES: usize = 20;

type Words = Vec<Vec<u8>>;

pub(crate) fn measure_search() -> Fallible<()> {
    measure_tags()?;
    measure_vectors()
}

fn measure_tags() -> Fallible<()> {
    let start = |documents: usize| {
        let schema = "ON JSON PREFIX 1 doc: SCHEMA $.owner AS owner TAG $.kind AS kind TAG \
                      $.step AS step NUMERIC";
        start_with(schema, documents, |at| {
            let owner = at % (documents / RESULTS);
            words(&format!(
                r#"JSON.SET doc:{at} $ {{"owner":"u{owner}","kind":"note","step":{at}}}"#
            ))
        })
    };
    let peers = [start(DOCUMENTS[0])?, start(DOCUMENTS[1])?];
    let mut random = Random::for_part(0, "tags");
    let [small, large] = DOCUMENTS.map(|documents| rounded(documents as f64));
    println!("\n### Queries for {RESULTS} JSON documents: median latency\n");
    println!("| query | {small} documents | {large} documents | ratio |\n|---|--:|--:|--:|");
    for (label, query, options) in [
        ("A selective tag", "@owner:{$owner}", ""),
        (
            "The same with a tag and a range that all match, sorted",
            "@kind:{note} @step:[0 +inf] @owner:{$owner}",
            "SORTBY step",
        ),
        ("The highest numbers of all", "*", "SORTBY step DESC"),
    ] {
        let mut times = [Vec::new(), Vec::new()];
        for _ in 0..ROUNDS {
            for ((peer, documents), times) in peers.iter().zip(DOCUMENTS).zip(&mut times) {
                let queries = (0..TAG_QUERIES).map(|_| {
                    let owner = random.below(documents / RESULTS);
                    search(query.replace("$owner", &format!("u{owner}")), options)
                });
                times.extend(run_queries(peer, queries)?.ms);
            }
        }
        let [small, large] = times.map(median);
        println!("| {label} | {small:.3} ms | {large:.3} ms | {:.2} |", large / small);
    }
    Ok(())
}

fn measure_vectors() -> Fallible<()> {
    let packages = Path::new(env!("CARGO_TARGET_TMPDIR")).join("clients/python-search");
    let installer = Path::new(ROOT).join("tests/system/clients/install");
    output_of(Command::new(installer).arg("python-search").arg(&packages))?;

    let mut random = Random::for_part(0, "vectors");
    let count = (VECTORS + VECTOR_QUERIES) * DIMENSIONS;
    let numbers = (0..count).map(|_| random.below(2_000_001) as f32 / 1e6 - 1.0);
    let bytes: Vec<u8> = numbers.flat_map(f32::to_le_bytes).collect();
    let mut file = tempfile::NamedTempFile::new()?;
    file.write_all(&bytes)?;
    file.as_file().sync_all()?;
    let vectors: Vec<&[u8]> = bytes.chunks(DIMENSIONS * size_of::<f32>()).collect();
    let with_vector = |mut words: Words, at: usize| {
        words.push(vectors[at].to_vec());
        words
    };
    let schema =
        format!("SCHEMA v VECTOR FLAT 6 TYPE FLOAT32 DIM {DIMENSIONS} DISTANCE_METRIC COSINE");
    let peer = start_with(&schema, VECTORS, |at| with_vector(words(&format!("HSET {at} v")), at))?;

    let mut numpy = Command::new(packages.join("bin/python"));
    numpy.arg(Path::new(ROOT).join("benches/steady/nearest.py")).arg(file.path());
    numpy.args([VECTORS, DIMENSIONS, RESULTS].map(|number| number.to_string()));
    numpy.env("OPENBLAS_NUM_THREADS", "1");
    let query = format!("*=>[KNN {RESULTS} @v $q AS d]");
    let query = search(query, "RETURN 1 d SORTBY d DIALECT 2 PARAMS 2 q");
    let mut times = [Vec::new(), Vec::new()];
    for _ in 0..ROUNDS {
        let theirs: Answers = serde_json::from_str(&output_of(&mut numpy)?)?;
        let queries = (VECTORS..vectors.len()).map(|at| with_vector(query.clone(), at));
        let ours = run_queries(&peer, queries)?;
        // Rounding may swap two neighbours at almost the same distance.
        let equal = ours.keys.iter().zip(&theirs.keys).filter(|(a, b)| a == b).count();
        if equal < VECTOR_QUERIES - 1 {
            return Err(format!("only {equal} of {VECTOR_QUERIES} results equal NumPy's").into());
        }
        times[0].extend(theirs.ms);
        times[1].extend(ours.ms);
    }
    let ([numpy, raftkv], count) = (times.map(median), rounded(VECTORS as f64));
    println!("\n### The nearest {RESULTS} of {count} vectors of {DIMENSIONS} dimensions\n");
    println!("| NumPy, one thread | raftkv | ratio |\n|--:|--:|--:|");
    println!("| {numpy:.2} ms | {raftkv:.2} ms | {:.2} |", raftkv / numpy);
    Ok(())
}

/// The latency and the resulting keys of each query.
#[derive(Default, Deserialize)]
struct Answers {
    ms: Vec<f64>,
    keys: Vec<Vec<String>>,
}

fn run_queries(peer: &Peer, queries: impl Iterator<Item = Words>) -> Fallible<Answers> {
    let (mut client, mut answers) = (peer.nodes()[0].resp(), Answers::default());
    for query in queries {
        let started = Instant::now();
        let reply = client.call(&query)?;
        answers.ms.push(started.elapsed().as_secs_f64() * 1e3);
        match reply {
            Value::Array(items) if items.len() == 1 + 2 * RESULTS => {
                let keys = items[1..].iter().step_by(2).filter_map(Value::text);
                answers.keys.push(keys.map(str::to_owned).collect());
            }
            _ => return Err(format!("expected {RESULTS} results, got {reply:?}").into()),
        }
    }
    Ok(answers)
}

/// Starts a node with one index, and writes `count` documents.
pub(super) fn start_with(
    schema: &str,
    count: usize,
    write: impl Fn(usize) -> Words,
) -> Fallible<Peer> {
    let peer = Peer::start(System::Raftkv, ONE_NODE)?;
    let (mut client, started) = (peer.nodes()[0].resp(), Instant::now());
    let check = |reply| match reply {
        Value::Error(error) => Err(error),
        _ => Ok(()),
    };
    check(client.call(&words(&format!("FT.CREATE index {schema}")))?)?;
    for first in (0..count).step_by(PIPELINE) {
        let (batch, mut request) = (first..count.min(first + PIPELINE), Vec::new());
        batch.clone().for_each(|at| encode(&write(at), &mut request));
        client.send_raw(&request)?;
        for _ in batch {
            check(client.receive()?)?;
        }
    }
    let seconds = started.elapsed().as_secs_f64();
    println!("Wrote and indexed {} documents in {seconds:.1} s.", rounded(count as f64));
    wait_until_idle(&peer)?;
    Ok(peer)
}

pub(super) fn search(query: String, options: &str) -> Words {
    [words("FT.SEARCH index"), vec![query.into_bytes()], words(options)].concat()
}

pub(super) fn words(line: &str) -> Words {
    line.split_whitespace().map(Vec::from).collect()
}
