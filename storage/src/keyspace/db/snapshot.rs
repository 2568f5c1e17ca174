//! Snapshot encoding of the keyspace, and its digest.
//!
//! ```text
//! snapshot = version u8 | log time u64 | applied u64 | [sections] | keys | 0 u8 | count u64
//! keys     = item* | (255 u8 | database u8 | item+)*          database 0 first, then ascending
//! item     = type u8 | deadline? u8 | version u64 | [deadline u64] | length u32 | key | value
//! string   = length u32 | bytes                  a value by its type; integers little-endian
//! sequence = count u64 | string*                 the basis of all collections
//! ```
//!
//! From feature level 2 on, the top bit of the version announces the sections of `cluster_state`.
//!
//! Items are in hash order, so equal keyspaces give equal bytes. Expired keys that await removal
//! are included, so a restored replica removes them at the same log entries as the others. The
//! enclosing file has the checksums. This decoder validates the structure, and allocates in
//! proportion to the bytes that it has read.

use std::io::{self, BufWriter, Read, Write};

use bytes::Bytes;
use triomphe::Arc;

use super::cluster_state::ClusterState;
use super::database::Database;
use super::item::{Item, Written};
use super::record::SHORT_BYTES_MAX;
use super::tables::Tables;
use super::trie::Store;
use crate::keyspace::primitives::db_index::DbIndex;
use crate::keyspace::primitives::deadline::Deadline;
use crate::keyspace::primitives::digest::digest_of;
use crate::keyspace::primitives::encoding::{
    corrupt, invalid, read_array, read_bytes, read_bytes_into, read_u64, write_bytes,
};
use crate::keyspace::primitives::hash;
use crate::keyspace::values::value::{Owned, TAG_STRING, VALUE_BYTES_MAX};
use crate::types::{INDEX_LIMIT, Index};

const VERSION: u8 = 1;
const VERSION_WITH_SECTIONS: u8 = VERSION | 0x80;
const END: u8 = 0;
const SELECT: u8 = 255;
const BUFFER_BYTES: usize = 64 << 10;

/// An immutable copy of all replicated state at one log index.
#[derive(Clone, Debug)]
pub(crate) struct Snapshot {
    pub(crate) tables: Tables,
    pub(crate) cluster: ClusterState,
    /// Log time, in Unix milliseconds.
    pub(crate) now: u64,
    pub(crate) applied: Index,
}

/// The part of an encoded keyspace that precedes the keys.
#[derive(Clone, Debug)]
pub struct Preamble {
    /// Log time, in Unix milliseconds.
    pub time_ms: u64,
    /// The index of the last command applied.
    pub applied: Index,
    /// The replicated state beside the keys.
    pub cluster: ClusterState,
}

impl Preamble {
    /// Decodes it, and reads no further.
    pub fn read_from(input: &mut impl Read) -> io::Result<Self> {
        let [version] = read_array(input)?;
        if ![VERSION, VERSION_WITH_SECTIONS].contains(&version) {
            return Err(invalid(format!("unsupported keyspace snapshot version {version}")));
        }
        let (time_ms, applied) = (read_u64(input)?, read_u64(input)?);
        if applied >= INDEX_LIMIT {
            return Err(corrupt(format!("applied index {applied} is out of range")));
        }
        let cluster = match version {
            VERSION_WITH_SECTIONS => ClusterState::read_from(input)?,
            _ => ClusterState::default(),
        };
        Ok(Self { time_ms, applied, cluster })
    }

    /// Encodes it. The encoding of the keys does not depend on it.
    pub fn write_to(&self, output: &mut impl Write) -> io::Result<()> {
        let has_sections = self.cluster.is_stored();
        output.write_all(&[if has_sections { VERSION_WITH_SECTIONS } else { VERSION }])?;
        output.write_all(&self.time_ms.to_le_bytes())?;
        output.write_all(&self.applied.to_le_bytes())?;
        if has_sections { self.cluster.write_to(output, true) } else { Ok(()) }
    }

    /// Validates the keys that follow, holding one at a time. Returns their number.
    pub fn check_keys(&self, input: &mut impl Read) -> io::Result<u64> {
        read_keys(input, |_, _, _| Ok(()))
    }

    /// As [`Preamble::check_keys`], and also returns the keyspace digest.
    pub fn digest_keys(&self, input: &mut impl Read) -> io::Result<(u64, u128)> {
        let mut digest = Digest::new(&self.cluster, self.time_ms);
        let keys = read_keys(input, |db, key, item| {
            digest.add(&selector(db), key, &item);
            Ok(())
        })?;
        Ok((keys, digest.sum))
    }
}

