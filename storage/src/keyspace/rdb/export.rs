//! Streaming writer of RDB files, for exports. [`super::file`] describes the format.
//!
//! Collections are written element by element in the plain encodings, which every server converts
//! to its own as it loads them. So memory use is one chunk, one stream node, or the text of
//! one JSON document.

use std::io;

use super::crc64::{self, Digest};
use super::encoding::{put_length, put_string};
use super::functions::LIBRARY;
use super::stream;
use super::value::{
    DOCUMENT_MODULE_ID, FIELD_DEADLINE_MAX, HASH, HASH_WITH_DEADLINES, LIST, MODULE, MODULE_END,
    MODULE_STRING, SET, STRING, ZSET,
};
use crate::cluster::timeline::ExportOrigin;
use crate::keyspace::db::cluster_state::ClusterState;
use crate::keyspace::db::snapshot::{Preamble, Snapshot, read_keys};
use crate::keyspace::primitives::db_index::DbIndex;
use crate::keyspace::primitives::deadline::Deadline;
use crate::keyspace::primitives::encoding::write_bytes;
use crate::keyspace::values::collection::Collection;
use crate::keyspace::values::content::Content;
use crate::keyspace::values::hash::Hash;
use crate::keyspace::values::json::text::to_text;
use crate::keyspace::values::value::Value;

const CHUNK_BYTES: usize = 128 << 10;

const VALKEY_HASH_WITH_DEADLINES: u8 = 22;

pub(super) const AUX: u8 = 250;
pub(super) const TABLE_SIZES: u8 = 251;
pub(super) const DEADLINE_MS: u8 = 252;
pub(super) const SELECT: u8 = 254;
pub(super) const END: u8 = 255;

/// The server that is to load a file. Without field TTLs, both get the same file, of version 10.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Format {
    /// Field TTLs are written in version 12, for Redis 7.4 and later.
    #[default]
    Redis,
    /// Field TTLs are written in version 80, for Valkey 9.0 and later.
    Valkey,
}

/// The format and contents of an export. The default is everything, for Redis.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExportOptions {
    /// The server that is to load the file.
    pub format: Format,
    /// Leaves out all keys, and the definitions of search indexes.
    pub omits_keys: bool,
    /// Leaves out the function libraries.
    pub omits_functions: bool,
    /// Keeps the idempotent producers, released entries and consumers' active times of streams. The
    /// file then has version 14, of Redis 8.8, whatever the format.
    pub keeps_stream_state: bool,
    /// Written as an auxiliary field, which Redis ignores.
    pub origin: Option<ExportOrigin>,
}

/// Writes the state as an RDB file, and passes it to `sink` in non-empty chunks.
pub(crate) fn write(
    snapshot: Snapshot,
    options: ExportOptions,
    is_wanted: &mut dyn FnMut(&[u8]) -> bool,
    sink: &mut dyn FnMut(Vec<u8>) -> io::Result<()>,
) -> io::Result<()> {
    let has_field_deadlines = !options.omits_keys && has_field_deadlines(&snapshot);
    let Snapshot { tables, cluster, now, .. } = snapshot;
    let mut file = File::begin(options, has_field_deadlines, now, sink);
    file.aux("used-mem", &tables.used_memory().to_string());
    file.indexes(&cluster)?;
    file.libraries(&cluster)?;
    let expiring: Vec<usize> = tables.iter().map(|(_, table)| table.deadlines.len()).collect();
    // Each key is released once it is written, so that concurrent writes keep fewer old versions.
    for (db, store) in tables.into_stores().into_iter().filter(|_| !options.omits_keys) {
        file.select(db);
        file.buffer.push(TABLE_SIZES);
        file.length(store.len());
        file.length(expiring[usize::from(db.get())]);
        for items in store {
            for item in items.iter().filter(|item| item.is_live(now) && is_wanted(item.key())) {
                file.item(item.key(), item.value(), item.deadline())?;
            }
        }
    }
    file.finish()
}

impl Preamble {
    /// As [`View::export`](crate::keyspace::View::export), for the encoded keys
    /// that follow. It holds one at a time, and returns the number of all of them.
    pub fn export_keys(
        &self,
        input: &mut impl io::Read,
        options: ExportOptions,
        mut is_wanted: impl FnMut(&[u8]) -> bool,
        mut sink: impl FnMut(Vec<u8>) -> io::Result<()>,
    ) -> io::Result<u64> {
        let (now, mut selected) = (self.time_ms, None);
        let mut file = File::begin(options, !options.omits_keys, now, &mut sink);
        file.indexes(&self.cluster)?;
        file.libraries(&self.cluster)?;
        let keys = read_keys(input, |db, key, item| {
            let deadline = item.deadline.map(Deadline::ms);
            let has_expired = deadline.is_some_and(|it| it <= now) || item.value.has_expired(now);
            if options.omits_keys || has_expired || !is_wanted(key) {
                return Ok(());
            }
            if selected.replace(db) != Some(db) {
                file.select(db);
            }
            file.item(key, item.value, deadline)
        })?;
        file.finish().map(|()| keys)
    }
}

