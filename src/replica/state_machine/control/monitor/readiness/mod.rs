//! Readiness: decides whether a new client of this node can log in, read and write now.
//!
//! This is the only place that decides it. `/readyz`, `/status`, INFO, the metrics, the log and,
//! through the node's report, `cluster status` and the console all show the result.
//!
//! A node over `maxmemory` stays ready. The limit holds on all nodes at once, so a load balancer
//! would drop them all, and with them the reads and the deletes that end the condition.
//!
//! | Module | Subject |
//! |---|---|
//! | `reason` | The reasons against readiness, and the next step for each |
//! | `progress` | Whether this node keeps up with the log, and whether a leader commits |
//! | `quorum` | Whether a quorum exists, and how many more voters may fail |
//! | `outages` | The alarms for conditions that outlast a failover |

mod outages;
mod progress;
mod quorum;
pub(crate) mod reason;

use raftkv_raft::{Raft, Role};
use raftkv_storage::health::{self, Alarm, Health, NotReady};
use raftkv_storage::keyspace::FeatureLevel;
use raftkv_storage::members::Roster;
use raftkv_storage::types::Index;

use crate::state_machine::peers::Peers;
use crate::state_machine::peers::report::{DiskState, HealthReport, Report};

use outages::Outages;
use progress::Progress;
use quorum::Quorum;
use reason::Reason;

/// For this long after a node has found its leader, a probe waits for it to become ready.
const SETTLING: Period = Period { ms_min: 1_000, election_timeouts: 0 };
/// In forward mode, the leader must have answered on the forwarding stream within this time.
const FORWARDING_TIMEOUT: Period = Period { ms_min: 3_000, election_timeouts: 3 };

/// What only the process around a replica knows about its ability to serve.
#[derive(Clone, Debug, Default)]
pub struct LocalFacts {
    /// The node is shutting down.
    pub is_stopping: bool,
    /// The node refuses all logins, because it has not confirmed the users yet.
    pub is_locked: bool,
    /// In redirect mode, the node knows no client address of its leader.
    pub lacks_leader_address: bool,
    /// In forward mode, the time since a leader last answered on the forwarding stream.
    pub forwarding_silence_ms: Option<u64>,
    /// The node takes a snapshot or a backup, or runs a long script, which may slow it down.
    pub has_bulk_work: bool,
    /// The alarms of the parts outside the replica.
    pub alarms: Vec<Alarm>,
    /// A reason not to found a cluster. It needs [`Replica::with_founding_guard`].
    ///
    /// [`Replica::with_founding_guard`]: crate::Replica::with_founding_guard
    pub founding_hold: Option<String>,
    /// An operator has run `raftkv force-start`, so the node stops waiting for missing nodes.
    pub is_forced: bool,
    /// The reason why a sharded node cannot serve or redirect every slot.
    pub shard_hold: Option<NotReady>,
}

/// A duration that grows with the election timeout.
#[derive(Clone, Copy, Debug)]
struct Period {
    ms_min: u64,
    election_timeouts: u64,
}

impl Period {
    fn ms(self, raft: &Raft) -> u64 {
        let options = raft.options();
        let timeout_ms = u64::from(options.election_ticks.start) * options.tick_us / 1_000;
        self.ms_min.max(self.election_timeouts * timeout_ms)
    }
}

#[derive(Clone, Copy)]
pub(super) struct Inputs<'a> {
    pub(super) raft: &'a Raft,
    pub(super) peers: &'a Peers,
    /// The monotonic time.
    pub(super) now_ms: u64,
    pub(super) disk: DiskState,
    pub(super) is_diverged: bool,
    pub(super) is_removed: bool,
    pub(super) is_suspended: bool,
    pub(super) has_copied_log: bool,
    pub(super) halt: Option<&'a str>,
}

