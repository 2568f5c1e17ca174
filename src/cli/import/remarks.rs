//! Remarks about single keys in the importer's own RDB files, which it writes when it scans a
//! server. RDB cannot express them, so each is an auxiliary field:
//!
//! ```text
//! value = database u64 | text | 0 | key
//! ```

use raftkv_storage::keyspace::rdb_file::Record;

/// The field for a key that the cluster cannot hold. The text is the reason.
pub(super) const UNSUPPORTED: &[u8] = b"raftkv-unsupported-key";
/// The field for a key that lacks some of its state. The text is one of the two below.
pub(super) const DROPPED: &[u8] = b"raftkv-dropped-state";
pub(super) const PRODUCERS: &str = "the state of idempotent producers (IDMP)";
pub(super) const RELEASE_ORDER: &str = "the order in which XNACK has released its entries";

/// Returns the value of a field. `text` must not contain a zero byte.
pub(super) fn encode(db: u64, key: &[u8], text: &str) -> Vec<u8> {
    [&db.to_le_bytes()[..], text.as_bytes(), &[0], key].concat()
}

/// Returns the record that an auxiliary field stands for, if it is a remark.
pub(super) fn decode(record: &Record) -> Option<Record> {
    let Record::Aux { name, value } = record else { return None };
    let (db, rest) = value.split_first_chunk()?;
    let (text, key) = rest.split_at(rest.iter().position(|byte| *byte == 0)?);
    let (db, key) = (u64::from_le_bytes(*db), &key[1..]);
    match &name[..] {
        UNSUPPORTED => {
            let reason = raftkv_api_client::printable(&String::from_utf8_lossy(text));
            Some(Record::Unsupported { db, key: key.to_vec(), reason })
        }
        DROPPED => {
            let what = [PRODUCERS, RELEASE_ORDER].into_iter().find(|it| it.as_bytes() == text)?;
            Some(Record::Dropped { db, key: key.to_vec(), what })
        }
        _ => None,
    }
}
