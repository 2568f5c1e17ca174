//! Run plan derived from a seed: cluster size, workload and enabled faults.
//!
//! This is swarm testing: each run enables a random subset of faults. Enabling all of them would
//! hide bugs that need one fault to persist.

use std::ops::Range;

use raftkv_raft::Options;
use raftkv_test_support::random::Random;

use crate::applications::Applications;
use crate::focus::Focus;
use crate::leases::Leases;
use crate::mechanisms::Mechanisms;
use crate::panics::Panics;
use crate::stored_log::StoredLog;
use crate::workers::Work;

/// Times are in microseconds.
pub(crate) const MS: u64 = 1_000;
pub(crate) const SECOND: u64 = 1_000 * MS;

/// Defines `Fault`, with the list of all its variants and their names.
macro_rules! faults {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) enum Fault { $($(#[$doc])* $name,)* }

        impl Fault {
            pub(crate) const ALL: &[Self] = &[$(Self::$name,)*];

            pub(crate) fn name(self) -> &'static str {
                match self { $(Self::$name => stringify!($name),)* }
            }
        }
    };
}

faults! {
    // The network.
    /// Every link loses a share of its messages.
    Drop,
    /// All messages are delayed.
    Delay,
    /// Messages overtake each other.
    Reorder,
    /// Messages arrive twice.
    Duplicate,
    /// Messages from long ago arrive again.
    ReplayOld,
    /// The cluster is split into two sides that cannot reach each other.
    Partition,
    /// The cluster is split into two sides, and messages are lost in one direction.
    OneWayPartition,
    /// Each node reaches only the nodes with adjacent indexes.
    ChainPartition,
    /// All messages to and from the leader are lost.
    IsolateLeader,
    /// All messages to the leader are lost; its own still arrive.
    DeafLeader,
    /// All messages from the leader are lost; it still receives.
    MuteLeader,
    /// Messages to the leader are delayed more and more, and then its own messages are lost. It
    /// still receives old responses from followers that have since elected another leader.
    LaggingLeader,
    /// All messages to and from one node are lost.
    IsolateNode,
    /// One link holds its messages, and delivers them all when the fault ends.
    Clog,
    /// The stream from one node to another breaks: its messages are lost, and both ends are
    /// notified.
    BreakStream,
    /// One link loses most messages.
    FlakyLink,
    /// One link is slow.
    SlowLink,
    /// Most snapshot transfers fail.
    LoseSnapshots,
    /// Snapshot transfers are delayed.
    SlowSnapshots,
    /// Clients do not reach one node.
    CutClients,
    /// Requests and replies are delayed so much that clients time out.
    DelayClients,
    // Processes.
    /// A process is killed; its unsynced writes survive.
    Kill,
    /// One node loses power, and with it all unsynced writes.
    PowerLoss,
    /// One node loses power, and a random subset of its unsynced sectors survives.
    TornPowerLoss,
    /// The leader's power fails.
    LeaderPowerLoss,
    /// All nodes lose power at once.
    PowerLossOfAll,
    /// All processes are killed.
    KillAll,
    /// The power fails in the middle of a write of the log.
    PowerLossInWrite,
    /// The power fails while a snapshot is written.
    PowerLossInSnapshot,
    /// The power fails while the node recovers.
    PowerLossInRecovery,
    /// A node crashes and restarts several times in a row.
    RestartLoop,
    /// The leader transfers leadership.
    HandOver,
    /// A process is paused for a quarter of the maximum election timeout.
    ShortPause,
    /// A process is paused for three times the maximum election timeout.
    LongPause,
    /// The leader is paused for three times the maximum election timeout.
    PauseLeader,
    /// A process needs extra time for every event.
    SlowNode,
    // Clocks.
    /// A clock is wrong from the start.
    ClockSkew,
    /// A clock is set forward.
    ClockForward,
    /// A clock is set back.
    ClockBack,
    /// A clock runs fast.
    FastClock,
    /// A clock runs slow.
    SlowClock,
    /// The leader's clock runs at 5% of the true rate, or at 95% in runs with leases.
    LeaderClockStops,
    // Disks.
    /// Syncs take long.
    SlowSyncs,
    /// Each sync takes as long as the whole fault.
    HungSync,
    /// A sync fails.
    SyncError,
    /// A write fails.
    WriteError,
    /// A disk is full.
    FullDisk,
    /// There are no file descriptors left.
    NoDescriptors,
    /// A bit of a file at rest flips.
    FlipBit,
    /// A sector of a file at rest reads as zeros.
    ZeroSector,
    /// A sector of a file at rest is overwritten with garbage.
    GarbageSector,
    /// A disk is lost permanently, and its node never restarts.
    LoseDisk,
    /// A node takes snapshots at every opportunity.
    ManySnapshots,
    /// A node restarts on an empty directory, without `--repair`.
    WipeDisk,
    /// A node restarts on an old copy of its directory, and its first message exposes that.
    RollBackDisk,
    /// Some nodes first start after the others may have founded the cluster.
    LateStart,
    /// Nodes crash at random steps of the first election, or of their first catch-up.
    CrashInBootstrap,
    // Operators.
    /// Nodes have priorities. Counted for each transfer to a preferred node.
    Priorities,
    /// The servers start on the previous release and are upgraded. Counted for each upgrade entry.
    RollingUpgrade,
    /// Log time is reset to the wall clocks.
    ResetClock,
    /// The memory limit is small at times. Counted for each refused write.
    FullMemory,
    // Membership. Requests are counted when they succeed.
    /// A new node joins, and is promoted when it has caught up.
    Join,
    /// A new node joins as a permanent learner.
    JoinAsLearner,
    /// A join request is repeated, possibly for a removed node.
    JoinAgain,
    /// A learner is promoted on request.
    Promote,
    /// A random node is removed.
    RemoveNode,
    /// The leader is removed.
    RemoveLeader,
    /// A node that is down is removed.
    RemoveDeadNode,
    /// Removals continue below three voters. Counted when one is left.
    ShrinkToOne,
    /// Leadership is transferred on request.
    TransferLeader,
    /// A node restarts at new addresses.
    MoveNode,
    /// The leader is cut off, and then asked for changes.
    AskIsolatedLeader,
    /// A fault strikes when a configuration is appended or committed.
    InterruptChange,
    /// A wiped voter reaches only a deposed leader and founders in its term.
    WipeBesideStaleLeader,
}

