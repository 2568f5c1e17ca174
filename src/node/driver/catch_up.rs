//! Catch-up: reads evicted log entries for a follower that is far behind, at a limited rate.
//!
//! At full speed, such a follower gets megabytes at once, and the clients' requests wait behind
//! them wherever they share a link, a disk or a core. So it gets small pieces, only a fixed rate
//! faster than the log grows. There is no limit while commits may depend on the follower, or while
//! no client writes.
//!
//! This only delays and divides the results of reads. Raft checks each entry that it is given.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use raftkv_raft::{LogRead, Raft};
use raftkv_replica::Input;
use raftkv_storage::types::{Entry, Index, NodeId};
use raftkv_storage::wal::Reader;
use tokio::time::Instant;
use tracing::warn;

/// The lowest rate at which a follower's lag shrinks, if the follower is fast enough.
const BYTES_PER_SECOND_MIN: f64 = (32 << 20) as f64;
/// A larger lag gets the rate that ends it in this time, because the cluster lacks redundancy.
const SECONDS_MAX: f64 = 30.0;
/// The limit ends after this long, in case the follower has been slower than planned.
const LIMIT_TIMEOUT: Duration = Duration::from_secs(40);
/// A read waits until the allowance covers this many bytes, which a follower applies in about a
/// millisecond.
const PIECE_BYTES: f64 = (64 << 10) as f64;
/// Time raises the allowance only up to this many bytes, so that no large burst follows a stall.
const SAVED_BYTES_MAX: f64 = (1 << 20) as f64;
/// The largest debt that a very large entry leaves, which keeps each pause below 70 ms.
const OWED_BYTES_MAX: f64 = (2 << 20) as f64;
/// Commits count as stalled if an entry is still not committed after this long.
const COMMIT_TIMEOUT: Duration = Duration::from_millis(100);
/// No client counts as writing if the log has not grown for this long.
const WRITE_TIMEOUT: Duration = Duration::from_secs(1);
/// A follower's state is dropped if it has asked for nothing for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct CatchUp {
    log: Reader,
    followers: BTreeMap<NodeId, Follower>,
}

#[derive(Debug)]
struct Follower {
    feed: Arc<Mutex<Feed>>,
    bytes_per_second: f64,
    started: Instant,
    /// When the log was last seen to grow.
    grown_at: Instant,
    /// The time of the previous read, and the total size of the log then.
    previous: (Instant, usize),
    /// A recent time, and the last index of the log then.
    sample: (Instant, Index),
    are_commits_stalled: bool,
}

/// The leader's state at the time of a log read, which decides whether that read is limited.
#[derive(Clone, Copy)]
struct LeaderState {
    now: Instant,
    log_bytes: usize,
    last: Index,
    committed: Index,
    /// Whether a quorum or a leadership transfer may wait for the follower.
    needs_follower: bool,
}

impl Follower {
    fn new(LeaderState { now, log_bytes, last, .. }: LeaderState, lag_bytes: u64) -> Self {
        Self {
            feed: Arc::default(),
            bytes_per_second: rate_for(lag_bytes),
            started: now,
            grown_at: now,
            previous: (now, log_bytes),
            sample: (now, last),
            are_commits_stalled: false,
        }
    }

    /// Returns the limit on the next read, or `None` if it is to run at full speed.
    fn next_limit(&mut self, leader: LeaderState) -> Option<Limit> {
        let now = leader.now;
        if now - self.sample.0 >= COMMIT_TIMEOUT {
            self.are_commits_stalled = leader.committed < self.sample.1;
            self.sample = (now, leader.last);
        }
        let (then, log_bytes) = std::mem::replace(&mut self.previous, (now, leader.log_bytes));
        let log_growth = leader.log_bytes.wrapping_sub(log_bytes);
        if log_growth > 0 {
            self.grown_at = now;
        }
        let is_unlimited = leader.needs_follower
            || self.are_commits_stalled
            || now - self.grown_at >= WRITE_TIMEOUT
            || now - self.started >= LIMIT_TIMEOUT;
        let limit = Limit { rate: self.bytes_per_second, elapsed: now - then, log_growth };
        (!is_unlimited).then_some(limit)
    }
}

impl CatchUp {
    pub(super) fn new(log: Reader) -> Self {
        Self { log, followers: BTreeMap::new() }
    }

    /// Returns the job for a read. It blocks on the disk, and until the entries are due.
    pub(super) fn job(
        &mut self,
        read: LogRead,
        raft: &Raft,
        now: Instant,
    ) -> Box<dyn FnOnce() -> Input + Send> {
        let state = LeaderState {
            now,
            log_bytes: raft.total_log_bytes(),
            last: raft.last().index,
            committed: raft.committed(),
            needs_follower: raft.is_transferring() || is_needed(raft, read.follower),
        };
        let follower = self.followers.entry(read.follower);
        let follower =
            follower.or_insert_with(|| Follower::new(state, self.log.bytes_after(read.from)));
        let limit = follower.next_limit(state);
        let (log, feed) = (self.log.clone(), Arc::clone(&follower.feed));
        Box::new(move || {
            let mut feed = feed.lock().unwrap_or_else(PoisonError::into_inner);
            let (entries, pause) = feed.next(read.from, limit, || read_log(&log, read));
            std::thread::park_timeout(pause.saturating_sub(now.elapsed()));
            Input::LogRead(read, entries)
        })
    }

