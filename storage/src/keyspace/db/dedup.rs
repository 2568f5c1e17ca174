//! Deduplication table: makes retried requests execute exactly once (thesis §6.3).
//!
//! Each run of a node is a *session*. It has numbered *slots*, each of which carries one request at
//! a time, as in NFSv4.1. The table keeps the last request of each slot, so its size follows the
//! number of concurrent requests, and a long `BLPOP` holds back no other record.
//!
//! ```text
//! table = (session u64 | slot u16 | sequence u64 | attempt u32 | is_done u8 | index u64 |
//!          length u32 | replies)*                   ordered; length 0 if no replies are kept
//! ```
//!
//! Replies are a bounded cache outside the digest: the reply to PUBLISH may differ between nodes.
//! A duplicate whose replies were dropped is still not executed.
//!
//! The least recently used sessions are dropped too, so a missing record does not prove that a
//! request is new. Its sequence number contains a log index that precedes all its attempts. While
//! the table has a session that was last used at or before that index, no later record was dropped.
//!
//! A sequence number holds only 43 bits of that index, and a restored log starts above 2^43. From
//! feature level 9, the session holds the other bits. Below that level, the index is clamped.
//!
//! ```text
//! sequence = has wrapped, 1 bit | low 43 bits of the index | counter, 20 bits
//! session  = random, 55 bits | high 9 bits of the index, if the sequence number has wrapped
//! ```
//!
//! From feature level 10, the sessions whose first byte is 0xFF belong to proxies, with one slot
//! per client connection. They have limits of their own, so they never displace a node's records.
//! A hung node can delay a proxy's first attempt without limit, and so that attempt too is refused
//! if its record may have been dropped. Their records are stored apart:
//!
//! ```text
//! proxies = last use of a dropped session u64 | table
//! ```

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::level::FeatureLevel;
use crate::keyspace::primitives::encoding::{
    corrupt, read_array, read_bytes, read_u64, write_bytes,
};
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::primitives::reply_codec;
use crate::types::{INDEX_LIMIT, Index};

/// Beyond this number, the least recently used session is dropped. It is twice the member limit.
const SESSIONS_MAX: usize = 128;
const SESSIONS_MAX_BELOW_LEVEL_8: usize = 32;
/// The lowest session of a proxy.
const FIRST_PROXY_SESSION: u64 = 0xff << 56;
/// Beyond this many sessions of proxies, or records of them, the least recently used session is
/// dropped. Below feature level 11, every page counts as a full one.
const PROXY_SESSIONS_MAX: usize = 2048;
const PROXY_RECORDS_MAX: usize = 1 << 18;
/// The low bits of a sequence number, which count the requests that have the same log index.
const COUNTER_BITS: u32 = 20;
/// Marks a sequence number whose log index is at least [`INDEXES_PER_WRAP`].
const HAS_WRAPPED: u64 = 1 << 63;
/// The number of log indexes that a sequence number alone can name.
const INDEXES_PER_WRAP: Index = HAS_WRAPPED >> COUNTER_BITS;
/// An upper bound on how often a log index wraps. The session, modulo this number, is the count.
const WRAPS: u64 = INDEX_LIMIT / INDEXES_PER_WRAP;
/// Beyond this many bytes for all nodes, or for all proxies, the oldest replies are dropped.
pub(crate) const REPLY_BYTES_MAX: usize = 32 << 20;
/// The slots that are copied together when a snapshot shares the table.
const PAGE_SLOTS: u16 = 32;

/// The only reply to a duplicate whose replies are not in the table.
pub const REPLIES_UNAVAILABLE: Reply =
    Reply::Error(Cow::Borrowed(b"ERR the replies to this duplicate request are not available"));

/// The only reply to a [fence](DedupId::as_fence) of a request that has had no effect.
pub const NOT_RUN: Reply = Reply::Error(Cow::Borrowed(b"ERR the fenced request has not run"));

/// Identifies one transmission of a request.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub struct DedupId {
    /// A random number, chosen when the sending node starts.
    pub session: u64,
    /// A slot is reused only after its request has ended.
    pub slot: u16,
    /// Increases with each request in the slot. See [`DedupId::sequences_at`].
    pub sequence: u64,
    /// Zero at first, and increases with each retry. A retry is always logged, which fences the
    /// earlier attempts. So the sender must ignore their responses once it has sent a retry.
    pub attempt: u32,
}