impl Fault {
    pub(crate) fn is_membership(self) -> bool {
        self >= Self::Join
    }
}

/// The mix of operations that the clients of the history send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Workload {
    /// Writes and reads of few keys.
    Registers,
    /// Mostly increments.
    Counters,
    /// Mostly reads.
    Reads,
    /// Conditional writes.
    CompareAndSet,
    /// Keys that expire.
    Expiry,
    /// Mostly reads, of keys whose TTL lasts for only a few requests.
    ShortTtls,
    /// All kinds of operations, in larger batches.
    Mixed,
}

/// The parameters of a run, all derived from its seed before it begins.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) seed: u64,
    /// The number of founders.
    pub(crate) nodes: usize,
    pub(crate) changes_members: bool,
    /// Whether removed ids join again, and founding needs all founders.
    pub(crate) reuses_ids: bool,
    pub(crate) focus: Option<Focus>,
    pub(crate) mechanisms: Mechanisms,
    pub(crate) panics: Option<Panics>,
    /// The time between two ticks of a server.
    pub(crate) tick: u64,
    pub(crate) options: Options,
    /// Which servers serve lease reads.
    pub(crate) leases: Leases,
    pub(crate) applications: Option<Applications>,
    pub(crate) clients: usize,
    /// Additional clients, whose requests are not part of the linearizability history.
    pub(crate) workers: Vec<Work>,
    pub(crate) keys: u64,
    pub(crate) workload: Workload,
    /// The time between a client's requests.
    pub(crate) think: Range<u64>,
    /// How long a client waits for an answer.
    pub(crate) timeout: u64,
    /// The length of the fault phase, after which all faults are healed.
    pub(crate) chaos: u64,
    pub(crate) faults: Vec<Fault>,
    /// Clock faults only set the wall clocks of a fixed minority, and change no clock's rate.
    pub(crate) keeps_clock_majority: bool,
    /// The time between two faults.
    pub(crate) fault_gap: Range<u64>,
    /// The duration of a fault, for the kinds that have one.
    pub(crate) fault_length: Range<u64>,
    pub(crate) latency: Range<u64>,
    pub(crate) sync: Range<u64>,
    pub(crate) segment_bytes: usize,
    /// The bytes of log after which a snapshot is due.
    pub(crate) snapshot_bytes: usize,
    pub(crate) stored_log: Option<StoredLog>,
    /// The maximum length of a written value.
    pub(crate) value_bytes: u64,
    /// The group commit window: how long a server collects events before it runs a turn.
    pub(crate) gather: u64,
    /// The cost limit for entries that a server applies on its event loop
    /// ([`Limits::entries_on_loop`]). Costlier entries are offloaded to a worker thread.
    ///
    /// [`Limits::entries_on_loop`]: raftkv_replica::limits::Limits::entries_on_loop
    pub(crate) entries_on_loop: usize,
    /// How long an offloaded entry or a script job takes.
    pub(crate) work: Range<u64>,
    /// The idle time after which a sync marker is appended to the WAL. A marker takes a page or
    /// two, and the simulated segments have only a few pages.
    pub(crate) quiet: u64,
}