pub(crate) fn write_to(snapshot: Snapshot, output: &mut impl Write) -> io::Result<()> {
    let mut output = BufWriter::with_capacity(BUFFER_BYTES, output);
    Preamble { time_ms: snapshot.now, applied: snapshot.applied, cluster: snapshot.cluster }
        .write_to(&mut output)?;
    let count = snapshot.tables.keys() as u64;
    for (db, store) in snapshot.tables.into_stores() {
        output.write_all(&selector(db))?;
        for items in leaves(store) {
            for item in &*items {
                write_head(item.key(), &fields(item), &mut output)?;
                item.value().write_to(&mut output)?;
            }
        }
    }
    output.write_all(&[END])?;
    output.write_all(&count.to_le_bytes())?;
    output.flush()
}

/// Returns the leaves of a store in order, and releases the parts that the encoding does not need.
///
/// A few thousand writes touch every leaf of a sorted set's index by member. If the index stayed
/// shared while its set is encoded, they would copy all of it.
fn leaves(store: Store) -> impl Iterator<Item = Arc<Vec<Item>>> {
    store.into_iter().map(|items| {
        if items.iter().all(|item| item.for_encoding().is_none()) {
            return items;
        }
        Arc::new(items.iter().map(|it| it.for_encoding().unwrap_or_else(|| it.clone())).collect())
    })
}

/// Returns the bytes that precede the items of a database.
fn selector(db: DbIndex) -> Vec<u8> {
    if db == DbIndex::ZERO { Vec::new() } else { vec![SELECT, db.get()] }
}

pub(crate) fn fields(item: &Item) -> Written<'_> {
    Written { value: item.value(), version: item.version(), deadline: item.stored_deadline() }
}

/// Writes all fields of an item except its value.
pub(crate) fn write_head(
    key: &[u8],
    item: &Written<'_>,
    output: &mut impl Write,
) -> io::Result<()> {
    output.write_all(&[item.value.type_tag(), u8::from(item.deadline.is_some())])?;
    output.write_all(&item.version.to_le_bytes())?;
    if let Some(deadline) = item.deadline {
        output.write_all(&deadline.bits().to_le_bytes())?;
    }
    write_bytes(key, output)
}

/// Loads a snapshot. Returns the database, the log time and the last applied index.
pub(crate) fn read_from(input: &mut impl Read) -> io::Result<(Database, u64, Index)> {
    let Preamble { time_ms, applied, cluster } = Preamble::read_from(input)?;
    let mut database = Database::default();
    *database.cluster_mut() = cluster.clone();
    // The search indexes are filled as the keys arrive.
    for (db, listing) in cluster.indexes.iter() {
        database.define_index(db, listing.clone());
    }
    read_keys(input, |db, key, item| {
        database.put(db, key, item);
        Ok(())
    })?;
    database.set_settings(cluster.stored_settings());
    // Loading does not count as changing keys.
    database.recorder.changes.reset();
    Ok((database, time_ms, applied))
}

