//! Slow nodes: a leader that stays slow must hand over, and nothing else may move leadership.
//!
//! A focused run starts from a healthy cluster with the product's default timeouts, and then plays
//! one episode after another. Each episode slows down a disk, a CPU or the links of some nodes.

use raftkv_raft::Options;
use raftkv_storage::types::Term;
use raftkv_test_support::random::Random;

use crate::check::violation;
use crate::focus::Focus;
use crate::mechanisms::Case;
use crate::plan::{MS, Plan, SECOND, Workload};
use crate::world::World;

/// A slow leader must have handed over within this time.
const HAND_OVER_MAX: u64 = 12 * SECOND;
/// How long leadership is watched when it must stay.
const WATCH: u64 = 16 * SECOND;
/// The period of a CPU quota, and the step in which an episode advances.
const PERIOD: u64 = 100 * MS;

/// A slow part of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Slow {
    /// Each sync takes this much longer.
    Disk(u64),
    /// The process is suspended for this long in each [`PERIOD`].
    Cpu(u64),
    /// Each message from or to the node takes this much longer.
    Network(u64),
}

impl Slow {
    fn severe(random: &mut Random) -> Self {
        let (disk, cpu) = (random.pick(&[15, 200]) * MS, random.pick(&[50, 80]) * MS);
        let network = random.pick(&[5, 20, 60]) * MS;
        random.pick(&[Self::Disk(disk), Self::Cpu(cpu), Self::Network(network)])
    }

    fn slight(random: &mut Random) -> Self {
        random.pick(&[Self::Disk(3 * MS), Self::Cpu(10 * MS), Self::Network(MS / 2)])
    }

    fn alarm(self) -> &'static str {
        match self {
            Self::Disk(_) => "slow_disk",
            Self::Cpu(_) => "slow_cpu",
            Self::Network(_) => "slow_network",
        }
    }
}

/// The slow parts of some servers.
type Faults = Vec<(usize, Slow)>;

impl Plan {
    /// Makes the plan that of a healthy cluster in one data centre, with a steady stream of writes.
    pub(crate) fn with_slow_nodes(self, random: &mut Random) -> Self {
        Self {
            nodes: random.pick(&[3, 5]),
            changes_members: false,
            reuses_ids: false,
            applications: None,
            tick: 10 * MS,
            options: Options { asks_quorum_first: true, ..Options::default() },
            workload: Workload::Counters,
            clients: 2,
            keys: 8,
            think: 100..150 * MS,
            timeout: 8 * SECOND,
            chaos: 4 * SECOND,
            latency: 900..1_100,
            sync: 900..1_100,
            gather: 0,
            value_bytes: 8,
            entries_on_loop: 16 << 10,
            snapshot_bytes: 1 << 20,
            stored_log: None,
            ..self
        }
    }

    /// Returns the priority of a server in a run with slow nodes. In half of the runs, the first
    /// server is the preferred leader.
    pub(crate) fn priority_among_slow_nodes(&self, at: usize) -> u32 {
        u32::from(at == 0 && self.seed % 200 < 100)
    }
}

impl World {
    /// Plays the episodes, if this is a run with slow nodes.
    pub(crate) fn must_follow_speed(&mut self) {
        if self.plan.focus != Some(Focus::SlowNodes) {
            return;
        }
        let random = &mut Random::for_part(self.plan.seed, "slow nodes");
        self.run_slowed(&[], 5 * SECOND);
        self.must_stay_without_cause(random);
        self.must_stay_under_own_load();
        self.must_stay_among_unmeasured_nodes(random);
        self.must_commit_without_own_disk(random);
        self.must_hand_over(random);
        self.must_settle_if_slowness_follows_the_leader(random);
        self.count(Case::SlowLeader);
    }