impl Plan {
    /// Returns the maximum election timeout.
    pub(crate) fn election(&self) -> u64 {
        u64::from(self.options.election_ticks.end) * self.tick
    }

    pub(crate) fn has_wrong_clocks(&self) -> bool {
        self.faults.iter().any(|fault| (Fault::ClockSkew..=Fault::LeaderClockStops).contains(fault))
    }

    /// Returns how many servers, from the first on, may have a wrong clock.
    pub(crate) fn wrong_clocks_max(&self) -> usize {
        if self.keeps_clock_majority { (self.nodes - 1) / 2 } else { self.nodes }
    }

    /// Returns the general faults and the membership actions, which have separate schedules.
    pub(crate) fn split_faults(&self) -> (&[Fault], &[Fault]) {
        self.faults.split_at(self.faults.partition_point(|fault| !fault.is_membership()))
    }

    pub(crate) fn draw(seed: u64) -> Self {
        let plan = Self::draw_basic(seed);
        let plan = if plan.applications.is_some() { plan.with_failovers() } else { plan };
        plan.with_membership().with_focus().with_mechanisms().with_panics()
    }

    fn draw_basic(seed: u64) -> Self {
        let mut random = Random::for_part(seed, "plan");
        let nodes = random.pick(&[1, 2, 3, 3, 3, 3, 3, 4, 5, 5]);
        // The tick in milliseconds and the minimum election timeout in ticks: the server's default
        // timeouts, shorter ones, and longer ones.
        let (tick, least) =
            random.pick(&[(10, 10), (10, 20), (10, 40), (40, 10), (40, 10), (100, 10)]);
        let options = Self::draw_options(seed, tick, least, &mut random);
        let faults = Self::draw_faults(seed, &mut random);
        let gap = random.pick(&[100 * MS, 500 * MS, 2 * SECOND]);
        let length = random.pick(&[200 * MS, SECOND, 4 * SECOND]);
        let latency = random.pick(&[100, 500, 5 * MS, 30 * MS]);
        let sync = random.pick(&[50, 500, 5 * MS, 20 * MS]);
        // A run has a few thousand requests, either in a burst of seconds or spread over minutes of
        // faults.
        let (think, chaos) = random.pick(&[
            (4 * MS, 5),
            (40 * MS, 20),
            (400 * MS, 60),
            (400 * MS, 120),
            (2 * SECOND, 240),
        ]);
        let mut away = Random::for_part(seed, "away");
        let work = away.pick(&[100, MS, 10 * MS]);
        Self {
            seed,
            nodes,
            changes_members: false,
            reuses_ids: false,
            focus: None,
            mechanisms: Mechanisms::default(),
            panics: None,
            tick: tick * MS,
            options,
            leases: Leases::draw(seed),
            applications: Applications::draw(seed),
            clients: random.pick(&[1, 2, 4, 6]),
            workers: Work::draw(seed),
            keys: random.pick(&[1, 3, 8]),
            workload: random.pick(&[
                Workload::Registers,
                Workload::Counters,
                Workload::Reads,
                Workload::CompareAndSet,
                Workload::Expiry,
                Workload::Mixed,
            ]),
            think: 100..think,
            chaos: chaos * SECOND,
            faults,
            keeps_clock_majority: nodes >= 3 && Random::for_part(seed, "clocks").one_in(2),
            fault_gap: gap / 2..gap * 2,
            fault_length: length / 4..length * 2,
            latency: latency / 2..latency * 2,
            sync: sync / 2..sync * 2,
            segment_bytes: random.pick(&[16, 16, 32, 64]) << 10,
            snapshot_bytes: random.pick(&[500, 3_000, 20_000, 1 << 20]),
            stored_log: StoredLog::draw(seed),
            value_bytes: random.pick(&[8, 8, 100, 1_000]),
            gather: random.pick(&[0, 0, 100, 2 * MS]),
            entries_on_loop: away.pick(&[0, 2, 4, 16 << 10, 16 << 10, 16 << 10]),
            work: work / 2..work * 2,
            timeout: random.pick(&[300 * MS, SECOND, 8 * SECOND]),
            quiet: random.pick(&[20 * MS, 200 * MS, 2 * SECOND]),
        }
    }