/// Decodes each key and passes it to `visit`. Returns their number.
pub(crate) fn read_keys(
    input: &mut impl Read,
    mut visit: impl FnMut(DbIndex, &[u8], Written<'_>) -> io::Result<()>,
) -> io::Result<u64> {
    let mut count = 0;
    // The buffers are reused, because the keyspace copies keys and short strings.
    let (mut key, mut last_key, mut string) = (Vec::new(), Vec::new(), Vec::new());
    let mut last_position = None;
    let mut db = DbIndex::ZERO;
    loop {
        let [mut tag] = read_array(input)?;
        if tag == END {
            break;
        }
        if tag == SELECT {
            let [number, first_tag] = read_array(input)?;
            let next = DbIndex::new(number).filter(|next| *next > db);
            db = next.ok_or_else(|| corrupt(format!("unexpected database number {number}")))?;
            (tag, last_position) = (first_tag, None);
        }
        let (version, deadline) = read_version_and_deadline(input)?;
        read_bytes_into(input, usize::MAX, &mut key)?;
        let owned = if tag == TAG_STRING {
            read_bytes_into(input, VALUE_BYTES_MAX, &mut string)?;
            (string.len() > SHORT_BYTES_MAX)
                .then(|| Owned::Str(Bytes::from(std::mem::take(&mut string)).into()))
        } else {
            Some(Owned::read_from(tag, input)?)
        };
        let position = Some(hash::position(&key));
        if (position, &key) <= (last_position, &last_key) {
            return Err(corrupt("keys out of order"));
        }
        let value = owned.as_ref().map_or(string[..].into(), Owned::as_value);
        visit(db, &key, Written { value, version, deadline })?;
        last_position = position;
        std::mem::swap(&mut key, &mut last_key);
        count += 1;
    }
    let announced = read_u64(input)?;
    if count != announced {
        return Err(corrupt(format!("found {count} keys, expected {announced}")));
    }
    Ok(count)
}

/// Decodes an item after its type: its key, value, version and deadline.
pub(crate) fn read_item(
    tag: u8,
    input: &mut impl Read,
) -> io::Result<(Vec<u8>, Owned, Index, Option<Deadline>)> {
    let (version, deadline) = read_version_and_deadline(input)?;
    let key = read_bytes(input, usize::MAX)?;
    Ok((key, Owned::read_from(tag, input)?, version, deadline))
}

#[inline]
fn read_version_and_deadline(input: &mut impl Read) -> io::Result<(Index, Option<Deadline>)> {
    let [has_deadline] = read_array(input)?;
    let version = read_u64(input)?;
    if version >= INDEX_LIMIT {
        return Err(corrupt(format!("key version {version} is out of range")));
    }
    let deadline = match has_deadline {
        0 => None,
        1 => match Deadline::from_bits(read_u64(input)?) {
            deadline if deadline.ms() == 0 => return Err(corrupt("expiry timestamp is zero")),
            deadline => Some(deadline),
        },
        other => return Err(corrupt(format!("invalid expiry flag {other}"))),
    };
    Ok((version, deadline))
}

/// The sum of the hashes of the cluster state and of each unexpired key. The layout in memory does
/// not affect it.
struct Digest {
    sum: u128,
    now: u64,
    buffer: Vec<u8>,
}

impl Digest {
    fn new(cluster: &ClusterState, now: u64) -> Self {
        let (mut sum, mut buffer) = (0, Vec::new());
        if cluster.is_stored() {
            cluster.write_to(&mut buffer, false).expect("writing to a Vec cannot fail");
            sum = digest_of(&buffer);
        }
        Self { sum, now, buffer }
    }

    fn add(&mut self, selector: &[u8], key: &[u8], item: &Written<'_>) {
        if item.deadline.is_some_and(|deadline| deadline.ms() <= self.now)
            || item.value.has_expired(self.now)
        {
            return;
        }
        selector.clone_into(&mut self.buffer);
        write_head(key, item, &mut self.buffer).expect("writing to a Vec cannot fail");
        self.buffer.extend_from_slice(&item.value.digest().to_le_bytes());
        self.sum = self.sum.wrapping_add(digest_of(&self.buffer));
    }
}

pub(crate) fn digest(snapshot: Snapshot) -> u128 {
    let mut digest = Digest::new(&snapshot.cluster, snapshot.now);
    for (db, store) in snapshot.tables.into_stores() {
        let selector = selector(db);
        for items in leaves(store) {
            items.iter().for_each(|item| digest.add(&selector, item.key(), &fields(item)));
        }
    }
    digest.sum
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::values::collection::Collection;
    use crate::keyspace::values::value::Value;
    use crate::keyspace::values::zset::Zset;

    #[test]
    fn large_sorted_set_is_encoded_without_holding_its_index() {
        let members = (0..10_000).map(|score| (f64::from(score), score.to_string()));
        let (zset, mut store) = (Collection::Zset(Zset::from_ordered(members)), Store::default());
        let deadline = Some(Deadline::from_bits(7));
        store.put(b"z", Written { value: Value::Collection(&zset), version: 3, deadline });
        store.put(b"s", Written { value: b"text"[..].into(), version: 4, deadline: None });
        let encode = |item: &Item| {
            let mut bytes = Vec::new();
            write_head(item.key(), &fields(item), &mut bytes).expect("it is a Vec");
            item.value().write_to(&mut bytes).expect("it is a Vec");
            bytes
        };
        let items = Vec::from_iter(leaves(store.clone()).flat_map(|items| items.to_vec()));
        assert!(items.iter().map(encode).eq(store.iter().map(encode)));
        let indexed = items.iter().filter_map(|item| match item.value() {
            Value::Collection(Collection::Zset(zset)) => Some(zset.ordered()?.len()),
            _ => None,
        });
        assert!(indexed.eq([0]));
    }
}
