//! Membership management: operator requests, automatic promotion, and upkeep of the roster.
//!
//! The roster follows the configuration. A change appends its configuration first, and a leader
//! corrects the roster whenever the two differ. So a crash between the entries needs no special
//! handling, and a tombstone is logged only after the removal is committed.
//!
//! A request waits until `plan` accepts it, and is refused if that takes too long. Once it has been
//! acted on, it ends as done or as unknown.

mod catch_up;
mod plan;
mod rosters;
mod sites;
mod spares;
mod status;

use std::collections::BTreeSet;
use std::sync::Arc;

use raftkv_raft::{Change, Raft, Role, Write};
use raftkv_storage::keyspace::admin::roster_entry;
use raftkv_storage::keyspace::{Keyspace, Reply};
use raftkv_storage::members::{Addresses, MemberRecord, MemberRequest, Roster, Site};
use raftkv_storage::outcome::{Error, Unavailable};
use raftkv_storage::types::{Configuration, NodeId, Term};

use crate::state_machine::clock::Clock;
use crate::state_machine::context::ReplicaContext;
use crate::state_machine::outbox::{Outbox, RequestId, not_done};
use crate::state_machine::peers::Peers;
use crate::state_machine::writes::Writes;
use crate::timeline::set_request_time;

use catch_up::CatchUp;
use plan::{MemberStep, Obstacle, Planner};
use rosters::Rosters;
use spares::DeadVoters;
pub(super) use status::cluster_status;

/// How long a request waits for an obstacle to disappear.
const REFUSAL_TIMEOUT_MS: u64 = 3_000;
/// After this long, the outcome of a request that was acted on is unknown.
const OUTCOME_TIMEOUT_MS: u64 = 8_000;
/// The maximum age of the reports on which an automatic promotion relies.
const REPORT_AGE_MS_MAX: u64 = 2_000;
/// The most requests that wait at once.
const PENDING_MAX: usize = 128;

#[derive(Debug)]
struct PendingRequest {
    id: RequestId,
    request: MemberRequest,
    /// The monotonic time of its arrival.
    since_ms: u64,
    stage: Stage,
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    Waiting,
    /// Its entries were appended in this term.
    Appended(Term),
    Transferring,
}

/// The roster and the pending membership requests of one replica.
#[derive(Debug)]
pub(super) struct Membership {
    rosters: Rosters,
    catch_up: CatchUp,
    dead_voters: DeadVoters,
    pending: Vec<PendingRequest>,
    /// The nodes to add without a request.
    admissible: Vec<(NodeId, Addresses)>,
    /// Limits [`Membership::advance`] to once per tick or request.
    is_due: bool,
    /// Whether the caller checks incarnations, without which no removed id may join again.
    allows_returns: bool,
    /// The other nodes in `--grpc-peers`.
    pub(super) named: BTreeSet<NodeId>,
    /// Whether this node, as leader, may log the confirmation of its site's promotion.
    pub(super) confirms_promotion: bool,
}

impl Membership {
    /// Reads the rosters of the snapshot in `keyspace` and of the recovered log.
    pub(super) fn new(raft: &Raft, keyspace: &Keyspace) -> Self {
        let mut rosters = Rosters::new(keyspace);
        rosters.splice(raft.unapplied());
        let (pending, admissible) = (Vec::new(), Vec::new());
        let (catch_up, dead_voters) = (CatchUp::default(), DeadVoters::default());
        Self {
            rosters,
            catch_up,
            dead_voters,
            pending,
            admissible,
            is_due: true,
            allows_returns: false,
            named: BTreeSet::new(),
            confirms_promotion: false,
        }
    }

    pub(super) fn allow_returns(&mut self) {
        self.allows_returns = true;
    }

    pub(super) fn allows_returns(&self) -> bool {
        self.allows_returns
    }

    pub(super) fn roster(&self) -> &Arc<Roster> {
        self.rosters.in_force()
    }