impl DedupId {
    /// The size of the encoding.
    pub const BYTES: usize = 22;

    /// Returns the sequence numbers for new requests of a node that knows `index` to be committed.
    /// A lower number is safe, but a retry with it is more likely to end as unknown. An index of
    /// 2^43 or more is clamped; [`DedupId::next_at`] has no such limit.
    #[must_use]
    pub fn sequences_at(index: Index) -> Range<u64> {
        let index = index.min(INDEXES_PER_WRAP - 1);
        index << COUNTER_BITS..(index + 1) << COUNTER_BITS
    }

    /// Returns the ID of a node's next request, with the same slot. The node knows `index` to be
    /// committed.
    #[must_use]
    pub fn next_at(self, index: Index) -> Self {
        let wraps = index / INDEXES_PER_WRAP;
        let (flag, session_step) = if wraps > 0 { (HAS_WRAPPED, WRAPS) } else { (0, 1) };
        let start = flag | Self::sequences_at(index - wraps * INDEXES_PER_WRAP).start;
        // Sessions only grow, so that the earlier sessions of a process form a range.
        let session = self.session.wrapping_add(wraps.wrapping_sub(self.session) % session_step);
        let first = Self { session, slot: self.slot, sequence: start, attempt: 0 };
        if session != self.session || self.sequence < start {
            first
        } else if self.sequence - start < (1 << COUNTER_BITS) - 1 {
            Self { sequence: self.sequence + 1, ..first }
        } else {
            // A million requests, such as read-only scripts, have used up the counter.
            Self { session: session.wrapping_add(session_step), ..first }
        }
    }

    /// Returns a log index that was committed before the request's first attempt.
    #[must_use]
    pub fn preceding_index(self) -> Index {
        let wraps = if self.sequence >= HAS_WRAPPED { self.session % WRAPS } else { 0 };
        wraps * INDEXES_PER_WRAP + (self.sequence >> COUNTER_BITS) % INDEXES_PER_WRAP
    }

    /// Returns a node's session for a random number. It stays below those of proxies, although it
    /// grows while the node runs.
    #[must_use]
    pub fn node_session(random: u64) -> u64 {
        if random >= FIRST_PROXY_SESSION - (1 << 48) { random >> 1 } else { random }
    }

    /// Returns the ID under which a proxy's request is recorded. `hash` must depend on the user and
    /// on the session that the proxy has named, so that no user can reach another's records.
    #[must_use]
    pub fn for_proxy(self, hash: u64) -> Self {
        Self {
            session: FIRST_PROXY_SESSION | (hash / WRAPS * WRAPS + self.session % WRAPS),
            ..self
        }
    }

    /// Returns whether a proxy has chosen the ID, and not the node that routes the request.
    #[must_use]
    pub fn is_of_proxy(self) -> bool {
        self.session >= FIRST_PROXY_SESSION
    }

    /// Returns the attempt that fences all others of the request.
    #[must_use]
    pub fn as_fence(self) -> Self {
        Self { attempt: u32::MAX, ..self }
    }

    /// Appends the fields in order, little-endian.
    pub fn encode(self, output: &mut Vec<u8>) {
        output.extend(self.session.to_le_bytes());
        output.extend(self.slot.to_le_bytes());
        output.extend(self.sequence.to_le_bytes());
        output.extend(self.attempt.to_le_bytes());
    }

    /// Takes an ID from the start of the input.
    ///
    /// # Errors
    ///
    /// If the input is too short.
    pub fn decode(input: &mut &[u8]) -> io::Result<Self> {
        Ok(Self {
            session: read_u64(input)?,
            slot: u16::from_le_bytes(read_array(input)?),
            sequence: read_u64(input)?,
            attempt: u32::from_le_bytes(read_array(input)?),
        })
    }
}

/// The last request of a slot.
#[derive(Clone, Debug, PartialEq, Eq)]
struct SlotRecord {
    id: DedupId,
    /// False for a blocking command that has found nothing yet.
    is_done: bool,
    index: Index,
    /// Empty if they are not kept.
    replies: Bytes,
}

/// The records of a range of slots, in order. The connections of one user may have few of them.
type Page = Vec<SlotRecord>;