/// Returns whether an unexpired field of any hash has a deadline.
fn has_field_deadlines(Snapshot { tables, now, .. }: &Snapshot) -> bool {
    tables.iter().any(|(_, table)| {
        let items = table.field_deadlines.iter().filter_map(|(_, key)| table.store.get(key));
        let hashes = items.filter(|item| item.is_live(*now)).map(|item| item.value().as_kind());
        hashes.flatten().any(|hash| earliest_deadline(hash, *now).is_some())
    })
}

fn earliest_deadline(hash: &Hash, now: u64) -> Option<u64> {
    match hash.next_deadline()? {
        deadline if deadline > now => Some(deadline),
        _ => hash.live(now).iter().filter_map(|field| field.deadline()).min(),
    }
}

/// Returns a deadline as the signed number that servers store.
fn signed(deadline: u64) -> i64 {
    i64::try_from(deadline).unwrap_or(i64::MAX)
}

/// The destination of a file, and the checksum of the bytes sent to it.
struct RdbOutput<'a> {
    checksum: Digest,
    sink: &'a mut dyn FnMut(Vec<u8>) -> io::Result<()>,
}

impl RdbOutput<'_> {
    /// Sends the buffer if it holds a whole chunk.
    fn drain(&mut self, buffer: &mut Vec<u8>) -> io::Result<()> {
        if buffer.len() < CHUNK_BYTES {
            return Ok(());
        }
        self.checksum.update(buffer);
        (self.sink)(std::mem::take(buffer))
    }
}

/// A file that is being written.
struct File<'a> {
    buffer: Vec<u8>,
    output: RdbOutput<'a>,
    options: ExportOptions,
    /// The log time, which decides what has expired.
    now: u64,
    /// The number of streams whose idempotent producers are left out. They would need a version
    /// that only Redis 8.6 and later loads. An auxiliary field at the end reports the number.
    omitted: u64,
}

impl<'a> File<'a> {
    fn begin(
        mut options: ExportOptions,
        may_have_field_deadlines: bool,
        now: u64,
        sink: &'a mut dyn FnMut(Vec<u8>) -> io::Result<()>,
    ) -> Self {
        if options.keeps_stream_state {
            options.format = Format::Redis;
        }
        let header: &[u8] = match options.format {
            _ if options.keeps_stream_state => b"REDIS0014",
            _ if !may_have_field_deadlines => b"REDIS0010",
            Format::Redis => b"REDIS0012",
            Format::Valkey => b"VALKEY080",
        };
        let output = RdbOutput { checksum: crc64::digest(), sink };
        let mut file = Self { buffer: header.to_vec(), output, options, now, omitted: 0 };
        file.aux("ctime", &(now / 1000).to_string());
        if let Some(ExportOrigin { deployment, index, flushed_at, cluster }) = options.origin {
            file.aux(ExportOrigin::FIELD, &format!("{deployment} {index} {flushed_at} {cluster}"));
        }
        file
    }

    /// Writes an auxiliary field for each search index. Redis ignores it, and an import reads it.
    ///
    /// ```text
    /// value = database u8 | number of aliases u8 | alias* | argument of FT.CREATE*
    /// alias, argument = length u32 | bytes
    /// ```
    fn indexes(&mut self, cluster: &ClusterState) -> io::Result<()> {
        let is_wanted = !self.options.omits_keys;
        for (db, listing) in cluster.indexes.iter().filter(|_| is_wanted) {
            let aliases = u8::try_from(listing.aliases.len()).map_err(io::Error::other)?;
            let mut value = vec![db.get(), aliases];
            let mut words = listing
                .aliases
                .iter()
                .map(Vec::as_slice)
                .chain(listing.definition.exported_words());
            words.try_for_each(|word| write_bytes(word, &mut value))?;
            self.buffer.push(AUX);
            self.string(b"raftkv-search-index")?;
            self.string(&value)?;
        }
        Ok(())
    }

    fn libraries(&mut self, cluster: &ClusterState) -> io::Result<()> {
        let is_wanted = !self.options.omits_functions;
        cluster.scripts.libraries().values().filter(|_| is_wanted).try_for_each(|source| {
            self.buffer.push(LIBRARY);
            self.string(source)
        })
    }

    fn select(&mut self, db: DbIndex) {
        self.buffer.push(SELECT);
        self.length(db.get().into());
    }

    fn length(&mut self, length: usize) {
        put_length(&mut self.buffer, length as u64);
    }

