//! Fuzz target for the decoders of JSON documents: text, CBOR, and the parts of an import. RESTORE
//! and an import either both refuse a value, or store the same document.
//!
//! An input is an encoding version and a part size, followed by the content.

use raftkv_storage::keyspace::command::{Batch, internal};
use raftkv_storage::keyspace::{FeatureLevel, Reply};
use raftkv_test_support::keyspace::Db;
use raftkv_test_support::keyspace::rdb::{
    document, entry, file, fingerprints, limits, parts, payload, records_at,
};

use super::common::assert_snapshot_loads;
use super::input::Input;
use super::json_commands::assert_round_trips;
use super::replicas::Replicas;

/// The header of a part of a document that is neither the first nor the last.
const LATER_PART: &[u8] = &[6, 0];

/// Plays one input.
pub fn run(data: &[u8]) {
    let mut input = Input::new(data);
    let (version, part_bytes, content) = (input.below(6) as u64, input.byte(), input.rest());
    let payload = payload(&document(version, content), 14);
    let (mut restored, mut imported) = (Db::upgraded(), Db::upgraded());
    let reply = restored.call(&[b"RESTORE", b"k", b"0", &payload]);
    Replicas::default().call(&[b"RESTORE", b"k", b"0", &payload]);
    let file = file("REDIS0014", &entry(b"k", &payload));
    let [whole, cut] = [1 << 20, part_bytes.into()]
        .map(|bytes| records_at(FeatureLevel::V6, &file, limits(bytes)).unwrap_or_default());
    assert_eq!(fingerprints(&cut, 0), fingerprints(&whole, 0));
    parts(&cut).for_each(|part| assert_eq!(imported.store_part(part), Reply::Ok));
    assert_eq!(imported.run("JSON.GET k"), restored.run("JSON.GET k"));
    if reply == Reply::Ok {
        assert_round_trips(&mut imported, b"k");
    }
    store_as_part(content);
}

fn store_as_part(content: &[u8]) {
    let (mut db, mut batch) = (Db::upgraded(), Batch::new());
    db.call(&[b"JSON.SET", b"k", b"$", br#"{"a":[{},[1]]}"#]);
    batch.push(internal("rdb.part").unwrap(), &[b"k", LATER_PART, content]);
    db.execute(batch);
    assert_snapshot_loads(&db.keyspace);
}
