//! Idempotency table: the requests that clients have sent with an `Idempotency-Key`.
//!
//! The [deduplication table](super::dedup) relies on a sender that reuses its slots. A client never
//! says that it has stopped retrying, so these records expire by log time instead.
//!
//! ```text
//! table  = offset_ms i64 | record+                                      oldest first
//! record = time_ms u64 | id 16 | part u32 | fingerprint 16 | length u32 | replies
//! ```
//!
//! Replies are outside the digest, and never decide whether a request is executed. Changing a
//! limit in this file needs a new feature level.

use std::borrow::Cow;
use std::io;

use bytes::Bytes;

use super::dedup::REPLY_BYTES_MAX;
use super::item::Written;
use super::trie::Store;
use crate::keyspace::primitives::encoding::{
    corrupt, read_array, read_bytes, read_u64, write_bytes,
};
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::primitives::reply_codec;
use crate::keyspace::values::deadlines::Deadlines;

/// No record is removed before this age.
const AGE_MIN_MS: u64 = 10 * 60 * 1000;
/// No record counts from this age on.
const AGE_MAX_MS: u64 = 24 * 60 * 60 * 1000;
/// The most records that one log entry removes.
const REMOVED_MAX: usize = 256;
/// Encoded replies up to this size stay as long as their record.
const SMALL_BYTES: usize = 128;
/// Larger replies have a budget of their own, so that a few cannot displace all others.
const MEDIUM_BYTES: usize = 16 << 10;

/// The only reply to a request whose key was used for another request.
pub const KEY_REUSED: Reply =
    Reply::Error(Cow::Borrowed(b"IDEMPOTENCY the key was used for a different request"));
/// The only reply to a repeated request whose replies were dropped.
pub const REPLIES_DROPPED: Reply =
    Reply::Error(Cow::Borrowed(b"IDEMPOTENCY the request was applied, but its reply was dropped"));
/// The only reply to a request with a new key while the table is full.
pub const TOO_MANY_KEYS: Reply =
    Reply::Error(Cow::Borrowed(b"IDEMPOTENCY too many keys are in use"));

/// The only reply to a request if the memory limit has refused all its writes. Its key stays
/// unused, so the later batches of a pipeline must not run.
pub const KEY_OUT_OF_MEMORY: Reply =
    Reply::Error(Cow::Borrowed(b"IDEMPOTENCY OOM the memory limit has refused every write"));

/// Identifies a request that its client may repeat on any node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IdempotencyKey {
    /// A hash of the user and of the key that the client chose.
    pub id: [u8; 16],
    /// The position of the batch's first command, in a request that needs several batches.
    pub part: u32,
    /// A hash of the request, which must be the same in a repeat.
    pub fingerprint: [u8; 16],
}

impl IdempotencyKey {
    /// The size of the encoding.
    pub(crate) const BYTES: usize = 36;

    pub(crate) fn encode(self, output: &mut Vec<u8>) {
        output.extend(self.name());
        output.extend(self.fingerprint);
    }

    pub(crate) fn decode(input: &mut &[u8]) -> io::Result<Self> {
        let (id, part) = (read_array(input)?, u32::from_le_bytes(read_array(input)?));
        Ok(Self { id, part, fingerprint: read_array(input)? })
    }

    /// Returns the key of the record in the table.
    fn name(self) -> [u8; 20] {
        let mut name = [0; 20];
        name[..16].copy_from_slice(&self.id);
        name[16..].copy_from_slice(&self.part.to_le_bytes());
        name
    }
}

/// The bounds of the table.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bounds {
    /// New keys are refused at this number of records.
    records_max: usize,
    /// This many of the latest records stay until [`AGE_MAX_MS`].
    records_retained: usize,
    /// The budget of the medium replies, and that of the large ones.
    reply_bytes_max: usize,
}

impl Bounds {
    /// Returns the bounds for nodes that can hold `capacity` bytes of data.
    pub(crate) fn for_capacity(capacity: u64) -> Self {
        let records_max = (capacity >> 10).clamp(20_000, 2_000_000) as usize;
        Self {
            records_max,
            records_retained: (records_max / 2).min(100_000),
            reply_bytes_max: (capacity / 16).clamp(10 << 20, 64 << 20) as usize,
        }
    }
}

/// The records whose replies count toward one budget.
#[derive(Clone, Debug, Default)]
struct ReplyCache {
    by_time: Deadlines,
    bytes: usize,
}