    fn string(&mut self, string: &[u8]) -> io::Result<()> {
        if string.len() <= CHUNK_BYTES {
            put_string(&mut self.buffer, string);
            return self.output.drain(&mut self.buffer);
        }
        self.length(string.len());
        string.chunks(CHUNK_BYTES).try_for_each(|chunk| {
            self.buffer.extend_from_slice(chunk);
            self.output.drain(&mut self.buffer)
        })
    }

    fn aux(&mut self, name: &str, value: &str) {
        self.buffer.push(AUX);
        put_string(&mut self.buffer, name.as_bytes());
        put_string(&mut self.buffer, value.as_bytes());
    }

    fn key(&mut self, rdb_type: u8, key: &[u8]) -> io::Result<()> {
        self.buffer.push(rdb_type);
        self.string(key)
    }

    fn item(&mut self, key: &[u8], value: Value<'_>, deadline: Option<u64>) -> io::Result<()> {
        if let Some(deadline) = deadline {
            self.buffer.push(DEADLINE_MS);
            self.buffer.extend(signed(deadline).to_le_bytes());
        }
        match value {
            Value::Str(string) => {
                self.key(STRING, key)?;
                self.string(string.as_bytes())
            }
            Value::Collection(Collection::List(list)) => {
                self.key(LIST, key)?;
                self.length(list.len());
                list.iter_from(0).try_for_each(|element| self.string(element.as_bytes()))
            }
            Value::Collection(Collection::Set(set)) => {
                self.key(SET, key)?;
                self.length(set.len());
                set.iter_from(0).try_for_each(|member| self.string(&member.name()))
            }
            Value::Collection(Collection::Zset(zset)) => {
                self.key(ZSET, key)?;
                self.length(zset.len());
                // Redis builds its skiplist fastest in descending order.
                zset.iter_back(0..zset.len()).try_for_each(|member| {
                    self.string(member.name())?;
                    self.buffer.extend(member.score().to_le_bytes());
                    Ok(())
                })
            }
            Value::Collection(Collection::Hash(hash)) => self.hash(key, hash),
            Value::Collection(Collection::Document(document)) => {
                self.key(MODULE, key)?;
                put_length(&mut self.buffer, DOCUMENT_MODULE_ID);
                put_length(&mut self.buffer, MODULE_STRING);
                self.string(&to_text(document.root()))?;
                put_length(&mut self.buffer, MODULE_END);
                Ok(())
            }
            Value::Collection(Collection::Stream(value)) => {
                let is_full = self.options.keeps_stream_state;
                let rdb_type = if is_full { stream::FULL_RDB_TYPE } else { stream::RDB_TYPE };
                self.omitted += u64::from(!is_full && value.producers().is_some());
                self.key(rdb_type, key)?;
                let flush = &mut |buffer: &mut Vec<u8>| self.output.drain(buffer);
                stream::write(&mut self.buffer, value, rdb_type, true, flush)
            }
        }
    }

    /// ```text
    /// Redis  = earliest u64 | length | (0, or deadline - earliest + 1 | field | value)*
    /// Valkey = length | (field | value | deadline i64, or -1)*
    /// ```
    fn hash(&mut self, key: &[u8], hash: &Hash) -> io::Result<()> {
        let earliest = earliest_deadline(hash, self.now);
        let format = earliest.map(|_| self.options.format);
        let earliest = earliest.unwrap_or(0).min(FIELD_DEADLINE_MAX);
        match format {
            None => self.key(HASH, key)?,
            Some(Format::Valkey) => self.key(VALKEY_HASH_WITH_DEADLINES, key)?,
            Some(Format::Redis) => {
                self.key(HASH_WITH_DEADLINES, key)?;
                self.buffer.extend(earliest.to_le_bytes());
            }
        }
        let fields = hash.live(self.now);
        self.length(fields.len());
        for field in fields.iter() {
            if format == Some(Format::Redis) {
                let relative = |deadline: u64| deadline.min(FIELD_DEADLINE_MAX) - earliest;
                put_length(&mut self.buffer, field.deadline().map_or(0, |it| relative(it) + 1));
            }
            self.string(field.name())?;
            self.string(field.value())?;
            if format == Some(Format::Valkey) {
                self.buffer.extend(field.deadline().map_or(-1, signed).to_le_bytes());
            }
        }
        Ok(())
    }

    fn finish(mut self) -> io::Result<()> {
        if self.omitted > 0 {
            self.aux("raftkv-omitted-producers", &self.omitted.to_string());
        }
        let Self { mut buffer, output: RdbOutput { mut checksum, sink }, .. } = self;
        buffer.push(END);
        checksum.update(&buffer);
        buffer.extend(checksum.finalize().to_le_bytes());
        sink(buffer)
    }
}
