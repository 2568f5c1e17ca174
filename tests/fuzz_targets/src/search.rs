//! Fuzz target for the parsers of FT.CREATE, FT.SEARCH and FT.AGGREGATE. Each read must give the
//! same reply on a complete index as by a scan, and no score may be negative or infinite.
//!
//! An input has four lines: the query, the options of the search, further fields, and the steps of
//! the aggregation. Spaces separate the arguments of the last three.

use std::sync::Arc;

use raftkv_storage::keyspace::command::{Batch, EntryHeader, lookup};
use raftkv_storage::keyspace::memory::{Reservation, WorkingMemory};
use raftkv_storage::keyspace::{FeatureLevel, Keyspace, Reply};
use raftkv_test_support::keyspace::ranking::ranking;

use super::common::{assert_snapshot_loads, execute, keyspace_at};
use super::replicas::Replicas;

const TIME_MS: u64 = 1000;
const WORKING_BYTES: usize = 4 << 20;
const CREATE: &str = "FT.CREATE i SCHEMA t TAG INDEXEMPTY n NUMERIC INDEXMISSING s TEXT \
                      w TEXT WEIGHT 0.3 NOSTEM g GEO v VECTOR FLAT 6 TYPE INT8 DIM 2 \
                      DISTANCE_METRIC COSINE";
const DOCUMENTS: [&str; 5] = [
    "a t x,y n 1 s ab-cd v ab g 1,2",
    "b t X n -2.5 s cd.ab.the v zA w ab,runs g 180,85",
    "c t , s abc g -180,0",
    "d n x",
    "e s run,running,run w cd n 1",
];

fn words(line: &[u8]) -> impl Iterator<Item = &[u8]> {
    line.split(|byte| *byte == b' ').filter(|word| !word.is_empty())
}

fn batch<'a>(words: impl Iterator<Item = &'a [u8]>) -> Batch {
    let (mut batch, words) = (Batch::new(), Vec::from_iter(words));
    batch.push(lookup(words[0]).unwrap(), &words[1..]);
    batch
}

fn read(keyspace: &Keyspace, mut batch: Batch) -> Reply {
    batch.set_reservation(Reservation::new(&Arc::new(WorkingMemory::new(WORKING_BYTES))));
    let (reads, _) = batch.into_parts(EntryHeader::new(0, 0));
    let _ = keyspace.estimate_cost(&reads, 0);
    keyspace.read(&reads, TIME_MS).remove(0)
}

/// Plays one input.
pub fn run(data: &[u8]) {
    let mut lines = data.split(|byte| *byte == b'\n');
    let [query, options, fields, steps] = [(); 4].map(|()| lines.next().unwrap_or_default());
    let mut keyspace = keyspace_at(FeatureLevel::LATEST, TIME_MS);
    let documents = DOCUMENTS.map(|it| batch(words(b"HSET").chain(words(it.as_bytes()))));
    let mut replicas = Replicas::default();
    for write in documents.into_iter().chain([batch(words(CREATE.as_bytes()).chain(words(fields)))])
    {
        replicas.send(&write);
        execute(&mut keyspace, write, TIME_MS);
    }
    assert_snapshot_loads(&keyspace);
    let with_query = |command: &'static [u8], rest| {
        let start = words(command).chain([query]).chain(words(b"PARAMS 4 v xy n 1"));
        batch(start.chain(words(rest)))
    };
    let reads = [
        with_query(b"FT.SEARCH i", b"WITHSCORES DIALECT 2"),
        with_query(b"FT.SEARCH i", options),
        with_query(b"FT.AGGREGATE i", steps),
        batch(words(b"FT.TAGVALS i t")),
    ];
    reads.iter().for_each(|batch| replicas.send(batch));
    let read_all = |keyspace: &Keyspace| reads.clone().map(|batch| read(keyspace, batch));
    let indexed = read_all(&keyspace);
    if !matches!(indexed[0], Reply::Error(_)) {
        let scores = ranking(&indexed[0]);
        assert!(scores.iter().all(|(_, score)| (0.0..f64::MAX).contains(score)), "{scores:?}");
    }
    // SWAPDB empties the index, and nothing builds it again.
    for _ in 0..2 {
        execute(&mut keyspace, batch(words(b"SWAPDB 0 1")), TIME_MS);
    }
    assert_eq!(read_all(&keyspace), indexed);
}
