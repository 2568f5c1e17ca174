//! The whole keyspace as bytes, and its digest.
//!
//! ```text
//! snapshot = version u8 | log time u64 | applied u64 | [sections] | item* | 0 u8 | count u64
//! item     = type u8 | deadline? u8 | version u64 | [deadline u64] | length u32 | key | value
//! string   = length u32 | bytes                  a value by its type; integers little-endian
//! sequence = count u64 | string*                 what other types are made of
//! ```
//!
//! From feature level 2 on, the top bit of the version announces the sections of `cluster_state`.
//!
//! Items come in the order of their positions, so equal keyspaces give equal bytes. Dead keys that
//! still wait to be removed are written too: a server that was restored then removes the same keys
//! at the same entries as one that was not. Checksums are the business of the file around it; here
//! bad bytes are found by form, and never cost more memory than they have.

use std::io::{self, BufWriter, Read, Write};

use super::cluster_state::ClusterState;
use super::database::Database;
use super::item::{Item, Written};
use super::trie::Store;
use crate::keyspace::primitives::digest::digest_of;
use crate::keyspace::primitives::encoding::{
    invalid, read_array, read_bytes, read_u64, write_bytes,
};
use crate::keyspace::primitives::hash;
use crate::keyspace::values::value::Owned;
use crate::types::{INDEX_LIMIT, Index};

const VERSION: u8 = 1;
const VERSION_WITH_SECTIONS: u8 = VERSION | 0x80;
const END: u8 = 0;
const BUFFER_BYTES: usize = 64 << 10;

/// An immutable copy of all replicated state at one log index.
#[derive(Clone, Debug)]
pub(crate) struct Snapshot {
    pub(crate) store: Store,
    pub(crate) cluster: ClusterState,
    /// Log time, in Unix milliseconds.
    pub(crate) now: u64,
    pub(crate) applied: Index,
}

pub(crate) fn write_to(snapshot: Snapshot, output: &mut impl Write) -> io::Result<()> {
    let mut output = BufWriter::with_capacity(BUFFER_BYTES, output);
    let has_sections = snapshot.cluster.is_stored();
    output.write_all(&[if has_sections { VERSION_WITH_SECTIONS } else { VERSION }])?;
    output.write_all(&snapshot.now.to_le_bytes())?;
    output.write_all(&snapshot.applied.to_le_bytes())?;
    if has_sections {
        snapshot.cluster.write_to(&mut output)?;
    }
    let count = snapshot.store.len() as u64;
    for items in snapshot.store {
        for item in &*items {
            write_head(item, &mut output)?;
            item.value().write_to(&mut output)?;
        }
    }
    output.write_all(&[END])?;
    output.write_all(&count.to_le_bytes())?;
    output.flush()
}

/// Writes all of an item but its value.
fn write_head(item: &Item, output: &mut impl Write) -> io::Result<()> {
    output.write_all(&[item.value().type_tag(), u8::from(item.deadline().is_some())])?;
    output.write_all(&item.version().to_le_bytes())?;
    if let Some(deadline) = item.deadline() {
        output.write_all(&deadline.to_le_bytes())?;
    }
    write_bytes(item.key(), output)
}

/// Loads a snapshot. Returns the database, the log time and the last applied index.
pub(crate) fn read_from(input: &mut impl Read) -> io::Result<(Database, u64, Index)> {
    let [version] = read_array(input)?;
    if ![VERSION, VERSION_WITH_SECTIONS].contains(&version) {
        return Err(invalid(format!("unknown version {version} of the keyspace's snapshot")));
    }
    let (now, applied) = (read_u64(input)?, read_u64(input)?);
    let mut database = Database::default();
    if version == VERSION_WITH_SECTIONS {
        *database.cluster_mut() = ClusterState::read_from(input)?;
    }
    let mut last: Option<(u64, Vec<u8>)> = None;
    loop {
        let [tag] = read_array(input)?;
        if tag == END {
            break;
        }
        let [has_deadline] = read_array(input)?;
        let version = read_u64(input)?;
        if version >= INDEX_LIMIT {
            return Err(invalid(format!("a key written by entry {version}, which no log has")));
        }
        let deadline = match has_deadline {
            0 => None,
            1 => match read_u64(input)? {
                0 => return Err(invalid("a key that died before all time")),
                deadline => Some(deadline),
            },
            other => return Err(invalid(format!("{other} where a key says if it has a deadline"))),
        };
        let key = read_bytes(input, usize::MAX)?;
        let value = Owned::read_from(tag, input)?;
        let place = Some((hash::position(&key), key));
        if place <= last {
            return Err(invalid("keys out of order"));
        }
        last = place;
        let (_, key) = last.as_ref().ok_or_else(|| invalid("no key"))?;
        database.put(key, Written { value: value.as_value(), version, deadline });
    }
    let (count, announced) = (database.store().len() as u64, read_u64(input)?);
    if count != announced {
        return Err(invalid(format!("{count} keys where there should be {announced}")));
    }
    // What was put together is no change.
    database.changes().begin_anew();
    Ok((database, now, applied))
}

/// Returns the sum of the hashes of the cluster state and of each unexpired key. The layout in
/// memory does not affect it.
pub(crate) fn digest(snapshot: Snapshot) -> u128 {
    let mut sum = 0u128;
    let mut bytes = Vec::new();
    if snapshot.cluster.is_stored() {
        snapshot.cluster.write_to(&mut bytes).expect("writing to a Vec cannot fail");
        sum = digest_of(&bytes);
    }
    for items in snapshot.store {
        for item in items.iter().filter(|item| item.is_live(snapshot.now)) {
            bytes.clear();
            write_head(item, &mut bytes).expect("writing to a Vec cannot fail");
            bytes.extend_from_slice(&item.value().digest().to_le_bytes());
            sum = sum.wrapping_add(digest_of(&bytes));
        }
    }
    sum
}