    fn must_stay_without_cause(&mut self, random: &mut Random) {
        let (leader, _) = self.leader_and_term();
        let (slow, follower) = (Slow::severe(random), (leader + 1) % self.servers.len());
        let all: Faults = (0..self.servers.len()).map(|at| (at, slow)).collect();
        self.must_stay("all nodes are equally slow", |world| world.run_slowed(&all, WATCH));
        self.must_stay("a follower is slow", |world| world.run_slowed(&[(follower, slow)], WATCH));
        let slight = [(leader, Slow::slight(random))];
        self.must_stay("the leader is a little slower", |world| world.run_slowed(&slight, WATCH));
        let brief = [(leader, Slow::severe(random))];
        self.must_stay("the leader's fault is brief", |world| {
            for _ in 0..3 {
                world.run_slowed(&brief, 2 * SECOND);
                world.run_slowed(&[], 6 * SECOND);
            }
        });
        self.must_stay("the leader takes a snapshot", |world| {
            world.servers[leader].probe.has_bulk_work = true;
            world.run_slowed(&brief, WATCH);
            world.servers[leader].probe.has_bulk_work = false;
        });
    }

    /// A busy event loop delays the leader's polls, and an exhausted CPU quota suspends it.
    fn must_stay_under_own_load(&mut self) {
        let (leader, _) = self.leader_and_term();
        self.must_stay("its load saturates the leader", |world| {
            world.servers[leader].event_cost = 4 * MS;
            world.run_slowed(&[], WATCH);
            world.servers[leader].event_cost = 0;
        });
        self.must_stay("its load exhausts the leader's CPU quota", |world| {
            world.servers[leader].probe.exhausts_quota = true;
            world.run_slowed(&[(leader, Slow::Cpu(50 * MS))], WATCH);
            world.servers[leader].probe.exhausts_quota = false;
        });
    }

    /// The leader cannot know whether a node without measurements would be faster.
    fn must_stay_among_unmeasured_nodes(&mut self, random: &mut Random) {
        let (leader, _) = self.leader_and_term();
        let fault = [(leader, Slow::severe(random))];
        self.set_unmeasured_nodes(|at| at != leader);
        self.must_stay("no other node reports its speed", |world| world.run_slowed(&fault, WATCH));
        self.set_unmeasured_nodes(|_| false);
    }

    /// While the leader stays, a commit must take a round trip and a follower's sync, and no tick.
    fn must_commit_without_own_disk(&mut self, random: &mut Random) {
        let (leader, _) = self.leader_and_term();
        self.set_unmeasured_nodes(|at| at != leader);
        self.run_slowed(&[], SECOND);
        self.set_slow_parts(&[(leader, Slow::Disk(random.pick(&[8, 15, 200]) * MS))]);
        self.run_until(self.now + SECOND);
        let limit = 2 * self.plan.latency.end + 2 * self.plan.sync.end;
        for _ in 0..20 {
            let indexes = |world: &Self| {
                let raft = world.servers[leader].replica().expect("it runs").raft();
                (raft.committed(), raft.last().index)
            };
            let (_, before) = indexes(self);
            while indexes(self).1 == before {
                self.run_one(u64::MAX);
            }
            let (_, appended) = indexes(self);
            self.run_until(self.now + limit);
            if indexes(self).0 < appended {
                violation!("slow node", "entry {appended} waits for the leader's own disk");
            }
        }
        self.run_slowed(&[], 5 * SECOND);
        self.set_unmeasured_nodes(|_| false);
    }

    /// In half of the runs, only one other node has measurements.
    fn must_hand_over(&mut self, random: &mut Random) {
        let ((leader, term), nodes) = (self.leader_and_term(), self.servers.len());
        let (slow, has_unmeasured_nodes) = (Slow::severe(random), random.coin());
        self.set_unmeasured_nodes(|at| {
            has_unmeasured_nodes && at != leader && at != (leader + 1) % nodes
        });
        let fault = [(leader, slow)];
        self.run_slowed(&fault, HAND_OVER_MAX);
        if self.leader_and_term().0 == leader || self.leader_and_term().1 != term + 1 {
            violation!("slow node", "no single hand-over follows {slow:?}: {}", self.describe());
        }
        self.must_stay("the old leader is still slow", |world| {
            world.run_slowed(&fault, 3 * WATCH);
            world.must_have_alarms(leader, &[slow.alarm()]);
        });
        // That ended with 5 s without the fault. A slow node must be fast for 30 s before it leads.
        self.must_stay("the old leader has just recovered", |world| {
            world.run_slowed(&[], 10 * SECOND)
        });
        self.must_have_alarms(leader, &[]);
        self.run_slowed(&[], 20 * SECOND);
        if self.plan.priority_among_slow_nodes(leader) > 0 && self.leader_and_term().0 != leader {
            violation!("slow node", "the preferred leader does not return: {}", self.describe());
        }
        self.set_unmeasured_nodes(|_| false);
    }