    /// Frees the entries that were read for followers that no longer ask for any.
    pub(super) fn forget_idle(&mut self, now: Instant) {
        self.followers.retain(|_, follower| now - follower.previous.0 < IDLE_TIMEOUT);
    }
}

/// Returns whether the voters that are reachable and up to date lack a quorum without `follower`.
fn is_needed(raft: &Raft, follower: NodeId) -> bool {
    let is_current =
        |id| raft.peer(id).is_some_and(|peer| peer.active && peer.match_index >= raft.committed());
    !raft.is_quorum(|id| id == raft.id() || id != follower && is_current(id))
}

/// Returns the bytes per second by which a lag of this size is to shrink.
fn rate_for(lag_bytes: u64) -> f64 {
    (lag_bytes as f64 / SECONDS_MAX).max(BYTES_PER_SECOND_MIN)
}

fn read_log(log: &Reader, read: LogRead) -> Vec<Entry> {
    log.read(read.from, read.through).unwrap_or_else(|error| {
        let peer = read.follower;
        warn!(%error, %peer, "cannot read old log entries; using a snapshot");
        Vec::new()
    })
}

/// A token bucket, with the entries that have been read from the disk but not handed out yet.
#[derive(Debug, Default)]
struct Feed {
    unsent: VecDeque<Entry>,
    /// The bytes that may be handed out without a pause. It is negative while some are owed.
    allowance: f64,
}

/// The limit on one read, and what has happened since the previous one.
#[derive(Clone, Copy)]
struct Limit {
    /// In bytes per second, in addition to the log's growth.
    rate: f64,
    elapsed: Duration,
    log_growth: usize,
}

impl Feed {
    /// Returns the next entries from an index on, and the pause before they are due. Returns none
    /// only if `read` has failed.
    fn next(
        &mut self,
        from: Index,
        limit: Option<Limit>,
        read: impl FnOnce() -> Vec<Entry>,
    ) -> (Vec<Entry>, Duration) {
        if self.unsent.front().is_none_or(|entry| entry.id.index != from) {
            self.unsent = read().into();
        }
        let Some(Limit { rate, elapsed, log_growth }) = limit else {
            return (std::mem::take(&mut self.unsent).into(), Duration::ZERO);
        };
        let saved = (self.allowance + elapsed.as_secs_f64() * rate).min(SAVED_BYTES_MAX);
        self.allowance = self.allowance.max(saved) + log_growth as f64;
        let pause = (PIECE_BYTES - self.allowance).max(0.0) / rate;
        let (limit, mut bytes, mut entries) = (self.allowance.max(PIECE_BYTES), 0.0, Vec::new());
        while let Some(entry) = self.unsent.pop_front_if(|_| bytes < limit) {
            bytes += entry.payload.size() as f64;
            entries.push(entry);
        }
        self.allowance = (self.allowance - bytes).max(-OWED_BYTES_MAX);
        (entries, Duration::from_secs_f64(pause))
    }
}

#[cfg(test)]
mod tests {
    use raftkv_raft::{Options, Recovered};
    use raftkv_storage::types::{Configuration, EntryId, Payload};

    use super::*;

    const MEBIBYTE: usize = 1 << 20;
    const RATE: f64 = BYTES_PER_SECOND_MIN;
    const AT_ONCE: Option<Limit> =
        Some(Limit { rate: RATE, elapsed: Duration::ZERO, log_growth: 0 });

    /// Reads a mebibyte of an endless log, or one larger entry.
    fn extent(from: Index, entry_bytes: usize) -> Vec<Entry> {
        let payload = Payload::Command(vec![0; entry_bytes].into());
        let entry = |index| Entry { id: EntryId { term: 1, index }, payload: payload.clone() };
        (from..).take((MEBIBYTE / entry_bytes).max(1)).map(entry).collect()
    }

    /// Simulates one second, in which the log grows by `growth` mebibytes, one entry at a time, and
    /// each read takes at least `turn`. Returns the mebibytes handed out, the largest piece and the
    /// longest pause.
    fn second(entry_bytes: usize, growth: usize, turn: Duration) -> (usize, usize, Duration) {
        let (mut feed, mut from, mut total, mut largest) = (Feed::default(), 1, 0, 0);
        let [mut now, mut step, mut longest] = [Duration::ZERO; 3];
        let entries_at = |time: Duration| {
            (time.as_secs_f64() * (growth * MEBIBYTE) as f64) as usize / entry_bytes
        };
        while now < Duration::from_secs(1) {
            let log_growth = (entries_at(now) - entries_at(now - step)) * entry_bytes;
            let limit = Limit { rate: RATE, elapsed: step, log_growth };
            let (entries, pause) = feed.next(from, Some(limit), || extent(from, entry_bytes));
            let end = from + entries.len() as Index;
            assert!(end > from && entries.iter().map(|it| it.id.index).eq(from..end));
            let bytes = entries.len() * entry_bytes;
            (from, total, largest) = (end, total + bytes, largest.max(bytes));
            (step, longest) = (pause.max(turn), longest.max(pause));
            now += step;
        }
        (total / MEBIBYTE, largest, longest)
    }