impl Inputs<'_> {
    fn halted(&self) -> Option<Reason> {
        self.halt.map(|explanation| Reason::Halted(explanation.to_owned()))
    }

    /// Returns the last report of the leader, if it was made in the current term.
    fn leader_report(&self) -> Option<&Report> {
        let report = self.peers.get(self.raft.leader()?)?.report();
        (report.last.term == self.raft.term()).then_some(report)
    }

    /// Returns the health of the leader, if that is another node and answers polls.
    fn leader_health(&self) -> Option<&HealthReport> {
        self.leader_report().and(self.peers.health_of(self.raft.leader()?))
    }

    /// Returns the health of a peer that is ready although this node has no leader.
    fn serving_peer(&self) -> Option<&HealthReport> {
        let mut healths = self.peers.iter().filter_map(|(id, _)| self.peers.health_of(id));
        healths.find(|health| self.raft.leader().is_none() && health.not_ready.is_none())
    }

    /// Returns whether an entry of the current term is known to be committed.
    fn knows_commit(&self) -> bool {
        self.raft.term_at(self.raft.committed()) == Some(self.raft.term())
    }
}

/// The history from which readiness is decided.
#[derive(Debug, Default)]
pub(super) struct Readiness {
    facts: LocalFacts,
    progress: Progress,
    outages: Outages,
}

impl Readiness {
    pub(super) fn set_facts(&mut self, facts: LocalFacts) {
        self.facts = facts;
    }

    pub(super) fn is_forced(&self) -> bool {
        self.facts.is_forced
    }

    pub(super) fn restart_lag_timer(&mut self, now_ms: u64) {
        self.progress.restart_lag_timer(now_ms);
    }

    pub(super) fn tick(&mut self, inputs: Inputs<'_>, applied: Index) {
        self.progress.tick(inputs, applied);
        if self.outages.is_check_due(inputs.raft) {
            let quorum = self.quorum(inputs);
            self.outages.check(inputs, &quorum, self.cannot_forward(inputs));
        }
    }

    /// Adds the readiness and its alarms to `health`, which already has the feature level.
    pub(super) fn check(&self, inputs: Inputs<'_>, roster: &Roster, health: &mut Health) {
        let (quorum, level) = (self.quorum(inputs), FeatureLevel(health.feature_level));
        let obstacle = || self.obstacle(inputs, roster, &quorum, level);
        let reason = self.own_fault(inputs).or_else(obstacle);
        let not_ready = reason.map(|reason| {
            let mut not_ready = NotReady::new(reason.code(), reason.to_string());
            if let Reason::Shard(hold) = &reason {
                not_ready.detail = hold.detail;
            }
            not_ready.is_settling = reason.ends_by_itself()
                && self.progress.with_leader_ms(inputs) < SETTLING.ms(inputs.raft);
            not_ready
        });
        let readiness = health::Readiness::new(not_ready, quorum.exists, quorum.failures_tolerated);
        health.readiness = Some(readiness);
        let stalled = self.progress.is_commit_stalled(inputs) && quorum.exists;
        let lasting = Reason::of_disk(inputs.disk)
            .into_iter()
            .chain(inputs.halted())
            .chain(self.founding_hold(inputs))
            .chain(stalled.then_some(Reason::CommitStalled));
        health.alarms.extend(lasting.map(|it| Alarm::new(it.code(), None, it.to_string())));
        let mut outages = self.outages.alarms(inputs, &quorum);
        // Founders with different member lists elect no leader, and that alarm has the remedy.
        if health.alarms.iter().any(|it| matches!(it.code, "members_mismatch" | "founding_held")) {
            outages.retain(|alarm| alarm.code != "no_leader");
        }
        health.alarms.extend(outages);
        health.alarms.extend(self.facts.alarms.iter().cloned());
    }

    fn founding_hold(&self, inputs: Inputs<'_>) -> Option<Reason> {
        let hold = self.facts.founding_hold.as_ref().filter(|_| inputs.raft.is_blank());
        hold.map(|hold| Reason::FoundingHeld(outages::explain_hold(hold, inputs)))
    }

    fn quorum(&self, inputs: Inputs<'_>) -> Quorum {
        let is_behind = inputs.raft.leader().is_some() && self.progress.is_behind();
        let own = self.own_fault(inputs).or(is_behind.then_some(Reason::CatchingUp));
        let mut quorum = Quorum::count(inputs, own.as_ref().map(Reason::code));
        if self.progress.is_commit_stalled(inputs) {
            quorum.failures_tolerated = 0;
        }
        quorum
    }

