//! Builds DUMP payloads and RDB files, and reads files as an import does.

use std::collections::BTreeMap;

use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::keyspace::rdb_file::{FileReader, Limits, Part, ReadError, Record};
use raftkv_storage::keyspace::{FeatureLevel, Reply};

use super::Db;

/// The RDB type of a module's value, such as a JSON document.
pub const MODULE_TYPE: u8 = 7;

/// The sum of the fingerprints of each key, by database and key.
pub type Fingerprints = BTreeMap<(u8, Vec<u8>), u128>;

/// Returns the default limits of a node, with parts of this size.
pub fn limits(part_bytes: usize) -> Limits {
    Limits { value_bytes_max: 8 << 20, part_bytes, part_bytes_max: 16 << 20 }
}

/// Appends the CRC-64, computed bit by bit as it is defined.
fn with_checksum(mut bytes: Vec<u8>) -> Vec<u8> {
    let step = |crc: u64, _| if crc & 1 == 1 { crc >> 1 ^ 0x95ac_9329_ac4b_c9b5 } else { crc >> 1 };
    let crc = bytes.iter().fold(0, |crc, byte| (0..8).fold(crc ^ u64::from(*byte), step));
    bytes.extend(crc.to_le_bytes());
    bytes
}

/// Returns the DUMP payload of a type byte and value.
pub fn payload(value: &[u8], version: u16) -> Vec<u8> {
    with_checksum([value, &version.to_le_bytes()].concat())
}

/// Returns the RDB file with this header and content.
pub fn file(header: &str, content: &[u8]) -> Vec<u8> {
    with_checksum([header.as_bytes(), content, &[0xff]].concat())
}

/// Returns the key and value of a DUMP payload as they are in a file.
pub fn entry(key: &[u8], payload: &[u8]) -> Vec<u8> {
    [&payload[..1], &string(key), &payload[1..payload.len() - 10]].concat()
}

/// Returns a string with its length.
pub fn string(bytes: &[u8]) -> Vec<u8> {
    match u32::try_from(bytes.len()).unwrap() {
        length @ ..64 => [&[length as u8], bytes].concat(),
        length => [&[0x80], &length.to_be_bytes()[..], bytes].concat(),
    }
}

/// Returns the type byte and value of a JSON document in a version of the module's encoding.
pub fn document(version: u64, content: &[u8]) -> Vec<u8> {
    let id = (0x45e2_5238_df91_2c00 | version).to_be_bytes();
    [&[MODULE_TYPE, 0x81], &id[..], &[5], &string(content), &[0]].concat()
}

/// Returns all records of a file.
pub fn records(file: &[u8], limits: Limits) -> Result<Vec<Record>, ReadError> {
    records_at(FeatureLevel::V4, file, limits)
}

/// As [`records`], for a cluster at this feature level.
pub fn records_at(
    level: FeatureLevel,
    file: &[u8],
    limits: Limits,
) -> Result<Vec<Record>, ReadError> {
    let mut reader = FileReader::new(file, limits)?.for_level(level);
    std::iter::from_fn(|| reader.next_record().transpose()).collect()
}

pub fn parts(records: &[Record]) -> impl Iterator<Item = &Part> {
    records.iter().filter_map(|it| if let Record::Part(part) = it { Some(part) } else { None })
}

pub fn fingerprints(records: &[Record], now_ms: u64) -> Fingerprints {
    let mut sums = Fingerprints::new();
    for part in parts(records) {
        if let Some(fingerprint) = part.fingerprint(now_ms) {
            let sum = sums.entry((part.db.get(), part.key.clone())).or_default();
            *sum = sum.wrapping_add(fingerprint);
        }
    }
    sums
}

impl Db {
    /// Stores a part in a log entry of its own.
    pub fn store_part(&mut self, part: &Part) -> Reply {
        let mut batch = Batch::new();
        part.push_to(&mut batch);
        self.execute(batch).pop().expect("a part has a reply")
    }
}
