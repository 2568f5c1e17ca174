//! Read-after-write order across connections: a read waits for an earlier write to its key.
//!
//! A client may send a write without waiting for the reply, and then read the key on another
//! connection. Redis has run the write by then. So a read is held until the batch with the last
//! write to its key has been answered. It never waits for a write that arrived after it.
//!
//! Linearizability does not need this order, so a read does not wait where that would be costly:
//!
//! - While writes are stalled: the oldest batch is past its deadline, or the node lacks capacity.
//! - If its key is read and written all the time. See [`Contention`].
//! - If the index of written keys has overflowed, which takes thousands of writes in flight.

use core::time::Duration;
use std::collections::VecDeque;

use raftkv_storage::keyspace::command::Batch;

use crate::event_loop::Time;

/// A batch is overdue after this many average write latencies, within these limits.
const TIMEOUT_LATENCIES: u32 = 4;
const TIMEOUT_MIN: Duration = Duration::from_millis(100);
const TIMEOUT_MAX: Duration = Duration::from_secs(1);
/// An overdue batch is dropped after this time, so that reads wait for later writes again.
const OVERDUE_MAX: Duration = Duration::from_secs(2);
/// The size of the index of written keys, and of the table of contended keys.
const BUCKETS: usize = 1024;
const BUCKET_KEYS: usize = 4;
/// The number of values that the hash of a key's suffix can have.
const SUFFIXES: usize = 1024;
/// The reads of a key that may wait before it counts as contended, and for each batch afterwards.
const BURST_READS: u32 = 1024;
const CONTENDED_READS: u32 = 4;

/// The last write to a key.
#[derive(Clone, Copy, Debug, Default)]
struct Written {
    hash: u32,
    /// The low bits of the client's ID.
    origin: u32,
    /// The number of its batch. The first batch has number one.
    batch: u64,
}

/// Limits the waiting reads of a key that always has a write in flight. All its readers would
/// otherwise run at the speed of the disk.
#[derive(Clone, Copy, Debug)]
struct Contention<T> {
    /// When a read last found a write in flight, and the batch of that write.
    met_at: T,
    batch: u64,
    reads_left: u32,
}

impl<T: Time> Contention<T> {
    /// Counts a read, and returns whether it may wait for `batch`.
    fn admit(&mut self, batch: u64, now: T) -> bool {
        if self.batch == 0 || now > self.met_at + TIMEOUT_MIN {
            self.reads_left = BURST_READS;
        } else if batch > self.batch {
            self.reads_left = self.reads_left.max(CONTENDED_READS);
        }
        (self.met_at, self.batch) = (now, self.batch.max(batch));
        let is_admitted = self.reads_left > 0;
        self.reads_left -= u32::from(is_admitted);
        is_admitted
    }
}

/// A batch of group commit with a write of a local client, until all its clients are answered.
#[derive(Debug)]
struct WriteBatch<R, T> {
    number: u64,
    deadline: T,
    /// Zero until the batch is released.
    unanswered: usize,
    reads: Vec<R>,
}

/// The keys of the unanswered writes, and the reads that wait for them. It reads no clock.
#[derive(Debug)]
pub(super) struct ReadAfterWrite<R, T> {
    /// In order of their numbers.
    batches: VecDeque<WriteBatch<R, T>>,
    /// Each bucket has its latest write first. Entries are never removed, only pushed out.
    written: Box<[[Written; BUCKET_KEYS]; BUCKETS]>,
    /// For each hash of a suffix, the last batch that writes such a key. With this filter, a read
    /// seldom needs to hash its whole key.
    last_by_suffix: Box<[u64; SUFFIXES]>,
    contention: Box<[Contention<T>; BUCKETS]>,
    held_reads: usize,
}

impl<R, T: Time> ReadAfterWrite<R, T> {
    pub(super) fn new(now: T) -> Self {
        Self {
            batches: VecDeque::new(),
            written: Box::new([[Written::default(); BUCKET_KEYS]; BUCKETS]),
            last_by_suffix: Box::new([0; SUFFIXES]),
            contention: Box::new([Contention { met_at: now, batch: 0, reads_left: 0 }; BUCKETS]),
            held_reads: 0,
        }
    }