    /// Returns a reason that holds whatever the other nodes do.
    fn own_fault(&self, inputs: Inputs<'_>) -> Option<Reason> {
        first([
            (inputs.is_removed, Reason::Removed),
            (self.facts.is_stopping, Reason::Stopping),
            (inputs.is_diverged, Reason::Diverged),
            (inputs.peers.own_shortage(inputs.raft).is_some(), Reason::LearnerTooSmall),
        ])
        .or_else(|| Reason::of_disk(inputs.disk))
        .or_else(|| inputs.halted())
        .or_else(|| outages::explain_copy(inputs).map(Reason::Copied))
        .or_else(|| inputs.raft.is_recovering().then_some(Reason::Recovering))
    }

    /// Returns a reason that depends on the other nodes. A cause comes before its effects.
    fn obstacle(
        &self,
        inputs: Inputs<'_>,
        roster: &Roster,
        quorum: &Quorum,
        level: FeatureLevel,
    ) -> Option<Reason> {
        let raft = inputs.raft;
        if inputs.is_suspended {
            let has_site = roster.site(raft.id()).is_some();
            return Some(if has_site { Reason::AwaitingSites } else { Reason::AwaitingPeers });
        }
        let Some(leader) = raft.leader() else {
            let no_leader = || Reason::NoLeader(outages::explain_no_leader(inputs, quorum));
            return Some(self.founding_hold(inputs).unwrap_or_else(no_leader));
        };
        if !quorum.exists {
            return Some(Reason::NoQuorum(outages::explain_no_quorum(quorum)));
        }
        // A group that awaits another shard may serve its own slots, but not with a stalled log.
        if let Some(hold) = &self.facts.shard_hold
            && !(hold.code == "awaiting_shards" && self.progress.is_commit_stalled(inputs))
        {
            return Some(Reason::Shard(hold.clone()));
        }
        let of_leader = inputs.leader_health().and_then(HealthReport::code);
        if let Some(code) = of_leader.filter(|code| reason::stops_followers(code)) {
            return Some(Reason::LeaderNotReady(leader, code.to_owned()));
        }
        first([
            (self.progress.is_commit_stalled(inputs), Reason::CommitStalled),
            (self.progress.is_behind(), Reason::CatchingUp),
            (level < FeatureLevel::PREVIOUS, Reason::OldLevel(level)),
            (self.cannot_forward(inputs), Reason::LeaderUnreachable(leader)),
            (self.facts.lacks_leader_address, Reason::LeaderAddressUnknown(leader)),
            (!is_member(raft), Reason::Removed),
            (awaits_promotion(raft, roster), Reason::AwaitingPromotion),
            (self.facts.is_locked, Reason::Locked),
        ])
    }

    fn cannot_forward(&self, inputs: Inputs<'_>) -> bool {
        let timeout_ms = FORWARDING_TIMEOUT.ms(inputs.raft);
        inputs.raft.role() != Role::Leader
            && self.facts.forwarding_silence_ms.is_some_and(|silence_ms| silence_ms > timeout_ms)
    }
}

fn first<const N: usize>(reasons: [(bool, Reason); N]) -> Option<Reason> {
    reasons.into_iter().find_map(|(holds, reason)| holds.then_some(reason))
}

fn is_member(raft: &Raft) -> bool {
    raft.configuration().is_voter(raft.id()) || raft.configuration().learners.contains(&raft.id())
}

/// Returns whether this node has joined in order to vote, and its promotion is not complete. A
/// joint configuration still needs a majority of the old voters, so it does not count.
fn awaits_promotion(raft: &Raft, roster: &Roster) -> bool {
    let (id, committed) = (raft.id(), raft.committed_configuration());
    let voters =
        if committed.outgoing.is_empty() { &committed.voters } else { &committed.outgoing };
    !voters.contains(&id) && roster.members.get(&id).is_none_or(|record| record.awaits_promotion)
}
