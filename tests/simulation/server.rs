//! Simulated machine: its disk, its clock, and the starts and crashes of its process.

use raftkv_raft::{Envelope, Options, Replayed, Role};
use raftkv_replica::persist::{self, Opened, Writer};
use raftkv_replica::{DiskState, Input, Replica, Settings};
use raftkv_storage::data_dir::DataDir;
use raftkv_storage::types::{Index, NodeId};
use raftkv_storage::wal::{Wal, WalOptions};
use raftkv_test_support::disk::{SimDisk, Survival};

use crate::disk_loss::Backup;
use crate::membership::Node;
use crate::plan::{Fault, MS, Plan, SECOND};
use crate::process::{Probe, Process};
use crate::workers::cache;
use crate::world::{Event, ServerEvent, World};

/// The time of day at which every run begins, in milliseconds.
pub(crate) const EPOCH_MS: u64 = 1_700_000_000_000;
/// The machines' uptime at the start of a run.
const UPTIME_US: u64 = 1_000_000_000;

/// A machine, and the process on it if it runs.
pub(crate) struct Server {
    pub(crate) disk: SimDisk,
    pub(crate) process: Option<Process>,
    pub(crate) settings: Settings,
    /// Whether a rolling upgrade has yet to restart it. The previous release may support the latest
    /// feature level, so the settings do not show this.
    pub(crate) runs_previous_release: bool,
    pub(crate) node: Node,
    pub(crate) probe: Probe,
    /// When its last process ended.
    stopped_at: u64,
    /// When the last lease grant that it has sent ends.
    pub(crate) granted_until: u64,
    /// Identifies the current process. It is incremented at each start and each crash, so that
    /// events for an earlier process can be dropped.
    pub(crate) life: u32,
    pub(crate) is_starting: bool,
    pub(crate) clock: WallClock,
    /// The time until which the process is paused.
    pub(crate) paused_until: u64,
    /// The end of a pause in the middle of a turn. The process has already read the clock value of
    /// that time, so it must not be resumed earlier.
    pub(crate) stands_still_until: u64,
    /// Whether, after a pause, it answers its clients before it reads its peers' messages.
    pub(crate) reads_peers_late: bool,
    /// The time that the process needs for each event.
    pub(crate) event_cost: u64,
    /// The time until which the process is busy with its last event.
    pub(crate) busy_until: u64,
    /// The extra time that each sync takes.
    pub(crate) sync_delay: u64,
    /// The disk completes no write, and is full or hung.
    pub(crate) stall: Option<DiskState>,
    /// Whether it takes a snapshot as soon as it has any new entries.
    pub(crate) eager_snapshots: bool,
    /// The number of active faults that can make disk calls fail.
    pub(crate) may_fail: u32,
    /// Whether the disk has corrupt sectors or has lost its data.
    pub(crate) is_rotten: bool,
    /// Whether the server is gone for good: it rightly refused to start on a disk that cannot be
    /// repaired, its disk is lost, or it was decommissioned.
    pub(crate) has_refused: bool,
    /// The process refused to start, and is to be started with `--repair`.
    needs_repair: bool,
    /// Whether the server was repaired or got a new disk, and may not vote yet.
    is_repaired: bool,
    /// Whether it has stored entries and gained the right to vote since its disk was last replaced.
    pub(crate) has_joined: bool,
    pub(crate) backup: Option<Backup>,
    /// Delivered at each start until the server has recovered from a rollback.
    pub(crate) first_message: Option<Envelope>,
    /// The fault to count when the scheduled power loss interrupts a disk call.
    fails_by: Option<Fault>,
    /// If set, the power fails after this many disk calls of the next recovery.
    pub(crate) fail_recovery_at: Option<u64>,
    /// The last index that the previous process knew to be durable.
    persisted: Index,
}

/// A clock that may be wrong.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WallClock {
    /// The time that it showed at `since`.
    base_us: i64,
    since: u64,
    /// The sum of all steps of the wall clock, which the monotonic clock excludes. Its initial
    /// value gives each machine a different uptime.
    set_us: i64,
    /// Its rate, in thousandths of the true rate.
    pub(crate) rate: u64,
}

impl WallClock {
    fn now_us(&self, now: u64) -> i64 {
        let elapsed = now.saturating_sub(self.since) * self.rate / 1000;
        self.base_us + i64::try_from(elapsed).expect("a short run")
    }

