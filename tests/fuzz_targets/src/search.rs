//! Fuzz target for the parsers of FT.CREATE and FT.SEARCH. A search must give the same reply on a
//! complete index as by a scan.
//!
//! An input has three lines: the query, the options of the search, and further fields.

use raftkv_storage::keyspace::command::{Batch, EntryHeader, lookup};
use raftkv_storage::keyspace::{FeatureLevel, Keyspace, Reply};

use super::common::{assert_snapshot_loads, execute, keyspace_at};

const TIME_MS: u64 = 1000;
const CREATE: &str = "FT.CREATE i SCHEMA t TAG INDEXEMPTY n NUMERIC INDEXMISSING s TEXT \
                      v VECTOR FLAT 6 TYPE INT8 DIM 2 DISTANCE_METRIC COSINE";
const DOCUMENTS: [&str; 4] =
    ["a t x,y n 1 s ab-cd v ab", "b t X n -2.5 s cd.ab.the v zA", "c t , s abc", "d n x"];

fn words(line: &[u8]) -> impl Iterator<Item = &[u8]> {
    line.split(|byte| *byte == b' ').filter(|word| !word.is_empty())
}

fn batch<'a>(words: impl Iterator<Item = &'a [u8]>) -> Batch {
    let (mut batch, words) = (Batch::new(), Vec::from_iter(words));
    batch.push(lookup(words[0]).unwrap(), &words[1..]);
    batch
}

/// Plays one input.
pub fn run(data: &[u8]) {
    let mut lines = data.split(|byte| *byte == b'\n');
    let [query, options, fields] = [(); 3].map(|()| lines.next().unwrap_or_default());
    let mut keyspace = keyspace_at(FeatureLevel::LATEST, TIME_MS);
    for document in DOCUMENTS {
        execute(&mut keyspace, batch(words(b"HSET").chain(words(document.as_bytes()))), TIME_MS);
    }
    execute(&mut keyspace, batch(words(CREATE.as_bytes()).chain(words(fields))), TIME_MS);
    assert_snapshot_loads(&keyspace);
    let search = |keyspace: &Keyspace| -> Vec<Reply> {
        let start = words(b"FT.SEARCH i").chain([query]).chain(words(b"PARAMS 4 v xy n 1"));
        let (reads, _) = batch(start.chain(words(options))).into_parts(EntryHeader::new(0, 0));
        let _ = keyspace.estimate_cost(&reads, 0);
        keyspace.read(&reads, TIME_MS)
    };
    let indexed = search(&keyspace);
    // SWAPDB empties the index, and nothing builds it again.
    for _ in 0..2 {
        execute(&mut keyspace, batch(words(b"SWAPDB 0 1")), TIME_MS);
    }
    assert_eq!(search(&keyspace), indexed);
}
