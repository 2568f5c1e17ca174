//! Copies a string, JSON document, list, set, sorted set or hash from its replies to an RDB file.

use std::collections::HashSet;

use anyhow::{Context, bail, ensure};

use crate::import::source::connection::{Connection, Value, encode};
use crate::import::source::rdb_writer::RdbWriter;
use crate::import::survey::hash_of;

/// The cursor of the first page.
pub(super) const START: &str = "0";
/// The memory for hash fields that wait for their deadlines, and what is counted for each beside
/// its name.
pub(super) const FIELD_BYTES_MAX: usize = 128 << 20;
const FIELD_OVERHEAD_BYTES: usize = 64;
/// A scan returns a member twice only if the table shrinks, and then soon after the first time. So
/// it is enough to remember this many, which is more than one imported part can hold.
const RECENT_MEMBERS: usize = 400_000;
/// `ReJSON-RL` in the encoding version that is JSON text, and the tags of a module's items.
const DOCUMENT_MODULE_ID: u64 = 0x45e2_5238_df91_2c03;
const MODULE_STRING: u64 = 5;
const MODULE_END: u64 = 0;

/// A type of value. Each discriminant is the RDB type that is written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    String = 0,
    List = 1,
    Set = 2,
    Zset = 5,
    Document = 7,
    /// Each field is preceded by its deadline, or by zero.
    Hash = 22,
}

impl Kind {
    /// Interprets a reply to TYPE.
    pub(super) fn named(name: &str) -> Option<Self> {
        Some(match name {
            "string" => Self::String,
            "list" => Self::List,
            "set" => Self::Set,
            "zset" => Self::Zset,
            "hash" => Self::Hash,
            // The second name is that of Upstash.
            "ReJSON-RL" | "json" => Self::Document,
            _ => return None,
        })
    }

    /// Appends the command that reads about `count` elements. The cursor of a list is an index.
    pub(super) fn encode_request(
        self,
        key: &[u8],
        cursor: &str,
        count: usize,
        request: &mut Vec<u8>,
    ) {
        let scan: &[u8] = match self {
            Self::String => return encode(&[b"GET", key], request),
            Self::Document => return encode(&[b"JSON.GET", key], request),
            Self::List => {
                let last = (cursor.parse().unwrap_or(0) + count - 1).to_string();
                return encode(&[b"LRANGE", key, cursor.as_bytes(), last.as_bytes()], request);
            }
            Self::Set => b"SSCAN",
            Self::Zset => b"ZSCAN",
            Self::Hash => b"HSCAN",
        };
        encode(&[scan, key, cursor.as_bytes(), b"COUNT", count.to_string().as_bytes()], request);
    }
}

/// The hash fields of a page, with the offsets that are reserved for their deadlines.
#[derive(Default)]
pub(super) struct Fields {
    pub(super) names: Vec<Vec<u8>>,
    pub(super) offsets: Vec<u64>,
    pub(super) bytes: usize,
}

/// The hashes of the last [`RECENT_MEMBERS`] members, and of up to as many before them.
#[derive(Default)]
struct RecentMembers {
    newer: HashSet<u128>,
    older: HashSet<u128>,
}

impl RecentMembers {
    /// Returns whether the member is new.
    fn insert(&mut self, member: &[u8]) -> bool {
        if self.newer.len() == RECENT_MEMBERS {
            self.older = std::mem::take(&mut self.newer);
        }
        let hash = hash_of(member);
        !self.older.contains(&hash) && self.newer.insert(hash)
    }
}

/// The progress through one value.
pub(super) struct Pages {
    kind: Kind,
    /// The cursor of the next page, if there is one.
    pub(super) cursor: Option<String>,
    /// How many elements are in the file. A string or a document is one element.
    pub(super) count: u64,
    /// The offset that is reserved for the count of a collection.
    count_offset: Option<u64>,
    recent: RecentMembers,
}