    /// Returns the monotonic time, which has this clock's rate but ignores its steps.
    pub(crate) fn monotonic_us(&self, now: u64) -> u64 {
        UPTIME_US.saturating_add_signed(self.now_us(now) - self.set_us)
    }

    pub(crate) fn now_ms(&self, now: u64) -> u64 {
        let offset = self.now_us(now) / 1000;
        EPOCH_MS.saturating_add_signed(offset)
    }

    /// Steps the clock by `by_us`, and sets its rate.
    pub(crate) fn set(&mut self, now: u64, by_us: i64, rate: u64) {
        let set_us = self.set_us + by_us;
        *self = Self { base_us: self.now_us(now) + by_us, since: now, set_us, rate };
    }
}

impl Server {
    pub(crate) fn new(plan: &Plan, at: usize) -> Self {
        Self {
            disk: SimDisk::new(plan.seed.wrapping_mul(31).wrapping_add(at as u64)),
            process: None,
            settings: crate::operator::settings(plan, at),
            runs_previous_release: plan.faults.contains(&Fault::RollingUpgrade),
            node: Node::new(plan, at),
            probe: Probe::default(),
            stopped_at: 0,
            granted_until: 0,
            life: 0,
            is_starting: true,
            clock: WallClock { base_us: 0, since: 0, set_us: -(at as i64) * 7_777_777, rate: 1000 },
            paused_until: 0,
            stands_still_until: 0,
            reads_peers_late: false,
            event_cost: 0,
            busy_until: 0,
            sync_delay: 0,
            stall: None,
            eager_snapshots: false,
            may_fail: 0,
            fails_by: None,
            is_rotten: false,
            has_refused: false,
            needs_repair: false,
            is_repaired: false,
            has_joined: false,
            backup: None,
            first_message: None,
            fail_recovery_at: None,
            persisted: 0,
        }
    }

    pub(crate) fn name(at: usize) -> NodeId {
        format!("n{}", at + 1).parse().expect("a valid node id")
    }

    pub(crate) fn replica(&self) -> Option<&Replica> {
        self.process.as_ref().map(|process| &process.replica)
    }

    pub(crate) fn has_run_since(&self, time: u64) -> bool {
        self.process.is_some() || self.stopped_at >= time
    }

    /// Recovers the data directory, and stores the lease duration and a joiner's recovery mark.
    fn open(
        &self,
        name: NodeId,
        options: WalOptions,
        behaviour: &Options,
    ) -> Result<(Opened, Replayed), raftkv_storage::Error> {
        let (place, memory_bytes) = (self.disk.place("/data"), behaviour.memory_bytes);
        let (mut opened, replayed) = if self.needs_repair {
            persist::repair(DataDir::open_for_repair(place, name)?, options, memory_bytes)?
        } else {
            persist::recover(DataDir::open(place, name)?, options, memory_bytes)?
        };
        let Opened { data_dir, recovered, .. } = &mut opened;
        if self.node.starts_recovering
            && recovered.entries.is_empty()
            && recovered.snapshot.is_none()
        {
            data_dir.record_vote(recovered.hard_state, true)?;
            recovered.is_recovering = true;
        }
        data_dir.record_lease_grant(behaviour.lease_grant_us())?;
        Ok((opened, replayed))
    }

    /// Returns whether the server will never start again.
    pub(crate) fn is_lost(&self) -> bool {
        self.has_refused
    }

    /// Returns the last index that is known to be durable. A disk that was corrupted on purpose
    /// returns `Index::MAX`, which exempts it from the durability check until it is repaired.
    pub(crate) fn durable(&self) -> Index {
        match &self.process {
            _ if self.is_rotten => Index::MAX,
            Some(process) => process.replica.status().persisted,
            None => self.persisted,
        }
    }

    /// Returns whether the server can vote, and has an undamaged log that is not empty.
    pub(crate) fn is_sound(&self) -> bool {
        self.has_joined && !self.is_rotten
    }

    /// Notes that its disk is being replaced.
    pub(crate) fn expect_recovery(&mut self) {
        (self.is_rotten, self.is_repaired, self.has_joined) = (true, true, false);
        self.persisted = 0;
    }

