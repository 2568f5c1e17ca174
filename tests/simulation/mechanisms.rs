//! Selects the optional mechanisms of a run, and counts how often each is exercised.

use std::collections::BTreeMap;

use raftkv_test_support::random::Random;

use crate::focus::Focus;
use crate::plan::{Fault, MS, Plan, SECOND};
use crate::world::World;

/// These seeds use none of the mechanisms. Planted bugs depend on the exact runs of most of them.
pub(crate) const PLAIN_SEEDS: &[u64] = &[
    1, 2, 3, 4, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 19, 20, 22, 23, 24, 25, 27, 31, 33, 34, 36,
    37, 39, 43, 45, 46, 47, 48, 49, 50, 51, 60, 61, 66, 70, 75, 76, 80, 81, 85, 88, 90, 97, 106,
    110, 112, 116, 118, 128, 130, 135, 138, 141, 152, 162, 177, 178, 194, 217, 226, 259, 349, 356,
    406, 408, 414, 490, 958, 1003, 1030, 1227, 1257, 1759, 3628,
];

const STALL: u64 = 7 * SECOND;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Mechanisms {
    /// Whether healthy nodes sleep through idle ticks (`process/idle.rs`).
    pub(crate) idle_mode: bool,
    /// How long a request waits for others that it can be merged with (`process/merging.rs`).
    pub(crate) merge_window: Option<u64>,
    /// Whether the node's group commit decides that time.
    pub(crate) group_commit: bool,
    /// The unsynced bytes above which a leader postpones writes (`process/admission.rs`).
    pub(crate) backlog_bytes: Option<usize>,
    /// Whether all disks stall at once, for longer than a leader postpones writes.
    pub(crate) stalls_disks: bool,
    /// Whether some messages arrive several terms late (`held_messages.rs`).
    pub(crate) holds_messages: bool,
    /// Whether some forwarding frames arrive several terms late (`held_frames.rs`).
    pub(crate) holds_frames: bool,
    /// Whether nodes measure their speed, so that a slow leader hands over (`process/probe.rs`).
    pub(crate) measures_speed: bool,
    /// Whether routers drop the writes of clients that give up (`process/departures.rs`).
    pub(crate) clients_leave: bool,
    /// Whether a process finds its pauses by its ticker (`process/idle.rs`), and is not told.
    pub(crate) detects_pauses: bool,
    /// Whether proxies run short of memory, and their clients read slowly (`proxy/mod.rs`).
    pub(crate) proxies_push_back: bool,
}

macro_rules! cases {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// A situation that every large set of runs must reach.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum Case { $($(#[$doc])* $name,)* }

        impl Case {
            pub(crate) const ALL: &[Self] = &[$(Self::$name,)*];
        }
    };
}

cases! {
    SteadyTick,
    /// Several ticks were delivered at once.
    Sleep,
    QuietHeartbeat,
    DisklessSnapshot,
    MergedRead,
    MergedWrite,
    /// The effects of several requests formed one log entry.
    SharedEntry,
    PostponedWrite,
    RejectedWrite,
    HeldMessage,
    /// A held message was released when the leader of its term was elected again.
    HeldUntilReelection,
    /// A stalled link delivered its requests to a node that had been elected again.
    HeldRequests,
    HeldResponses,
    /// A router had no free deduplication slot.
    SlotsOverflow,
    /// A leader had no capacity for a follower's job.
    JobsOverflow,
    /// A router no longer knew whether a request's predecessor had failed.
    FailuresOverflow,
    /// In one term, a leader logged requests of more slots than it remembers.
    LoggedSlotsOverflow,
    /// A write ended as unknown, because the deduplication table had dropped sessions.
    SessionsOverflow,
    /// A resharding closed the group, and the same leader opened it again.
    Pause,
    /// The leader of a later term reopened a group that a resharding had closed.
    InheritedPause,
    /// The group began as the target of a resharding.
    VersionOffset,
    /// The run began with the data of an old cluster.
    OldCluster,
    /// A slow leader handed over, and leadership stayed in the other episodes of `slow_nodes.rs`.
    SlowLeader,
    /// A server loaded its data again, because an entry had panicked.
    Reload,
    /// A client was told that its command had panicked and was not executed.
    SkippedCommand,
    /// A follower that could not apply an entry went on from the leader's snapshot.
    SnapshotAfterPanic,
    /// A client gave up on a request that a paused process had not read yet.
    LeftInPause,
    /// All clients of a routed write had left, or only some clients of a merged one.
    WithdrawnWrite,
    ShortenedBatch,
    /// A proxy settled a request that had run, or fenced one that had not.
    RecordedProxyReplies,
    FencedProxyRequest,
    /// A node read a write from a link that the proxy had closed.
    LateProxyRequest,
    /// A proxy disconnected a client, because the deduplication table had dropped sessions.
    ProxySessionsOverflow,
    /// A proxy did not read a client's input, for lack of memory.
    ProxyBackpressure,
}