/// Returns the position of a slot's record, or else where it belongs.
fn find(page: &Page, slot: u16) -> Result<usize, usize> {
    page.binary_search_by_key(&slot, |record| record.id.slot)
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct DedupSession {
    last_used: Index,
    pages: BTreeMap<u16, Arc<Page>>,
}

impl DedupSession {
    fn records(&self) -> impl Iterator<Item = &SlotRecord> {
        self.pages.values().flat_map(|page| page.iter())
    }
}

/// The sessions of all nodes, or of all proxies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Sessions {
    by_id: Arc<BTreeMap<u64, Arc<DedupSession>>>,
    reply_bytes: usize,
    pages: usize,
    records: usize,
}

/// The table. A clone is O(1).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DedupTable {
    nodes: Sessions,
    proxies: Sessions,
    /// The last log index at which a dropped session of a proxy was used.
    proxies_dropped_at: Index,
}

impl DedupTable {
    /// Returns the replies if a request must not be executed: it is a duplicate, or a later attempt
    /// has fenced it.
    pub(crate) fn replay(&self, id: DedupId) -> Option<Vec<Reply>> {
        let record = self.last_of_slot(id)?;
        let unavailable = || vec![REPLIES_UNAVAILABLE];
        if record.is_done && record.id.sequence == id.sequence {
            return Some(reply_codec::decode(&record.replies).unwrap_or_else(unavailable));
        }
        (id < record.id).then(unavailable)
    }

    /// Returns whether the record of another attempt at this request may have been dropped.
    pub(crate) fn may_have_forgotten(&self, id: DedupId, level: FeatureLevel) -> bool {
        if self.is_of_proxy(id, level) {
            return self.proxies_dropped_at > id.preceding_index()
                && self.last_of_slot(id).is_none();
        }
        // The table may have dropped sessions before level 8 enlarged it.
        let sessions = &self.nodes.by_id;
        sessions.len() >= SESSIONS_MAX_BELOW_LEVEL_8
            && self.last_of_slot(id).is_none()
            && sessions.values().all(|session| session.last_used > id.preceding_index())
    }

    /// A node of an earlier release may have drawn a session that now belongs to proxies.
    fn is_of_proxy(&self, id: DedupId, level: FeatureLevel) -> bool {
        id.is_of_proxy() && level.has_proxies() && !self.nodes.by_id.contains_key(&id.session)
    }

    fn last_of_slot(&self, id: DedupId) -> Option<&SlotRecord> {
        let session = self.nodes.by_id.get(&id.session);
        let session = session.or_else(|| self.proxies.by_id.get(&id.session))?;
        let page = session.pages.get(&(id.slot / PAGE_SLOTS))?;
        page.get(find(page, id.slot).ok()?)
    }

    /// Records an executed request with its encoded replies, or with `None` if it stays blocked.
    pub(crate) fn record(
        &mut self,
        id: DedupId,
        index: Index,
        replies: Option<Bytes>,
        level: FeatureLevel,
    ) {
        let is_done = replies.is_some();
        let replies = replies.filter(|bytes| bytes.len() <= REPLY_BYTES_MAX).unwrap_or_default();
        let record = SlotRecord { id, is_done, index, replies };
        if self.is_of_proxy(id, level) {
            return self.record_for_proxy(record, level);
        }
        self.nodes.insert(record);
        let sessions_max =
            if level.checks_retries_at_apply() { SESSIONS_MAX } else { SESSIONS_MAX_BELOW_LEVEL_8 };
        if self.nodes.by_id.len() > sessions_max {
            self.nodes.drop_oldest_session();
        }
        self.nodes.limit_replies();
    }

    fn record_for_proxy(&mut self, record: SlotRecord, level: FeatureLevel) {
        let proxies = &mut self.proxies;
        proxies.insert(record);
        let records = |it: &Sessions| match level.counts_proxy_records() {
            true => it.records,
            false => it.pages * usize::from(PAGE_SLOTS),
        };
        while proxies.by_id.len() > PROXY_SESSIONS_MAX || records(proxies) > PROXY_RECORDS_MAX {
            self.proxies_dropped_at = self.proxies_dropped_at.max(proxies.drop_oldest_session());
        }
        proxies.limit_replies();
    }

    /// Encodes the records of the nodes.
    pub(crate) fn encode(&self, with_replies: bool) -> io::Result<Vec<u8>> {
        self.nodes.encode(with_replies, Vec::new())
    }