    /// Records the keys of a write that will be in the batch `number`. `latency` is the average
    /// time that a batch takes.
    #[inline]
    pub(super) fn add_write(&mut self, write: &Batch, number: u64, latency: Duration, now: T) {
        if self.batches.back().is_none_or(|last| last.number != number) {
            let deadline = now + (latency * TIMEOUT_LATENCIES).clamp(TIMEOUT_MIN, TIMEOUT_MAX);
            self.batches.push_back(WriteBatch { number, deadline, unanswered: 0, reads: vec![] });
        }
        let origin = write.origin() as u32;
        write.visit_written_keys(
            #[inline(always)]
            |key| {
                self.last_by_suffix[usize::from(key.suffix_hash())] = number;
                let hash = key.hash();
                let bucket = &mut self.written[hash as usize % BUCKETS];
                if bucket[0].hash != hash {
                    bucket.copy_within(..BUCKET_KEYS - 1, 1);
                }
                bucket[0] = Written { hash, origin, batch: number };
            },
        );
    }

    /// Returns the number of the batch for which a read must wait, if there is one.
    #[inline]
    pub(super) fn find_conflict(&mut self, read: &Batch, now: T) -> Option<u64> {
        let oldest = self.batches.front().filter(|oldest| now < oldest.deadline)?.number;
        let mut conflict = None;
        read.visit_read_keys(
            #[inline(always)]
            |key| {
                if self.last_by_suffix[usize::from(key.suffix_hash())] < oldest {
                    return;
                }
                let hash = key.hash();
                let bucket = self.written[hash as usize % BUCKETS].iter();
                let mut recent = bucket.take_while(|it| it.batch >= oldest);
                // The store itself orders a read after the writes of its own connection.
                let is_own = |it: &&Written| it.origin != 0 && it.origin == read.origin() as u32;
                if let Some(write) = recent.find(|it| it.hash == hash).filter(|it| !is_own(it)) {
                    conflict =
                        conflict.max(self.position(write.batch).map(|_| (write.batch, hash)));
                }
            },
        );
        let (number, hash) = conflict?;
        self.contention[hash as usize % BUCKETS].admit(number, now).then_some(number)
    }

    /// Holds a read for the batch that [`ReadAfterWrite::find_conflict`] has just returned.
    pub(super) fn hold(&mut self, read: R, number: u64) {
        let position = self.position(number).expect("the batch is unanswered");
        self.batches[position].reads.push(read);
        self.held_reads += 1;
    }

    /// Records that a batch of writes was released with this many clients.
    pub(super) fn record_release(&mut self, number: u64, clients: usize) {
        if let Some(batch) = self.batches.back_mut().filter(|last| last.number == number) {
            batch.unanswered = clients;
        }
    }

    /// Records replies to writes. Returns the reads that have waited for the last of their batch.
    #[inline]
    pub(super) fn record_replies(&mut self, number: u64, clients: usize) -> Option<Vec<R>> {
        let position = self.position(number)?;
        let unanswered = &mut self.batches[position].unanswered;
        *unanswered = unanswered.saturating_sub(clients);
        if *unanswered > 0 {
            return None;
        }
        let reads = self.batches.remove(position)?.reads;
        self.held_reads -= reads.len();
        Some(reads)
    }

    /// Makes the unanswered batches overdue at once.
    pub(super) fn record_stall(&mut self, now: T) {
        self.batches.iter_mut().for_each(|batch| batch.deadline = batch.deadline.min(now));
    }

    /// Returns when [`ReadAfterWrite::take_overdue`] has reads to return.
    #[inline]
    pub(super) fn due_at(&self) -> Option<T> {
        if self.held_reads > 0 { self.batches.front().map(|it| it.deadline) } else { None }
    }

    /// Returns all held reads if the oldest batch is overdue.
    #[inline]
    pub(super) fn take_overdue(&mut self, now: T) -> Option<Vec<R>> {
        self.batches.front().filter(|oldest| oldest.deadline <= now)?;
        let reads = self.take_all();
        while self.batches.pop_front_if(|oldest| oldest.deadline + OVERDUE_MAX <= now).is_some() {}
        Some(reads)
    }

    pub(super) fn take_all(&mut self) -> Vec<R> {
        if std::mem::take(&mut self.held_reads) == 0 {
            return Vec::new();
        }
        self.batches.iter_mut().flat_map(|batch| batch.reads.drain(..)).collect()
    }

    #[inline]
    fn position(&self, number: u64) -> Option<usize> {
        self.batches.iter().position(|batch| batch.number == number)
    }
}