/// The table. A clone is O(1).
#[derive(Clone, Debug, Default)]
pub(crate) struct IdempotencyTable {
    /// An item's value is the time of its record, the fingerprint and the replies.
    records: Store,
    by_time: Deadlines,
    /// The medium and the large replies.
    caches: [ReplyCache; 2],
    /// Times in the table are log time plus this, so that a move of log time changes no age.
    offset_ms: i64,
}

struct RequestRecord<'a> {
    time_ms: u64,
    fingerprint: [u8; 16],
    /// Empty if they were dropped.
    replies: &'a [u8],
}

impl IdempotencyTable {
    /// Returns the replies if a request must not be executed: those of its first execution, or a
    /// refusal.
    pub(crate) fn replay(
        &self,
        key: IdempotencyKey,
        now: u64,
        bounds: Bounds,
    ) -> Option<Vec<Reply>> {
        let record = self.get(&key.name()).filter(|it| self.age(it.time_ms, now) < AGE_MAX_MS);
        let Some(record) = record else {
            let is_full = self.records.len() >= bounds.records_max && !self.is_due(now, bounds);
            return is_full.then(|| vec![TOO_MANY_KEYS]);
        };
        if record.fingerprint != key.fingerprint {
            return Some(vec![KEY_REUSED]);
        }
        let replies = reply_codec::decode(&Bytes::copy_from_slice(record.replies));
        Some(replies.unwrap_or_else(|| vec![REPLIES_DROPPED]))
    }

    /// Records an executed request with its encoded replies, which may be empty.
    pub(crate) fn record(&mut self, key: IdempotencyKey, replies: &[u8], now: u64, bounds: Bounds) {
        let fits = replies.len() <= bounds.reply_bytes_max.min(REPLY_BYTES_MAX);
        let replies = if fits { replies } else { &[] };
        let time_ms = now.saturating_add_signed(self.offset_ms);
        self.remove(&key.name());
        if let Some(class) = class_of(replies) {
            // After the budget has shrunk, each new reply frees twice its size.
            let shrunk = self.caches[class].bytes.saturating_sub(2 * replies.len());
            self.drop_oldest_replies(class, shrunk.max(bounds.reply_bytes_max - replies.len()));
        }
        self.insert(&key.name(), &RequestRecord { time_ms, fingerprint: key.fingerprint, replies });
    }

    /// Adds the records of another shard. If both have an idempotency key, the later record wins.
    pub(crate) fn merge(&mut self, other: &Self, bounds: Bounds) {
        let shift_ms = self.offset_ms.saturating_sub(other.offset_ms);
        for (time_ms, name) in other.by_time.iter() {
            let time_ms = time_ms.saturating_add_signed(shift_ms);
            let is_later = self.get(name).is_none_or(|own| own.time_ms < time_ms);
            if let Some(record) = other.get(name).filter(|_| is_later) {
                self.remove(name);
                self.insert(name, &RequestRecord { time_ms, ..record });
            }
        }
        for class in 0..self.caches.len() {
            self.drop_oldest_replies(class, bounds.reply_bytes_max);
        }
    }

    /// Returns whether the oldest record is to be removed.
    pub(crate) fn is_due(&self, now: u64, bounds: Bounds) -> bool {
        let is_crowded = self.records.len() > bounds.records_retained;
        let age_max = if is_crowded { AGE_MIN_MS } else { AGE_MAX_MS };
        self.by_time.first().is_some_and(|time_ms| self.age(time_ms, now) >= age_max)
    }

    /// Removes up to [`REMOVED_MAX`] records that are due.
    pub(crate) fn expire(&mut self, now: u64, bounds: Bounds) {
        for _ in 0..REMOVED_MAX {
            let due = oldest(&self.by_time).filter(|_| self.is_due(now, bounds));
            let Some(name) = due else { break };
            self.remove(&name);
        }
        if self.is_empty() {
            *self = Self::default();
        }
    }