impl Pages {
    /// Writes all that precedes the elements.
    pub(super) fn begin(
        file: &mut RdbWriter,
        key: &[u8],
        kind: Kind,
        deadline_ms: Option<u64>,
    ) -> anyhow::Result<Self> {
        file.put_key(key, kind as u8, deadline_ms)?;
        if kind == Kind::Document {
            file.put_number(DOCUMENT_MODULE_ID)?;
            file.put_number(MODULE_STRING)?;
        }
        let is_collection = !matches!(kind, Kind::String | Kind::Document);
        let count_offset = is_collection.then(|| file.reserve_number()).transpose()?;
        let (cursor, recent) = (Some(START.to_owned()), RecentMembers::default());
        Ok(Self { kind, cursor, count: 0, count_offset, recent })
    }

    /// Copies the reply to a request for `asked` elements.
    pub(super) fn receive(
        &mut self,
        connection: &mut Connection,
        file: &mut RdbWriter,
        asked: usize,
    ) -> anyhow::Result<Fields> {
        match self.kind {
            Kind::String | Kind::Document => {
                (self.count, self.cursor) = (copy_string(connection, file)?.into(), None);
            }
            Kind::List => {
                let length = connection.array_length()?;
                for _ in 0..length {
                    ensure!(copy_string(connection, file)?, "a list element is null");
                }
                self.count += length;
                self.cursor = (length >= asked as u64).then(|| self.count.to_string());
            }
            Kind::Set | Kind::Zset | Kind::Hash => return self.receive_scan(connection, file),
        }
        Ok(Fields::default())
    }

    fn receive_scan(
        &mut self,
        connection: &mut Connection,
        file: &mut RdbWriter,
    ) -> anyhow::Result<Fields> {
        const MALFORMED: &str = "the reply to a scan of its elements is malformed";
        ensure!(connection.array_length()? == 2, MALFORMED);
        let cursor = connection.receive()?.text().to_owned();
        let (length, width) =
            (connection.array_length()?, if self.kind == Kind::Set { 1 } else { 2 });
        ensure!(!cursor.is_empty() && length.is_multiple_of(width), MALFORMED);
        self.cursor = (cursor != START).then_some(cursor);
        let mut fields = Fields::default();
        for _ in 0..length / width {
            let Value::Text(name) = connection.receive()? else { bail!(MALFORMED) };
            let start = file.offset();
            if self.kind == Kind::Hash {
                file.reserve_number()?;
            }
            file.put_string(&name)?;
            match self.kind {
                Kind::Hash => ensure!(copy_string(connection, file)?, MALFORMED),
                Kind::Zset => {
                    let score: f64 = connection.receive()?.text().parse().context(MALFORMED)?;
                    file.put(&score.to_le_bytes())?;
                }
                _ => {}
            }
            if !self.recent.insert(&name) {
                file.truncate(start);
                continue;
            }
            self.count += 1;
            if self.kind == Kind::Hash {
                fields.bytes += FIELD_OVERHEAD_BYTES + name.len();
                ensure!(fields.bytes <= FIELD_BYTES_MAX, "the reply to HSCAN is too large");
                fields.names.push(name);
                fields.offsets.push(start);
            }
        }
        Ok(fields)
    }

    pub(super) fn finish(&self, file: &mut RdbWriter) -> anyhow::Result<()> {
        match self.count_offset {
            Some(offset) => file.patch_number(offset, self.count),
            None if self.kind == Kind::Document => file.put_number(MODULE_END),
            None => Ok(()),
        }
    }
}

/// Copies a string of any size. Returns false if the reply is null.
fn copy_string(connection: &mut Connection, file: &mut RdbWriter) -> anyhow::Result<bool> {
    let Some(length) = connection.string_length()? else { return Ok(false) };
    file.put_number(length.into())?;
    connection.copy(length, |bytes| file.put(bytes))?;
    connection.end_string().map(|()| true)
}