    /// Follows an iteration's changes to the log. Its snapshot, if any, must be in `keyspace`.
    pub(super) fn observe(&mut self, write: &Write, raft: &Raft, keyspace: &Keyspace) {
        if write.snapshot.is_some() {
            self.rosters = Rosters::new(keyspace);
        }
        self.rosters.splice(write.entries.iter());
        self.rosters.compact(raft.committed());
    }

    pub(super) fn tick(&mut self, raft: &Raft, peers: &Peers) {
        self.dead_voters.tick(raft, peers);
        self.catch_up.tick(raft);
        self.is_due = true;
    }

    /// Sets the nodes that a leader adds as if they had asked to join.
    pub(super) fn admit(&mut self, nodes: Vec<(NodeId, Addresses)>) {
        self.admissible = nodes;
    }

    pub(super) fn has_requests(&self) -> bool {
        !self.pending.is_empty()
    }

    pub(super) fn submit(
        &mut self,
        id: RequestId,
        request: MemberRequest,
        clock: &Clock,
        outbox: &mut Outbox,
    ) {
        if self.pending.len() == PENDING_MAX {
            return outbox.respond(id, Err(Error::Unavailable(Unavailable::Overloaded)));
        }
        let since_ms = clock.monotonic_ms();
        self.pending.push(PendingRequest { id, request, since_ms, stage: Stage::Waiting });
        self.is_due = true;
    }

    /// Updates the roster, advances the requests and promotes learners. May append entries.
    pub(super) fn advance(&mut self, writes: &Writes, cx: &mut ReplicaContext<'_>) {
        if !std::mem::take(&mut self.is_due) {
            return;
        }
        let has_roster = !self.roster().members.is_empty() || cx.peers.advertises();
        if (has_roster || !self.pending.is_empty()) && self.is_idle(cx.raft) {
            self.update_roster(writes, cx);
        }
        if self.confirms_promotion && self.is_idle(cx.raft) {
            let mut roster = Roster::clone(self.roster());
            roster.predecessor.iter_mut().for_each(|it| it.is_tentative = false);
            self.append_roster(roster, writes, cx);
        }
        // Finish requests before starting others, which would make the leader busy again.
        self.pending.sort_by_key(|pending| matches!(pending.stage, Stage::Waiting));
        for mut pending in std::mem::take(&mut self.pending) {
            match self.advance_request(&mut pending, writes, cx) {
                Some(result) => cx.outbox.respond(pending.id, result.map(|reply| vec![reply])),
                None => self.pending.push(pending),
            }
        }
        for (id, addresses) in std::mem::take(&mut self.admissible) {
            let request = MemberRequest::Join { id, addresses, stays_learner: false };
            if self.is_idle(cx.raft) {
                let since_ms = cx.clock.monotonic_ms();
                let mut pending =
                    PendingRequest { id: RequestId(0), request, since_ms, stage: Stage::Waiting };
                // No client waits for the result. A later tick repeats a refused request.
                self.start(&mut pending, 0, writes, cx);
            }
        }
        if self.is_idle(cx.raft) {
            self.promote_learners(writes, cx);
        }
    }

    /// Returns whether this node leads, and its configuration and roster are committed.
    fn is_idle(&self, raft: &Raft) -> bool {
        raft.may_change_members().is_ok() && self.rosters.last_index() <= raft.committed()
    }

    /// Logs the founders' addresses along with the first entries of a new cluster.
    pub(super) fn found_cluster(&mut self, writes: &Writes, cx: &mut ReplicaContext<'_>) {
        if cx.peers.advertises() {
            self.update_roster(writes, cx);
        }
    }

