//! Fuzz target for RESTORE, with arbitrary payloads and a valid footer. A payload is either
//! rejected or yields an ordinary value that round-trips through DUMP.
//!
//! An input is a few commands on the key, followed by the payload.

use raftkv_storage::keyspace::command::{Batch, lookup};
use raftkv_storage::keyspace::{FeatureLevel, Keyspace, Reply};
use raftkv_test_support::keyspace::rdb::payload;

use super::common::{assert_snapshot_loads, execute, keyspace_at};
use super::input::Input;
use super::replicas::Replicas;
use super::requests;

/// The key, which the commands know, too.
const KEY: &[u8] = b"a";
const TIME_MS: u64 = 1000;
/// What a byte of a value may become: three bytes of LZF become 264, and of each two of those some
/// list or set may make an entry.
const BYTES_FOR_EACH: usize = 88 * 64;
/// The names of a stream's fields stand there once for a hundred entries, and those may be packed:
/// there is a limit to that, which holds for all of a value.
const STREAM_BYTES_MAX: usize = 256 << 20;
/// What little takes.
const BYTES_AT_LEAST: usize = 16 << 10;

/// The RDB types of a set, and of a hash with field deadlines.
const SET: u8 = 2;
const HASH_WITH_DEADLINES: u8 = 24;

/// Plays one input.
pub fn run(data: &[u8]) {
    let old = play(data, FeatureLevel::V1, 10);
    let new = play(data, FeatureLevel::LATEST, 15);
    let [old, new] = [old, new].map(|dumped| dumped.map(without_set_order));
    assert!(old.is_none() || old == new, "the two decoders disagree");
    play(data, FeatureLevel::LATEST, 80);

    let (mut input, mut replicas) = (Input::new(data), Replicas::default());
    let later = requests::batch(&mut input);
    replicas.call(&[b"RESTORE", KEY, b"0", &payload(input.rest(), 15)]);
    replicas.send(&later);
    replicas.finish();
}

/// Sorts the bytes of a set, because a small one keeps its insertion order only from level 4 on.
fn without_set_order(mut dumped: Vec<u8>) -> Vec<u8> {
    if dumped[0] == SET {
        dumped.truncate(dumped.len() - size_of::<u64>());
        dumped.sort_unstable();
    }
    dumped
}

/// Restores the value as one of an RDB version, and returns its DUMP payload if it is stored.
fn play(data: &[u8], level: FeatureLevel, version: u16) -> Option<Vec<u8>> {
    let mut input = Input::new(data);
    let later = requests::batch(&mut input);
    let value = input.rest();
    let mut keyspace = keyspace_at(level, TIME_MS);
    match (restore(&mut keyspace, &payload(value, version)), keyspace.view().len()) {
        (Reply::Ok, 1) => {}
        // A hash is not stored if all of its fields have expired.
        (Reply::Ok | Reply::Error(_), 0) => return None,
        other => panic!("{other:?}"),
    }
    let Reply::Integer(bytes) = call(&mut keyspace, &[b"MEMORY", b"USAGE", KEY]) else {
        panic!("there is no value");
    };
    let bytes = usize::try_from(bytes).unwrap();
    let most = match call(&mut keyspace, &[b"TYPE", KEY]) {
        Reply::Simple("stream") => STREAM_BYTES_MAX,
        _ => BYTES_AT_LEAST + BYTES_FOR_EACH * value.len(),
    };
    assert!(bytes <= most, "{bytes} of {}", value.len());

    let dumped = dump(&mut keyspace);
    let mut again = keyspace_at(level, TIME_MS);
    assert_eq!(restore(&mut again, &dumped), Reply::Ok, "our own bytes are read");
    // DUMP omits the active times of consumers, which exist from level 4 on.
    assert!(level >= FeatureLevel::V4 || again.view().digest() == keyspace.view().digest());
    // DUMP caps field deadlines, which can change the order of a small hash.
    let (rewritten, may_reorder) = (dump(&mut again), dumped[0] == HASH_WITH_DEADLINES);
    assert!(rewritten == dumped || may_reorder && rewritten.len() == dumped.len());
    assert_snapshot_loads(&keyspace);

    // Whatever it holds, commands find what they are used to.
    execute(&mut keyspace, later, TIME_MS);
    let _ = keyspace.view().digest();
    Some(dumped)
}

fn call(keyspace: &mut Keyspace, words: &[&[u8]]) -> Reply {
    let mut batch = Batch::new();
    batch.push(lookup(words[0]).unwrap(), &words[1..]);
    execute(keyspace, batch, TIME_MS).pop().unwrap()
}

fn restore(keyspace: &mut Keyspace, payload: &[u8]) -> Reply {
    call(keyspace, &[b"RESTORE", KEY, b"0", payload])
}

fn dump(keyspace: &mut Keyspace) -> Vec<u8> {
    match call(keyspace, &[b"DUMP", KEY]) {
        Reply::Bulk(bytes) => bytes.to_vec(),
        other => panic!("no dump: {other:?}"),
    }
}