    /// Notes when a new or repaired server has caught up durably. Any other must not be recovering.
    pub(crate) fn note_recovery(&mut self) {
        let Some(process) = &self.process else { return };
        if self.has_joined && !self.is_repaired {
            let is_recovering = process.replica.raft().is_recovering();
            return assert!(!is_recovering, "disk loss: a server that lost nothing is recovering");
        }
        let status = process.replica.status();
        // The Raft core leaves recovery before its log is durable, so wait for the disk as well.
        let is_durable = status.persisted == status.last.index && !process.is_writing();
        if !status.recovering && is_durable && status.persisted > 0 {
            (self.is_repaired, self.is_rotten, self.has_joined) = (false, false, true);
            self.first_message = None;
        }
    }

    /// Schedules a power loss in the middle of a disk call, `calls` calls from now.
    pub(crate) fn fail_within(&mut self, fault: Fault, calls: u64) {
        self.fails_by = Some(fault);
        self.disk.stop_within(calls);
    }

    pub(crate) fn leads(&self) -> bool {
        self.process.as_ref().is_some_and(|process| process.replica.raft().role() == Role::Leader)
    }

    /// Steps the server's clock and sets its rate. During a pause in the middle of a turn, the
    /// change starts at the end of the pause, whose time the process has already read.
    pub(crate) fn set_clock(&mut self, now: u64, by_us: i64, rate: u64) {
        self.clock.set(now.max(self.stands_still_until), by_us, rate);
    }

    /// Heals the server's disk faults, clock rate, pauses and slowness.
    pub(crate) fn mend(&mut self, now: u64) {
        self.disk.heal();
        self.disk.stop_never();
        self.set_clock(now, 0, 1000);
        self.paused_until = now.max(self.stands_still_until);
        (self.event_cost, self.sync_delay, self.eager_snapshots) = (0, 0, false);
        self.reads_peers_late = false;
        (self.fail_recovery_at, self.may_fail) = (None, 0);
    }
}

impl World {
    pub(crate) fn start_after(&mut self, at: usize, delay: u64) {
        self.servers[at].is_starting = true;
        self.after(delay, Event::Start(at));
    }

    /// Recovers the server's disk, and starts a process on it.
    pub(crate) fn start(&mut self, at: usize) {
        self.servers[at].is_starting = false;
        if self.servers[at].process.is_some() || self.servers[at].has_refused {
            return;
        }
        if self.servers[at].node.must_join {
            return self.ask_to_join(at);
        }
        self.enter_server(at);
        let (name, configuration) = (self.names[at], self.bootstrap(at));
        let behaviour = self.options_of_next();
        let (options, limits) = (self.wal_options(at), self.limits());
        let server = &mut self.servers[at];
        if let Some(calls) = server.fail_recovery_at.take() {
            server.fail_within(Fault::PowerLossInRecovery, 1 + calls);
        }
        let (opened, replayed) = match server.open(name, options, &behaviour) {
            Ok(opened) if !server.disk.is_off() => opened,
            Ok(_) => return self.fail_to_start(at, None),
            Err(error) => return self.fail_to_start(at, Some(&error)),
        };
        server.life += 1;
        server.needs_repair = false;
        server.is_repaired |= opened.recovered.is_recovering;
        // If it started without a repair, the corrupt data was unused or had a second copy.
        server.is_rotten &= server.is_repaired;
        self.checks.votes.recovers(name, &opened.recovered.hard_state);
        self.checks.logs.recovers(name, &opened.recovered, server.persisted);
        self.checks.progress.restarts(name);
        self.checks.ttls.restarts(name);
        let identity = opened.data_dir.cluster();
        let snapshot = opened.snapshot.zip(replayed.snapshot().cloned());
        let mut replica = Replica::new(
            name,
            behaviour,
            configuration,
            opened.recovered,
            opened.keyspace,
            self.random.next(),
        )
        .with_limits(limits)
        .with_settings(server.settings)
        .with_flags(cache::flags(&self.plan));
        if self.plan.stored_log.is_some() {
            replica = replica.with_stored_log(replayed.clone());
        }
        if self.archive.as_ref().is_some_and(|archive| archive.is_configured(at)) {
            replica.enable_archive();
        }
        if self.plan.reuses_ids {
            replica = replica.with_incarnation(server.node.incarnation).with_founding_guard();
        }
        if self.plan.changes_members {
            replica.handle(Input::Advertise(server.node.addresses.clone()));
        }
        self.checks.members.check_in_force(&replica, &self.checks.logs);
        let clock = &server.clock;
        replica.handle(Input::Clocks(clock.now_ms(self.now), clock.monotonic_us(self.now)));
        if let Some(envelope) = server.first_message.clone() {
            replica.handle(Input::Message(envelope));
        }
        let reader = opened.wal.reader();
        let writer = Writer::new(opened.data_dir, opened.wal);
        let feed = self.watchers.start(&mut replica);
        server.process = Some(Process::new(replica, feed, writer, reader, snapshot));
        self.check_replayed(at, &replayed);
        self.trace.note(self.now, &[1, at as u64], || format!("{name} starts"));
        if let Some(cluster) = identity {
            self.set_cluster(at, cluster);
        }
        self.compare(at);
        self.begin(at);
    }