    /// Logs a roster if the configuration, the addresses or the sites differ from the last one.
    fn update_roster(&mut self, writes: &Writes, cx: &mut ReplicaContext<'_>) {
        let configuration = cx.raft.configuration();
        let Configuration { voters, outgoing, learners, .. } = configuration;
        if outgoing.is_empty()
            && voters.len() + learners.len() == self.roster().members.len()
            && voters.iter().chain(learners).all(|id| self.is_recorded(*id, cx))
        {
            return;
        }
        let members = configuration.members();
        let mut roster = Roster::clone(self.roster());
        for id in self.roster().members.keys().filter(|id| !members.contains(id)) {
            roster.remove(*id);
        }
        for id in members {
            roster.readmit(id);
            let record = roster.members.entry(id).or_default();
            record.awaits_promotion &=
                !configuration.is_voter(id) && !self.planner(0, cx).denies_vote(id);
            (record.site, record.has_voted) = current_site(id, record, cx);
            if let Some(addresses) = cx.peers.addresses_of(id, cx.raft) {
                record.addresses = addresses.or(&record.addresses);
            }
            if !roster.is_reconfigured {
                record.founding = record.founding.or(&record.addresses);
            }
        }
        self.append_roster(roster, writes, cx);
    }

    /// Returns true only if a member's record is current. This saves a roster clone per tick.
    fn is_recorded(&self, id: NodeId, cx: &ReplicaContext<'_>) -> bool {
        let roster = self.roster();
        let Some(record) = roster.members.get(&id) else { return false };
        !record.awaits_promotion
            && !roster.is_removed(id)
            && current_site(id, record, cx) == (record.site, record.has_voted)
            && cx.peers.addresses_of(id, cx.raft).is_none_or(|new| *new == record.addresses)
            && (roster.is_reconfigured || record.founding == record.addresses)
    }

    fn append_roster(&mut self, mut roster: Roster, writes: &Writes, cx: &mut ReplicaContext<'_>) {
        set_request_time(&mut roster, cx.raft.snapshot().index);
        if roster != **self.roster()
            && let Ok(entry) = writes.propose(roster_entry(&roster, cx.stamp()), cx.raft)
        {
            self.rosters.append(entry.index, roster);
        }
    }

    /// Logs that the members have changed since founding, which peers that lose their disk need.
    fn mark_reconfigured(&mut self, writes: &Writes, cx: &mut ReplicaContext<'_>) {
        let mut roster = Roster::clone(self.roster());
        roster.is_reconfigured = true;
        self.append_roster(roster, writes, cx);
    }

    fn change_members(&mut self, changes: &[Change], writes: &Writes, cx: &mut ReplicaContext<'_>) {
        self.mark_reconfigured(writes, cx);
        cx.raft.change_members(changes).expect("an idle leader accepts a planned change");
    }

