//! RDB files, imported parts, and the payloads of servers newer than Redis 7.0.

mod documents;
mod file;
mod parts;
mod restore;
mod samples;
mod servers;
mod templates;

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::rdb_file::{Limits, Record};

use crate::keyspace_support::Db;
use crate::keyspace_support::rdb::{parts, records};

/// Checks and stores all parts of a file, and returns its records.
fn import(db: &mut Db, file: &[u8], limits: Limits) -> Vec<Record> {
    let records = records(file, limits).unwrap();
    for part in parts(&records) {
        assert_eq!(part.check(&limits), Ok(()));
        assert_eq!(db.store_part(part), Reply::Ok, "{}", part.key.escape_ascii());
    }
    records
}