    fn wal_options(&self, at: usize) -> WalOptions {
        WalOptions {
            segment_bytes: self.plan.segment_bytes,
            uses_threads: false,
            ..WalOptions::new(self.names[at])
        }
    }

    /// Checks on a copy of the disk that the WAL alone restores the term and vote. In a normal
    /// restart, the VOTE file would hide their loss.
    pub(crate) fn check_logged_vote(&self, at: usize) {
        if !self.servers[at].is_sound() {
            return;
        }
        let disk = SimDisk::new(0);
        disk.restore(&self.servers[at].disk.clone_state());
        disk.crash(Survival::KeepAll);
        let (_, log) = Wal::open(disk.place("/data/wal"), self.wal_options(at))
            .expect("recovery: the WAL of a healthy node must open");
        self.checks.votes.recovers(self.names[at], &log.hard_state);
    }

    /// Handles a failed start: schedules another attempt, gives the server up, or fails the run.
    fn fail_to_start(&mut self, at: usize, error: Option<&raftkv_storage::Error>) {
        let reason = error.map_or("the power failed".into(), ToString::to_string);
        let name = self.names[at];
        let server = &mut self.servers[at];
        let (off, rotten) = (server.disk.is_off(), server.is_rotten);
        self.trace.note(self.now, &[2, at as u64], || format!("{name} does not start: {reason}"));
        if off {
            // The power failed during recovery, and is back.
            self.note_power_loss(at);
            let survival = self.fault_random.pick(&[Survival::LoseAll, Survival::Random]);
            self.servers[at].disk.crash(survival);
        } else if rotten && error.is_some_and(raftkv_storage::Error::is_damage) {
            // Refusing to start on corrupt data is correct, and the next start is a repair. If the
            // repair fails too, another corrupt sector has destroyed the vote, and the server is
            // lost.
            server.has_refused = server.needs_repair;
            server.needs_repair = true;
            if server.has_refused {
                return;
            }
        } else if !self.chaos || server.may_fail == 0 {
            panic!("recovery: {name} does not start after a mere crash: {reason}");
        } else {
            self.servers[at].disk.crash(Survival::KeepAll);
        }
        let delay = self.fault_random.within(&(10 * MS..SECOND));
        self.start_after(at, delay);
    }

    /// Counts the fault that scheduled this power loss, now that a disk call has triggered it.
    pub(crate) fn note_power_loss(&mut self, at: usize) {
        if let Some(fault) = self.servers[at].fails_by.take() {
            self.count_fault(fault);
        }
    }

    /// Ends a process, and with it its connections.
    pub(crate) fn crash(&mut self, at: usize, survival: Survival) {
        self.end_process(at, survival);
    }

    /// Like [`World::crash`]. Returns the process' replica.
    pub(crate) fn end_process(&mut self, at: usize, survival: Survival) -> Option<Replica> {
        let mut process = self.servers[at].process.take()?;
        let name = self.names[at];
        self.trace.note(self.now, &[3, at as u64, survival as u64], || {
            format!("{name} dies: {survival:?}")
        });
        self.servers[at].persisted = process.replica.status().persisted;
        self.servers[at].stopped_at = self.now;
        self.leases.add(process.replica.lease_reads());
        self.checks.replies.forgets(at);
        for (client, id) in process.who_waits() {
            self.reply(at, client, id, None);
        }
        // If only the process died, the operating system closes its connections.
        if survival == Survival::KeepAll {
            for other in (0..self.servers.len()).filter(|other| *other != at) {
                for time in self.network.route(self.now, (at, other)) {
                    let life = self.servers[other].life;
                    self.at(time, Event::Server(other, life, ServerEvent::StreamEnded(at)));
                }
            }
        }
        // Crash the disk first, so that the process' destructors cannot write to it.
        self.servers[at].disk.crash(survival);
        self.servers[at].fails_by = None;
        self.servers[at].life += 1;
        Some(process.replica)
    }
}