    fn draw_options(seed: u64, tick_ms: u64, least: u32, random: &mut Random) -> Options {
        Options {
            tick_us: tick_ms * MS,
            lease_reads: false,
            asks_quorum_first: Random::for_part(seed, "front").one_in(2),
            election_ticks: least..least * 2,
            heartbeat_ticks: (least / 8).max(1),
            append_bytes_max: random.pick(&[64, 500, 1 << 20]),
            inflight_messages_max: random.pick(&[1, 3, 256]),
            inflight_bytes_max: random.pick(&[200, 4_000, 8 << 20]),
            trailing_bytes: random.pick(&[0, 300, 3_000, 1 << 20]),
            catch_up_bytes: Random::for_part(seed, "catch up").pick(&[0, 3_000, 1 << 20]),
            memory_bytes: Random::for_part(seed, "memory").pick(&[0, 300, 3_000, 1 << 20]),
        }
    }

    fn draw_faults(seed: u64, random: &mut Random) -> Vec<Fault> {
        // The share of fault kinds that are enabled, per mille: none, few or many.
        let share = random.pick(&[0, 60, 120, 120, 250, 500]);
        // Kinds after `ManySnapshots` have random generators of their own, so that adding a kind
        // changes no seed's plan.
        let is_drawn = |fault: &Fault| match *fault <= Fault::ManySnapshots {
            true => random.per_mille(share),
            false => Random::for_part(seed, fault.name()).per_mille(share),
        };
        Fault::ALL.iter().copied().filter(|fault| !fault.is_membership()).filter(is_drawn).collect()
    }

    /// Adds faults that interrupt requests while their node survives, so that retries are common.
    fn with_failovers(mut self) -> Self {
        let mut random = Random::for_part(self.seed, "failovers");
        let added = [Fault::Drop, Fault::IsolateLeader, Fault::BreakStream, Fault::HandOver];
        self.faults.extend(added.into_iter().filter(|_| random.one_in(2)));
        self.faults.sort();
        self.faults.dedup();
        if random.one_in(2) {
            // The queue check tolerates a lost element when a client times out, so these clients
            // wait beyond the router's deadline.
            self.timeout = 15 * SECOND;
        }
        if self.applications.is_some_and(|drawn| drawn.forwards && drawn.scripts_per_mille > 0) {
            // The replies of forwarded scripts are logged, and must fit into a segment.
            self.segment_bytes = 256 << 10;
            self.workers.retain(|work| *work != Work::Types);
        }
        Self { nodes: self.nodes.max(3), ..self }
    }
}