pub(crate) type Cases = BTreeMap<Case, u64>;

impl Plan {
    pub(crate) fn with_mechanisms(mut self) -> Self {
        if PLAIN_SEEDS.contains(&self.seed) {
            return self;
        }
        let mut random = Random::for_part(self.seed, "mechanisms");
        let (window, backlog) =
            (self.latency.end.min(10 * MS) * random.pick(&[1, 2]), random.pick(&[0, 300, 3_000]));
        // With small tables, `Overloaded` must mean that a table is full.
        let may_throttle = self.focus != Some(Focus::SmallTables);
        self.mechanisms = Mechanisms {
            idle_mode: !random.one_in(3),
            merge_window: (!random.one_in(3)).then_some(window),
            backlog_bytes: (random.coin() && may_throttle).then_some(backlog),
            stalls_disks: random.one_in(4) && self.chaos >= 2 * STALL && self.focus.is_none(),
            holds_messages: random.one_in(3) && self.focus.is_none(),
            holds_frames: self.focus == Some(Focus::SmallTables) && self.seed % 100 == 74,
            measures_speed: random.coin(),
            // Planted bugs depend on the exact runs of the lower seeds.
            clients_leave: self.seed > 180
                && self.applications.is_some_and(|drawn| drawn.forwards)
                && !Random::for_part(self.seed, "departures").one_in(4),
            ..Mechanisms::default()
        };
        // Planted bugs depend on the exact runs of the other seeds below 10,000.
        if self.seed % 8 == 3 || self.seed > 10_000 && Random::for_part(self.seed, "path").coin() {
            let it = &mut self.mechanisms;
            (it.group_commit, it.detects_pauses) = (it.merge_window.is_some(), it.idle_mode);
            it.proxies_push_back = true;
        }
        if self.focus == Some(Focus::SlowNodes) {
            let Mechanisms { idle_mode, .. } = self.mechanisms;
            self.mechanisms =
                Mechanisms { idle_mode, measures_speed: true, ..Mechanisms::default() };
        }
        self.mechanisms.stalls_disks |= self.focus == Some(Focus::OverdueReads);
        // Planted bugs depend on the exact runs of the lower seeds.
        self.mechanisms.holds_frames |= self.mechanisms.holds_messages && self.seed > 160;
        // Focused runs and membership runs choose their own load.
        let is_basic = self.focus.is_none() && !self.changes_members;
        let wants_merges = is_basic && (random.coin() || self.mechanisms.clients_leave);
        if self.mechanisms.merge_window.is_some() && wants_merges {
            // Use more clients, but keep the total request rate the same.
            self.think.end = (self.think.end * 8 / self.clients as u64).min(2 * SECOND);
            self.clients = 8;
        }
        if self.mechanisms.holds_messages {
            self.faults.push(Fault::HandOver);
            self.faults.sort();
            self.faults.dedup();
        }
        self
    }

    /// Returns how long a sync that begins at `now` waits for the stall of all disks to end.
    pub(crate) fn stall_left(&self, now: u64) -> u64 {
        let stall = self.chaos / 2..self.chaos / 2 + STALL;
        if self.mechanisms.stalls_disks && stall.contains(&now) { stall.end - now } else { 0 }
    }

    /// Returns when a client that is ready at `time` sends its request, while faults last. Clients
    /// send together so that their commands merge, and pause together so that nodes become idle.
    pub(crate) fn send_time(&self, mut time: u64) -> u64 {
        if self.mechanisms.merge_window.is_some() {
            time = time.next_multiple_of(self.think.end / 2);
        }
        let (period, pause) = (400 * self.tick, 100 * self.tick);
        if self.mechanisms.idle_mode && time % period >= period - pause {
            time = time.next_multiple_of(period).min(self.chaos.max(time));
        }
        time
    }
}

impl World {
    pub(crate) fn count(&mut self, case: Case) {
        *self.cases.entry(case).or_default() += 1;
    }
}