    /// Encodes `proxies_dropped_at` and the records of the proxies, if there are any.
    pub(crate) fn encode_proxies(&self, with_replies: bool) -> io::Result<Vec<u8>> {
        if self.proxies.by_id.is_empty() {
            return Ok(Vec::new());
        }
        self.proxies.encode(with_replies, self.proxies_dropped_at.to_le_bytes().into())
    }

    pub(crate) fn decode(input: &mut &[u8]) -> io::Result<Self> {
        Ok(Self { nodes: Sessions::decode(input, SESSIONS_MAX)?, ..Self::default() })
    }

    pub(crate) fn decode_proxies(&mut self, input: &mut &[u8]) -> io::Result<()> {
        self.proxies_dropped_at = read_u64(input)?;
        self.proxies = Sessions::decode(input, PROXY_SESSIONS_MAX)?;
        Ok(())
    }
}

impl Sessions {
    fn insert(&mut self, record: SlotRecord) {
        let DedupId { session, slot, .. } = record.id;
        let session = Arc::make_mut(Arc::make_mut(&mut self.by_id).entry(session).or_default());
        session.last_used = session.last_used.max(record.index);
        let page = Arc::make_mut(session.pages.entry(slot / PAGE_SLOTS).or_insert_with(|| {
            self.pages += 1;
            Arc::default()
        }));
        self.reply_bytes += record.replies.len();
        match find(page, slot) {
            Ok(at) => self.reply_bytes -= std::mem::replace(&mut page[at], record).replies.len(),
            Err(at) => {
                page.reserve_exact(1);
                page.insert(at, record);
                self.records += 1;
            }
        }
    }

    fn records(&self) -> impl Iterator<Item = &SlotRecord> {
        self.by_id.values().flat_map(|session| session.records())
    }

    /// Returns the log index at which the dropped session was last used.
    fn drop_oldest_session(&mut self) -> Index {
        let oldest = self.by_id.iter().map(|(id, session)| (session.last_used, *id)).min();
        let old = oldest.and_then(|(_, id)| Arc::make_mut(&mut self.by_id).remove(&id));
        let old = old.unwrap_or_default();
        self.reply_bytes -= old.records().map(|record| record.replies.len()).sum::<usize>();
        self.pages -= old.pages.len();
        self.records -= old.records().count();
        old.last_used
    }

    #[inline]
    fn limit_replies(&mut self) {
        if self.reply_bytes > REPLY_BYTES_MAX {
            self.drop_oldest_replies();
        }
    }

    /// Frees a quarter of the budget, so that this scan is rare. Large replies go first: one large
    /// response must not displace the small ones of all other clients.
    fn drop_oldest_replies(&mut self) {
        const SMALL_BYTES: usize = 1 << 10;
        let kept = self.records().filter(|record| !record.replies.is_empty());
        let mut kept: Vec<SlotRecord> = kept.cloned().collect();
        kept.sort_by_key(|record| (record.replies.len() <= SMALL_BYTES, record.index));
        for record in kept {
            if self.reply_bytes <= REPLY_BYTES_MAX / 4 * 3 {
                break;
            }
            self.insert(SlotRecord { replies: Bytes::new(), ..record });
        }
    }

    fn encode(&self, with_replies: bool, mut output: Vec<u8>) -> io::Result<Vec<u8>> {
        for record in self.records() {
            record.id.encode(&mut output);
            output.push(record.is_done.into());
            output.extend(record.index.to_le_bytes());
            write_bytes(if with_replies { &record.replies } else { &[] }, &mut output)?;
        }
        Ok(output)
    }

    fn decode(input: &mut &[u8], sessions_max: usize) -> io::Result<Self> {
        let (mut table, mut previous) = (Self::default(), None);
        while !input.is_empty() {
            let (id, [is_done]) = (DedupId::decode(input)?, read_array(input)?);
            let (index, replies) = (read_u64(input)?, read_bytes(input, REPLY_BYTES_MAX)?.into());
            table.insert(SlotRecord { id, is_done: is_done == 1, index, replies });
            let key = (id.session, id.slot);
            let is_ordered = previous.replace(key) < Some(key);
            if is_done > 1 || !is_ordered || table.by_id.len() > sessions_max {
                return Err(corrupt("invalid deduplication record"));
            }
        }
        Ok(table)
    }
}
