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
use crate::stored_log::StoredLog;
use crate::workers::Work;

/// Times are in microseconds.
pub(crate) const MS: u64 = 1_000;
pub(crate) const SECOND: u64 = 1_000 * MS;

/// The kinds of trouble.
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
    /// Some of all messages are lost.
    Drop,
    /// All messages take long.
    Delay,
    /// Messages overtake each other.
    Reorder,
    /// Messages arrive twice.
    Duplicate,
    /// Messages from long ago arrive again.
    ReplayOld,
    /// Two halves do not hear each other.
    Partition,
    /// One half does not hear the other, which hears it.
    OneWayPartition,
    /// Each node hears only its neighbours.
    ChainPartition,
    /// Nobody hears the leader, and it hears nobody.
    IsolateLeader,
    /// The leader hears nobody, and is heard.
    DeafLeader,
    /// The leader hears everybody, and is not heard.
    MuteLeader,
    /// What the leader hears comes later and later, until it is not heard any more: it hears from
    /// followers that follow another.
    LaggingLeader,
    /// One node is alone.
    IsolateNode,
    /// One link holds back what it is given, and lets it all out later.
    Clog,
    /// The streams between two nodes break: what was on them is lost, and their ends told.
    BreakStream,
    /// One link loses most messages.
    FlakyLink,
    /// One link is slow.
    SlowLink,
    /// Snapshots break off on their way.
    LoseSnapshots,
    /// Snapshots take long on their way.
    SlowSnapshots,
    /// Clients do not reach one node.
    CutClients,
    /// Requests take so long that clients give up.
    DelayClients,
    // Processes.
    /// A process is killed; what it wrote is still there.
    Kill,
    /// The power fails: what was not synced is lost.
    PowerLoss,
    /// The power fails, and of what was not synced some sectors are there and some are not.
    TornPowerLoss,
    /// The leader's power fails.
    LeaderPowerLoss,
    /// The power of all fails at once.
    PowerLossOfAll,
    /// All processes are killed.
    KillAll,
    /// The power fails in the middle of a write of the log.
    PowerLossInWrite,
    /// The power fails while a snapshot is written.
    PowerLossInSnapshot,
    /// The power fails while the node recovers.
    PowerLossInRecovery,
    /// A node starts and dies, again and again.
    RestartLoop,
    /// The leader hands over.
    HandOver,
    /// A process stands still for a moment.
    ShortPause,
    /// A process stands still for longer than an election takes.
    LongPause,
    /// The leader stands still for longer than an election takes.
    PauseLeader,
    /// A process is slow: every event takes it long.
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
    /// The leader's clock almost stands still.
    LeaderClockStops,
    // Disks.
    /// Syncs take long.
    SlowSyncs,
    /// A sync does not return for long.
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
    /// A sector of a file at rest holds something else.
    GarbageSector,
    /// A disk is lost for good, with its node.
    LoseDisk,
    /// Snapshots are taken again and again.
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
    /// The cluster starts at feature level 1 and is upgraded. Counted for each upgrade entry.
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

/// What clients ask for.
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
    /// Mostly reads, of keys that expire within a few of them.
    ShortTtls,
    /// Everything, in batches.
    Mixed,
}

/// All that a seed decides before the run begins.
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
    /// The time between two ticks of a server.
    pub(crate) tick: u64,
    pub(crate) options: Options,
    /// Which servers read on leases.
    pub(crate) leases: Leases,
    pub(crate) applications: Option<Applications>,
    pub(crate) clients: usize,
    /// Who works beside them, without writing into the history.
    pub(crate) workers: Vec<Work>,
    pub(crate) keys: u64,
    pub(crate) workload: Workload,
    /// The time between a client's requests.
    pub(crate) think: Range<u64>,
    /// How long a client waits for an answer.
    pub(crate) timeout: u64,
    /// How long trouble lasts before everything is mended.
    pub(crate) chaos: u64,
    pub(crate) faults: Vec<Fault>,
    /// Clock faults only set the wall clocks of a fixed minority, and change no clock's rate.
    pub(crate) keeps_clock_majority: bool,
    /// The time between two faults.
    pub(crate) fault_gap: Range<u64>,
    /// How long one lasts, where it lasts.
    pub(crate) fault_length: Range<u64>,
    pub(crate) latency: Range<u64>,
    pub(crate) sync: Range<u64>,
    pub(crate) segment_bytes: usize,
    /// The bytes of log after which a snapshot is due.
    pub(crate) snapshot_bytes: usize,
    pub(crate) stored_log: Option<StoredLog>,
    /// The most bytes of a value.
    pub(crate) value_bytes: u64,
    /// How long a server gathers events before it takes a turn.
    pub(crate) gather: u64,
    /// How large entries are that a server applies on its loop ([`Limits::entries_on_loop`]).
    ///
    /// [`Limits::entries_on_loop`]: raftkv::limits::Limits::entries_on_loop
    pub(crate) entries_on_loop: usize,
    /// How long the others take.
    pub(crate) work: Range<u64>,
    /// The log's end is marked when nothing came for so long. A mark takes a page or two, of which
    /// the segments here have only a few.
    pub(crate) quiet: u64,
}

impl Plan {
    /// Returns the longest time without a leader after which a server stands for election.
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
        plan.with_membership().with_focus().with_mechanisms()
    }

    fn draw_basic(seed: u64) -> Self {
        let mut random = Random::for_part(seed, "plan");
        let nodes = random.pick(&[1, 2, 3, 3, 3, 3, 3, 4, 5, 5]);
        // The store's own timeouts, shorter ones, and longer ones.
        let (tick, least) =
            random.pick(&[(10, 10), (10, 20), (10, 40), (40, 10), (40, 10), (100, 10)]);
        let options = Self::draw_options(seed, tick, least, &mut random);
        let faults = Self::draw_faults(seed, &mut random);
        let gap = random.pick(&[100 * MS, 500 * MS, 2 * SECOND]);
        let length = random.pick(&[200 * MS, SECOND, 4 * SECOND]);
        let latency = random.pick(&[100, 500, 5 * MS, 30 * MS]);
        let sync = random.pick(&[50, 500, 5 * MS, 20 * MS]);
        // Some thousand requests: in a burst of seconds, or over minutes full of trouble.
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
        // Few kinds, many, or none at all.
        let share = random.pick(&[0, 60, 120, 120, 250, 500]);
        // Later kinds have generators of their own, so that a new one changes no seed's plan.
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
            // A client that gives up excuses a lost element, so these wait for the router.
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