    fn planner<'a>(&'a self, since_ms: u64, cx: &'a ReplicaContext<'_>) -> Planner<'a> {
        let (roster, catch_up) = (self.roster(), &self.catch_up);
        Planner {
            raft: cx.raft,
            roster,
            peers: cx.peers,
            catch_up,
            since_ms,
            named: &self.named,
            allows_returns: self.allows_returns,
            data_bytes: cx.applier.keyspace().used_memory(),
        }
    }

    /// Promotes, in one change, all learners that await promotion and are ready for it. If there
    /// is none, lets a spare replace a dead voter.
    fn promote_learners(&mut self, writes: &Writes, cx: &mut ReplicaContext<'_>) {
        let planner = self.planner(cx.clock.monotonic_ms().saturating_sub(REPORT_AGE_MS_MAX), cx);
        let waiting = self.roster().members.iter().filter(|(_, member)| member.awaits_promotion);
        let is_ready = |id: &NodeId| {
            !planner.stays_standby(*id)
                && matches!(planner.promote(*id), Ok(MemberStep::Append(..)))
        };
        let changes: Vec<_> =
            waiting.map(|(id, _)| *id).filter(is_ready).map(Change::Promote).collect();
        if !changes.is_empty() {
            self.change_members(&changes, writes, cx);
        } else if let Some(changes) = self.dead_voters.replacement(&planner) {
            self.change_members(&changes, writes, cx);
        }
    }

    /// Returns the result of a request, or `None` while it is pending.
    fn advance_request(
        &mut self,
        pending: &mut PendingRequest,
        writes: &Writes,
        cx: &mut ReplicaContext<'_>,
    ) -> Option<Result<Reply, Error>> {
        let waited_ms = cx.clock.monotonic_ms().saturating_sub(pending.since_ms);
        let leads = cx.raft.role() == Role::Leader;
        let result = match pending.stage {
            Stage::Waiting if !leads => Some(Err(not_done(cx.raft.leader()))),
            Stage::Waiting => return self.start(pending, waited_ms, writes, cx).map(Ok),
            Stage::Appended(term) if !leads || cx.raft.term() != term => Some(Err(Error::Unknown)),
            Stage::Appended(_) => self.is_idle(cx.raft).then_some(Ok(Reply::Integer(1))),
            Stage::Transferring => transfer_result(&pending.request, cx.raft),
        };
        result.or((waited_ms >= OUTCOME_TIMEOUT_MS).then_some(Err(Error::Unknown)))
    }

    /// Acts on a request if it is accepted. Returns its reply if it has ended without any action.
    fn start(
        &mut self,
        pending: &mut PendingRequest,
        waited_ms: u64,
        writes: &Writes,
        cx: &mut ReplicaContext<'_>,
    ) -> Option<Reply> {
        if !self.is_idle(cx.raft) {
            let reason = "TRYAGAIN another membership change or an election is in progress; see \
                          'raftkv cluster status', then retry";
            return (waited_ms >= REFUSAL_TIMEOUT_MS).then(|| Reply::error(reason));
        }
        match self.planner(pending.since_ms, cx).plan(&pending.request) {
            Err(Obstacle::Temporary(_)) if waited_ms < REFUSAL_TIMEOUT_MS => {}
            Err(Obstacle::Temporary(reason) | Obstacle::Permanent(reason)) => {
                return Some(Reply::error(format!("ERR {reason}")));
            }
            Ok(MemberStep::Nothing) => return Some(Reply::Integer(0)),
            Ok(MemberStep::Append(change, roster)) => {
                if let Some(change) = change {
                    self.change_members(&[change], writes, cx);
                }
                if let Some(roster) = roster {
                    self.append_roster(roster, writes, cx);
                }
                pending.stage = Stage::Appended(cx.raft.term());
            }
            Ok(MemberStep::Switch(_)) if matches!(pending.request, MemberRequest::CheckSite(_)) => {
                return Some(Reply::Integer(1));
            }
            Ok(MemberStep::Switch(voters)) => {
                self.mark_reconfigured(writes, cx);
                cx.raft.replace_voters(voters).expect("an idle leader accepts a planned switch");
                pending.stage = Stage::Appended(cx.raft.term());
            }
            Ok(MemberStep::Transfer(targets)) => {
                cx.raft.transfer_leadership_among(|id| targets.contains(&id));
                pending.stage = Stage::Transferring;
            }
        }
        None
    }
}

/// Returns a member's site, and whether it has voted there. A member that restarts without `--site`
/// keeps its site, so that a standby stays one.
fn current_site(
    id: NodeId,
    record: &MemberRecord,
    cx: &ReplicaContext<'_>,
) -> (Option<Site>, bool) {
    let site = cx.peers.site_of(id, cx.raft).or(record.site);
    let votes = site.is_some() && cx.raft.configuration().is_voter(id);
    (site, votes || record.has_voted && site == record.site)
}

/// Returns the result of a request that began a leadership transfer, once a leader is known.
fn transfer_result(request: &MemberRequest, raft: &Raft) -> Option<Result<Reply, Error>> {
    let leader = raft.leader().filter(|_| !raft.is_transferring())?;
    Some(match request {
        // The transfer timed out, but its target may still act on a delayed TimeoutNow.
        _ if leader == raft.id() => Err(Error::Unknown),
        MemberRequest::TransferLeader(to) if to.is_none_or(|to| to == leader) => {
            Ok(Reply::Integer(1))
        }
        _ => Err(Error::NotLeader { leader }),
    })
}
