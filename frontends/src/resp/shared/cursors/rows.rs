//! The rows of a cursor: their compact form, their memory budget, and the replies of their pages.
//!
//! An encoded row takes a fraction of the memory of a [`Reply`], and keeps no stored value alive.
//! Only the shape of RESP2 is kept, because that of RESP3 follows from it.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::vec;

use raftkv_storage::keyspace::{Reply, reply_codec};

use crate::large;
use crate::resp::codec::encode::Protocol;

/// A page ends with the row that reaches this size.
const PAGE_BYTES: usize = 4 << 20;
/// Encoded rows up to this size are decoded or freed on the event loop.
const SMALL_BYTES: usize = 64 << 10;
/// A row's pointer, and the rounding of its allocation.
const ROW_OVERHEAD_BYTES: usize = 32;

/// The memory for the rows of all cursors.
#[derive(Debug)]
pub(super) struct Budget {
    limit: usize,
    used: AtomicUsize,
}

impl Budget {
    pub(super) fn new(limit: usize) -> Self {
        Self { limit, used: AtomicUsize::new(0) }
    }

    pub(super) fn used(&self) -> usize {
        self.used.load(Relaxed)
    }
}

/// One cursor's part of the budget, released on drop.
#[derive(Debug)]
struct Charge {
    budget: Arc<Budget>,
    bytes: usize,
}

impl Charge {
    fn add(&mut self, bytes: usize) -> Result<(), Reply> {
        let Budget { limit, used } = &*self.budget;
        let grown = |used: usize| used.checked_add(bytes).filter(|used| used <= limit);
        used.try_update(Relaxed, Relaxed, grown).map_err(|_| {
            Reply::error(format!(
                "OOM the cursors of this node would exceed their limit of {limit} bytes (grows \
                 with --node-memory); select fewer rows or fields, or close other cursors"
            ))
        })?;
        self.bytes += bytes;
        Ok(())
    }

    fn remove(&mut self, bytes: usize) {
        self.budget.used.fetch_sub(bytes, Relaxed);
        self.bytes -= bytes;
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.remove(self.bytes);
    }
}

/// A cursor's unread rows. Their initial size counts toward the budget until this is dropped.
#[derive(Debug)]
pub(super) struct Rows {
    total: Reply,
    unread: vec::IntoIter<Box<[u8]>>,
    charge: Charge,
}

impl Rows {
    /// Splits an aggregation's reply into a first page of `count` rows and the rest, if there is
    /// any. It takes time in proportion to the reply.
    pub(super) fn split(
        reply: Reply,
        count: usize,
        protocol: Protocol,
        budget: Arc<Budget>,
    ) -> Result<(Reply, Option<Self>), Reply> {
        let mut items = match reply.into_protocol(false) {
            Reply::Array(items) => items.into_iter(),
            error => return Err(error),
        };
        let total = items.next().expect("an aggregation begins with its count");
        let first = page(total.clone(), items.by_ref().take(count), protocol);
        let (mut charge, mut rows) = (Charge { budget, bytes: 0 }, Vec::with_capacity(items.len()));
        for row in items {
            // A row may share a large stored value, so it is charged before it is copied.
            let upper_bound = row.bytes();
            charge.add(upper_bound + ROW_OVERHEAD_BYTES)?;
            let encoded: Box<[u8]> = reply_codec::encode(&[row])[..].into();
            charge.remove(upper_bound.saturating_sub(encoded.len()));
            rows.push(encoded);
        }
        let rest = Self { total, unread: rows.into_iter(), charge };
        Ok((first, Some(rest).filter(|rest| !rest.is_empty())))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.unread.len() == 0
    }

    /// Takes up to `count` rows, without copying them.
    pub(super) fn take(&mut self, count: usize) -> EncodedPage {
        let mut page = EncodedPage { total: self.total.clone(), rows: Vec::new(), bytes: 0 };
        while page.rows.len() < count
            && page.bytes < PAGE_BYTES
            && let Some(row) = self.unread.next()
        {
            page.bytes += row.len();
            page.rows.push(row);
        }
        page
    }
}

impl Drop for Rows {
    fn drop(&mut self) {
        if self.charge.bytes > SMALL_BYTES {
            large::free(std::mem::take(&mut self.unread));
        }
    }
}

/// Rows that have been taken from a cursor.
#[derive(Debug)]
pub(super) struct EncodedPage {
    total: Reply,
    rows: Vec<Box<[u8]>>,
    bytes: usize,
}

impl EncodedPage {
    pub(super) fn is_large(&self) -> bool {
        self.bytes > SMALL_BYTES
    }

    pub(super) fn decode(self, protocol: Protocol) -> Reply {
        let decode = |row: Box<[u8]>| reply_codec::decode(&row.into()).expect("we encoded the row");
        page(self.total, self.rows.into_iter().flat_map(decode), protocol)
    }
}

/// Returns rows in the shape of FT.AGGREGATE's reply.
fn page(total: Reply, rows: impl Iterator<Item = Reply>, protocol: Protocol) -> Reply {
    if protocol == Protocol::Resp2 {
        return Reply::Array(std::iter::once(total).chain(rows).collect());
    }
    let empty = || Reply::Array(Vec::new());
    let result = |row| named([("extra_attributes", row), ("values", empty())]);
    named([
        ("attributes", empty()),
        ("format", Reply::Simple("STRING")),
        ("results", Reply::Array(rows.map(result).collect())),
        ("total_results", total),
        ("warning", empty()),
    ])
}

fn named<const N: usize>(pairs: [(&'static str, Reply); N]) -> Reply {
    Reply::Map(pairs.map(|(name, value)| (Reply::Simple(name), value)).into())
}