    /// Keeps the ages of the records when log time moves by `by_ms`.
    pub(crate) fn follow_log_time(&mut self, by_ms: i64) {
        if !self.is_empty() {
            self.offset_ms = self.offset_ms.saturating_sub(by_ms);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.records.len() == 0
    }

    fn age(&self, time_ms: u64, now: u64) -> u64 {
        now.saturating_add_signed(self.offset_ms).saturating_sub(time_ms)
    }

    fn get(&self, name: &[u8]) -> Option<RequestRecord<'_>> {
        let item = self.records.get(name)?;
        let (time_ms, rest) = item.value().as_str().ok()?.as_bytes().split_first_chunk()?;
        let (fingerprint, replies) = rest.split_first_chunk()?;
        Some(RequestRecord {
            time_ms: u64::from_le_bytes(*time_ms),
            fingerprint: *fingerprint,
            replies,
        })
    }

    fn insert(&mut self, name: &[u8], record: &RequestRecord<'_>) {
        let bytes =
            [&record.time_ms.to_le_bytes()[..], &record.fingerprint, record.replies].concat();
        let value = bytes.as_slice().into();
        self.records.put(name, Written { value, version: 0, deadline: None });
        self.by_time.change(name, None, Some(record.time_ms));
        if let Some(class) = class_of(record.replies) {
            self.caches[class].by_time.change(name, None, Some(record.time_ms));
            self.caches[class].bytes += record.replies.len();
        }
    }

    /// Removes a record, and returns it without its replies.
    fn remove(&mut self, name: &[u8]) -> Option<RequestRecord<'static>> {
        let RequestRecord { time_ms, fingerprint, replies } = self.get(name)?;
        let bytes = replies.len();
        if let Some(class) = class_of(replies) {
            self.caches[class].by_time.change(name, Some(time_ms), None);
            self.caches[class].bytes -= bytes;
        }
        self.by_time.change(name, Some(time_ms), None);
        self.records.remove(name);
        Some(RequestRecord { time_ms, fingerprint, replies: &[] })
    }

    fn drop_oldest_replies(&mut self, class: usize, bytes_max: usize) {
        while self.caches[class].bytes > bytes_max
            && let Some(name) = oldest(&self.caches[class].by_time)
            && let Some(record) = self.remove(&name)
        {
            self.insert(&name, &record);
        }
    }

    pub(crate) fn encode(&self, with_replies: bool) -> io::Result<Vec<u8>> {
        let mut output = Vec::new();
        if !self.is_empty() {
            output.extend(self.offset_ms.to_le_bytes());
        }
        for (time_ms, name) in self.by_time.iter() {
            let record = self.get(name).expect("every indexed record is in the table");
            output.extend(time_ms.to_le_bytes());
            output.extend(name);
            output.extend(record.fingerprint);
            write_bytes(if with_replies { record.replies } else { &[] }, &mut output)?;
        }
        Ok(output)
    }

    /// Encodes the records that are new since `old`, an earlier clone of this table.
    pub(crate) fn encode_since(&self, old: &Self) -> io::Result<Vec<u8>> {
        let mut added = Self { offset_ms: self.offset_ms, ..Self::default() };
        self.records.diff(&old.records, &mut |name, _| {
            self.get(name).inspect(|record| added.insert(name, record));
            Ok(())
        })?;
        added.encode(true)
    }

    pub(crate) fn decode(input: &mut &[u8]) -> io::Result<Self> {
        let mut table = Self { offset_ms: read_u64(input)?.cast_signed(), ..Self::default() };
        let mut previous = None;
        while table.is_empty() || !input.is_empty() {
            let (time_ms, key) = (read_u64(input)?, IdempotencyKey::decode(input)?);
            let (name, replies) = (key.name(), &read_bytes(input, REPLY_BYTES_MAX)?);
            let is_ordered = previous.replace((time_ms, name)) < Some((time_ms, name));
            if !is_ordered || table.get(&name).is_some() {
                return Err(corrupt("invalid idempotency record"));
            }
            table.insert(&name, &RequestRecord { time_ms, fingerprint: key.fingerprint, replies });
        }
        Ok(table)
    }
}

impl PartialEq for IdempotencyTable {
    fn eq(&self, other: &Self) -> bool {
        self.encode(true).ok() == other.encode(true).ok()
    }
}

impl Eq for IdempotencyTable {}

/// Returns the position of the cache for encoded replies, or `None` if they are small.
fn class_of(replies: &[u8]) -> Option<usize> {
    (replies.len() > SMALL_BYTES).then_some(usize::from(replies.len() > MEDIUM_BYTES))
}

fn oldest(by_time: &Deadlines) -> Option<Vec<u8>> {
    by_time.iter().next().map(|(_, name)| name.to_vec())
}
