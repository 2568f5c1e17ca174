//! Fuzz target for the RDB file reader. A file is either rejected, or its parts can be checked and
//! stored, and its fingerprints depend on neither the size of parts nor the encoding.
//!
//! An input is a header number and a part size, followed by the content of a file.

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::rdb_file::{Limits, Part, Record};
use raftkv_test_support::keyspace::Db;
use raftkv_test_support::keyspace::rdb::{entry, file, fingerprints, limits, parts, records};

use super::common::assert_snapshot_loads;
use super::input::Input;

/// Plays one input.
pub fn run(data: &[u8]) {
    let mut input = Input::new(data);
    let header = input.pick(&["REDIS0015", "VALKEY080", "REDIS0004"]);
    let part_bytes = usize::from(input.byte());
    // A checksum of zero is not checked.
    let file = [header.as_bytes(), input.rest(), &[0xff], &[0; 8]].concat();

    // The hard limit must hold a part with an empty key and value.
    let part_bytes_max = (2 * part_bytes).max(64);
    let tight = Limits { value_bytes_max: 40, part_bytes, part_bytes_max };
    if let Ok(records) = records(&file, tight) {
        assert!(parts(&records).all(|part| part.bytes() <= tight.part_bytes_max));
        import(&records, tight);
    }
    let (whole, cut) = match (records(&file, limits(16 << 20)), records(&file, limits(part_bytes)))
    {
        (Ok(whole), Ok(cut)) => (whole, cut),
        (Err(one), Err(other)) => return assert_eq!(one.to_string(), other.to_string()),
        (one, other) => panic!("the size of parts decides: {one:?} and {other:?}"),
    };
    let db = import(&cut, limits(part_bytes));
    if !whole.iter().any(|record| matches!(record, Record::Unsupported { .. })) {
        assert_eq!(fingerprints(&cut, db.now), fingerprints(&whole, db.now));
    }
    parts(&whole).filter(|part| part.check(&limits(0)).is_ok()).for_each(check_round_trip);
}

/// Stores the parts up to the first damaged one.
fn import(records: &[Record], limits: Limits) -> Db {
    let mut db = Db::upgraded();
    for part in parts(records).take_while(|part| part.check(&limits).is_ok()) {
        assert_eq!(db.store_part(part), Reply::Ok);
    }
    assert_snapshot_loads(&db.keyspace);
    db
}

/// Checks that the stored value has the fingerprint of its part.
fn check_round_trip(part: &Part) {
    let mut db = Db::upgraded();
    assert_eq!(db.store_part(part), Reply::Ok);
    match db.call_in(part.db, &[b"DUMP", &part.key]) {
        Reply::Bulk(dump) => {
            let again = records(&file("REDIS0012", &entry(b"k", &dump)), limits(100)).unwrap();
            assert_eq!(fingerprints(&again, db.now).into_values().next(), part.fingerprint(db.now));
        }
        reply => assert_eq!((reply, part.fingerprint(db.now)), (Reply::Null, None)),
    }
}