    #[test]
    fn lag_shrinks_at_the_same_rate_under_any_load() {
        for (growth, turn_us) in [(0, 100), (50, 100), (300, 100), (0, 5_000), (50, 5_000)] {
            let (sent, ..) = second(4096, growth, Duration::from_micros(turn_us));
            assert!((26..=34).contains(&(sent - growth)), "{sent} for {growth}, {turn_us} µs");
        }
    }

    #[test]
    fn lag_shrinks_under_a_load_of_large_entries() {
        for mebibytes in [1, 2, 8] {
            let (sent, ..) = second(mebibytes * MEBIBYTE, 300, Duration::from_micros(100));
            assert!(sent > 300, "{sent} for entries of {mebibytes} MiB");
        }
    }

    #[test]
    fn large_lag_raises_the_rate() {
        assert_eq!([0, 30 << 30].map(rate_for), [RATE, f64::from(1 << 30)]);
    }

    #[test]
    fn pieces_are_small_and_pauses_are_short() {
        let turn = Duration::from_micros(100);
        assert!(second(4096, 0, turn).1 <= 68 << 10);
        assert!(second(32 * MEBIBYTE, 0, turn).2 < Duration::from_millis(70));
    }

    #[test]
    fn urgent_read_gets_all_entries_at_once() {
        let mut feed = Feed { allowance: -OWED_BYTES_MAX, ..Feed::default() };
        let (entries, pause) = feed.next(1, None, || extent(1, 4096));
        assert_eq!((entries.len(), pause), (256, Duration::ZERO));
    }

    #[test]
    fn unsent_entries_serve_only_the_read_that_continues_them() {
        let mut feed = Feed::default();
        let end = 1 + feed.next(1, AT_ONCE, || extent(1, 4096)).0.len() as Index;
        assert_eq!(feed.next(end, AT_ONCE, || unreachable!()).0[0].id.index, end);
        assert_eq!(feed.next(5, AT_ONCE, || extent(5, 4096)).0[0].id.index, 5);
        assert_eq!(feed.next(1, AT_ONCE, Vec::new).0, [], "a failed read must reach Raft");
    }

    /// Reads every 10 ms for a minute, while one entry is written and committed per read, unless
    /// `change` alters that. Returns the times in milliseconds at which the limit ends or resumes.
    fn switches(change: impl Fn(u64, &mut LeaderState)) -> Vec<u64> {
        let start = Instant::now();
        let state_at = |ms: u64| {
            let (now, last) = (start + Duration::from_millis(ms), ms / 10);
            let (log_bytes, needs_follower) = (last as usize * 100, false);
            let mut state = LeaderState { now, log_bytes, last, committed: last, needs_follower };
            change(ms, &mut state);
            state
        };
        let (mut follower, mut was_limited) = (Follower::new(state_at(0), 0), true);
        let has_switched = |ms: &u64| {
            let is_limited = follower.next_limit(state_at(*ms)).is_some();
            std::mem::replace(&mut was_limited, is_limited) != is_limited
        };
        (0..60_000).step_by(10).filter(has_switched).collect()
    }

    #[test]
    fn limit_ends_after_its_timeout() {
        assert_eq!(switches(|_, state| state.committed = state.last.saturating_sub(8)), [40_000]);
    }

    #[test]
    fn limit_is_lifted_while_the_follower_is_needed() {
        let times = switches(|ms, state| state.needs_follower = (1_000..3_000).contains(&ms));
        assert_eq!(times, [1_000, 3_000, 40_000]);
    }

    #[test]
    fn limit_is_lifted_while_commits_stall() {
        let stall = |ms, state: &mut LeaderState| {
            state.committed = if (1_000..3_000).contains(&ms) { 99 } else { state.last };
        };
        assert_eq!(switches(stall), [1_100, 3_000, 40_000]);
    }

    #[test]
    fn limit_is_lifted_while_no_client_writes() {
        let idle = |ms, state: &mut LeaderState| {
            state.log_bytes = if (1_000..3_000).contains(&ms) { 10_000 } else { state.log_bytes };
        };
        assert_eq!(switches(idle), [2_000, 3_000, 40_000]);
    }

    #[test]
    fn follower_is_needed_unless_the_others_are_a_quorum() {
        let [own, other] = ["n1", "n2"].map(|id| id.parse::<NodeId>().unwrap());
        let server = |voters| Raft::new(own, Options::default(), voters, Recovered::default(), 1);
        assert!(!is_needed(&server(Configuration::bootstrap([own])), other));
        assert!(is_needed(&server(Configuration::bootstrap([own, other])), other));
    }
}