    /// A load that slows down every leader in a way that looks like a fault.
    fn must_settle_if_slowness_follows_the_leader(&mut self, random: &mut Random) {
        let (slow, (mut leader, first_term)) = (Slow::severe(random), self.leader_and_term());
        let end = self.now + 90 * SECOND;
        while self.now < end {
            leader = self.current_leader().map_or(leader, |(at, _)| at);
            self.run_slowed(&[(leader, slow)], PERIOD);
        }
        // The leaders wait for 4, 8, 16, 32 and 64 s. Each of them also needs 1 s to notice. The
        // preferred leader may take leadership back once, when its probation ends.
        let changes = self.leader_and_term().1 - first_term;
        if changes > 4 + Term::from(self.plan.priority_among_slow_nodes(0)) {
            violation!("slow node", "{changes} changes of leader in 90 s of {slow:?} on each");
        }
        self.run_slowed(&[], SECOND);
    }

    /// Runs an episode and then 5 s without faults. The term must not change meanwhile.
    fn must_stay(&mut self, situation: &str, episode: impl FnOnce(&mut Self)) {
        self.trace.note(self.now, &[0xfb], || format!("leadership must stay: {situation}"));
        self.run_slowed(&[], SECOND);
        let before = self.leader_and_term();
        episode(self);
        self.run_slowed(&[], 5 * SECOND);
        if self.leader_and_term() != before {
            violation!("slow node", "leadership moves while {situation}: {}", self.describe());
        }
    }

    fn must_have_alarms(&self, at: usize, expected: &[&str]) {
        let alarms = self.servers[at].replica().expect("it runs").health().alarms;
        if !alarms.iter().map(|alarm| alarm.code).eq(expected.iter().copied()) {
            violation!("slow node", "{} has {alarms:?} instead of {expected:?}", self.names[at]);
        }
    }

    /// Chooses the servers whose reports lack latencies.
    fn set_unmeasured_nodes(&mut self, is_unmeasured: impl Fn(usize) -> bool) {
        for (at, server) in self.servers.iter_mut().enumerate() {
            server.probe.is_unmeasured = is_unmeasured(at);
        }
    }

    fn current_leader(&self) -> Option<(usize, Term)> {
        let leaders = self.servers.iter().enumerate().filter(|(_, server)| server.leads());
        let terms = leaders.filter_map(|(at, server)| Some((at, server.replica()?.raft().term())));
        terms.max_by_key(|(_, term)| *term)
    }

    /// Returns the leader, after waiting for the end of a transfer in progress.
    fn leader_and_term(&mut self) -> (usize, Term) {
        self.run_while(self.now + SECOND, "no leader", |world| world.current_leader().is_none());
        self.current_leader().expect("the wait has ended")
    }

    /// Runs for `duration` with exactly these faults. Slow disks and links stay afterwards.
    fn run_slowed(&mut self, faults: &[(usize, Slow)], duration: u64) {
        for _ in 0..duration / PERIOD {
            self.set_slow_parts(faults);
            self.run_until(self.now + PERIOD);
        }
    }

    /// Replaces the faults. A CPU fault lasts for one [`PERIOD`].
    fn set_slow_parts(&mut self, faults: &[(usize, Slow)]) {
        self.network.slow.clear();
        self.servers.iter_mut().for_each(|server| server.sync_delay = 0);
        for &(at, slow) in faults {
            match slow {
                Slow::Disk(delay) => self.servers[at].sync_delay = delay,
                Slow::Cpu(pause) => {
                    self.servers[at].paused_until = self.now + pause;
                    self.servers[at].probe.note_pause(pause);
                }
                Slow::Network(delay) => {
                    for link in (0..self.servers.len()).flat_map(|peer| [(at, peer), (peer, at)]) {
                        *self.network.slow.entry(link).or_default() += delay;
                    }
                }
            }
        }
    }
}
