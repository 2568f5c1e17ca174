//! Halts on the leader: decides whether the commands that make an entry panic may be skipped.
//!
//! A command that any node has answered must never be undone. So a leader tells its followers of a
//! commit only after it has applied the entry itself, and **the first node to apply an entry is
//! always a leader**. That leader has committed an entry of its own term at or after this one, so
//! its term is in the log of every later leader.
//!
//! A leader that cannot apply an entry therefore needs one *witness* for each earlier term in its
//! log from that entry on: the process that led the term, which reports that it has not applied the
//! entry and will not. In the usual case the entry is of the leader's own term, and there is no
//! such term. A process that has restarted is no witness, because it cannot know what it had
//! applied.
//!
//! A reload can take long, and the leader may stop meanwhile. So it first logs a *hold*, which is
//! its testimony as a witness: it will not apply the entry before it has committed a skip entry.
//! After the reload, a skip entry that names no command ends the hold.
//!
//! | Situation | The leader |
//! |---|---|
//! | It has all witnesses | Proposes a skip entry |
//! | It lacks one | Hands over to each voter in turn, which may be able to apply the entry |
//! | No voter is left | Waits for a witness, or for `raftkv cluster skip-entry` |
//! | It has lost its data in the reload | Hands over to any voter that can still propose a skip |
//! | It has applied the entry, and a follower cannot | Sends that follower a snapshot |
//! | That has happened to a majority | Skips that command from then on, without running it |

use std::collections::{BTreeSet, VecDeque};

use raftkv_raft::{Raft, Role};
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::keyspace::containment::Skip;
use raftkv_storage::types::{Index, NodeId, Term};
use raftkv_types::small_map::SmallMap;

use crate::state_machine::applier::{Applier, Halt, Stage};
use crate::state_machine::context::ReplicaContext;
use crate::state_machine::peers::Peers;
use crate::state_machine::peers::report::ApplyReport;
use crate::state_machine::writes::Writes;

/// How long a leader waits for witnesses before each attempt to hand over.
const WITNESS_WAIT_MS: u64 = 2_000;
/// The least time between two snapshots for one follower. It is also time for a new report.
const SNAPSHOT_INTERVAL_MS: u64 = 2_000;
/// A shorter halt with intact keys does not affect readiness: it is the commit of a skip entry.
const BRIEF_MS: u64 = 1_000;

#[derive(Debug, Default)]
pub(crate) struct Halts {
    /// The last terms in which this process has led, oldest first.
    led_terms: VecDeque<Term>,
    /// The monotonic time of this node's election, or of its last attempt to hand over.
    waiting_since_ms: u64,
    /// The monotonic time at which each follower was last sent a snapshot, or its transfer ended.
    offered_ms: SmallMap<NodeId, u64>,
    /// The index that the next snapshot must reach for the halted followers.
    pub(crate) wanted_snapshot: Index,
}

impl Halts {
    pub(super) fn become_leader(&mut self, term: Term, now_ms: u64) {
        self.led_terms.push_back(term);
        self.led_terms.drain(..self.led_terms.len().saturating_sub(ApplyReport::TERMS_MAX));
        self.waiting_since_ms = now_ms;
    }

    pub(crate) fn note_snapshot_sent(&mut self, to: NodeId, now_ms: u64) {
        self.offered_ms.get_mut(&to).into_iter().for_each(|at_ms| *at_ms = now_ms);
    }

    pub(super) fn report(&self, raft: &Raft, applier: &Applier, now_ms: u64) -> ApplyReport {
        let halt = applier.containment.halt.as_ref().filter(|halt| halt.is_final());
        let has_ended = |term: &Term| raft.role() != Role::Leader || *term < raft.term();
        ApplyReport {
            led_terms: self.led_terms.iter().copied().filter(has_ended).collect(),
            reach: halt.map_or(raft.committed(), |halt| halt.index - 1),
            is_halted: halt.is_some(),
            would_retry: halt.and_then(Halt::failure).is_some_and(|it| it.leader_term.is_none()),
            could_skip: halt.and_then(Halt::failure).is_some(),
            culprits: applier.containment.culprits(now_ms),
        }
    }

    /// Proposes a hold or a skip for the entry that has panicked, if all witnesses have reported.
    #[cold]
    pub(super) fn propose_skip(&self, writes: &mut Writes, cx: &mut ReplicaContext<'_>) {
        if let Some(term) = cx.leadership.as_ref().map(|it| it.term)
            && let Some(index) = cx.applier.containment.needs_hold(term)
            && self.has_witnesses(index, cx)
            && let (_, Some(payload)) = Skip::hold(index).into_parts(cx.stamp())
            && writes.propose(payload, cx.raft).is_ok()
        {
            cx.applier.containment.note_hold(index, term);
        } else if let Ok((index, skip)) = plan_skip(cx)
            && self.has_witnesses(index, cx)
            && let (_, Some(payload)) = skip.into_parts(cx.stamp())
            && writes.propose(payload, cx.raft).is_ok()
        {
            writes.refuse_script_reads(index, cx.outbox);
            let now_ms = cx.clock.monotonic_ms();
            cx.leadership.iter_mut().for_each(|it| it.build_window.note_skip(index, now_ms));
        }
    }

    fn has_witnesses(&self, index: Index, cx: &ReplicaContext<'_>) -> bool {
        // A skip entry whose range has this entry already vouches for the leaders before it.
        let from = cx.applier.containment.last_skip_of(index);
        let entries = cx.applier.unapplied(cx.raft).filter(|entry| entry.id.index >= from);
        // A hold vouches for the leaders before it, and for its own until a skip entry follows.
        let (mut terms, mut held_term) = (BTreeSet::new(), 0);
        for entry in entries {
            terms.insert(entry.id.term);
            if Skip::held_by(entry).is_some_and(|held| held <= index) {
                held_term = entry.id.term;
            }
        }
        let reports = cx.peers.reports().map(|it| &it.apply).filter(|it| it.reach < index);
        let witnessed: Vec<&Term> = reports.flat_map(|it| &it.led_terms).collect();
        let is_own = |term| term == cx.raft.term() || self.led_terms.contains(&term);
        terms.range(held_term + 1..).all(|term| is_own(*term) || witnessed.contains(&term))
    }

    /// Runs the leader's periodic checks. They may begin a leadership transfer.
    pub(super) fn tick(&mut self, cx: &mut ReplicaContext<'_>) {
        self.wanted_snapshot = 0;
        cx.applier.containment.refused.clear();
        if cx.leadership.is_none() {
            return;
        }
        self.hand_over(cx);
        self.send_snapshots(cx);
        cx.applier.containment.refused = culprits_of_majority(cx.raft, cx.peers);
    }

    fn hand_over(&mut self, cx: &mut ReplicaContext<'_>) {
        let (containment, now_ms) = (&cx.applier.containment, cx.clock.monotonic_ms());
        let is_due = |halt: &Halt| {
            halt.is_final()
                && !containment.has_untried_skip(halt)
                && now_ms >= halt.since_ms.max(self.waiting_since_ms) + WITNESS_WAIT_MS
        };
        if containment.halt.as_ref().is_some_and(is_due) {
            self.waiting_since_ms = now_ms;
            let report = |id| cx.peers.current_report(id);
            let is_fit = |id| report(id).is_some_and(|it| it.can_lead);
            let would_retry = |id| report(id).is_some_and(|it| it.apply.would_retry);
            let could_skip = |id| report(id).is_some_and(|it| it.apply.could_skip);
            let has_data = containment.halt.as_ref().and_then(Halt::failure).is_some();
            if cx.raft.transfer_leadership_among(is_fit).is_none()
                && cx.raft.transfer_leadership_among(would_retry).is_none()
                && !has_data
            {
                cx.raft.transfer_leadership_among(could_skip);
            }
        }
    }

    fn send_snapshots(&mut self, cx: &mut ReplicaContext<'_>) {
        let (applied, now_ms) = (cx.applied(), cx.clock.monotonic_ms());
        self.offered_ms.retain(|_, at_ms| now_ms < *at_ms + SNAPSHOT_INTERVAL_MS);
        for (id, _) in cx.peers.iter() {
            let apply = cx.peers.current_report(id).map(|it| &it.apply);
            let Some(apply) = apply.filter(|it| it.is_halted && it.reach < applied) else {
                continue;
            };
            if self.offered_ms.contains_key(&id) {
                continue;
            } else if cx.raft.snapshot().index > apply.reach {
                self.offered_ms.insert(id, now_ms);
                cx.raft.offer_snapshot(id);
            } else {
                self.wanted_snapshot = self.wanted_snapshot.max(apply.reach + 1);
            }
        }
    }
}

/// Returns the commands that so many voters could not apply that the others are no quorum.
fn culprits_of_majority(raft: &Raft, peers: &Peers) -> BTreeSet<u64> {
    let culprits = |id| peers.get(id).map(|it| &it.report().apply.culprits);
    let all = peers.reports().flat_map(|report| &report.apply.culprits).copied();
    all.filter(|it| !raft.is_quorum(|id| culprits(id).is_none_or(|own| !own.contains(it))))
        .collect()
}

/// Returns the failed entry and the skip for it, or the reason why this leader can propose none.
fn plan_skip(cx: &ReplicaContext<'_>) -> Result<(Index, Batch), Reply> {
    let containment = &cx.applier.containment;
    let halt = containment.halt.as_ref().filter(|halt| !containment.has_untried_skip(halt));
    let failure = halt.and_then(|halt| Some((halt.index, halt.failure()?)));
    let term = cx.leadership.as_ref().map(|it| it.term);
    let Some((index, failure)) = failure.filter(|(_, it)| term.is_some() && it.leader_term == term)
    else {
        return Err(Reply::error("ERR the leader is not waiting for an entry to be skipped"));
    };
    let skip = failure.diagnosis.skip.as_ref().ok_or_else(|| {
        Reply::error(format!("ERR entry {index} panics even without its commands"))
    })?;
    Ok((index, skip.batch()))
}

/// Returns the skip that an operator has asked for, who takes the place of the missing witnesses.
pub(super) fn plan_requested_skip(asked: Index, cx: &ReplicaContext<'_>) -> Result<Batch, Reply> {
    let (index, skip) = plan_skip(cx)?;
    let may_apply =
        |id: &NodeId| cx.peers.current_report(*id).is_some_and(|it| it.apply.reach >= index);
    if asked != index {
        Err(Reply::error(format!("ERR the entry that cannot be applied is {index}, not {asked}")))
    } else if let Some(id) = cx.peers.iter().map(|(id, _)| id).find(may_apply) {
        Err(Reply::error(format!(
            "ERR node {id} has applied entry {index} or is still trying to, so a client may have \
             its reply; wait for that node to become the leader"
        )))
    } else {
        Ok(skip)
    }
}

/// Returns why this node cannot serve, and the next step, if it is halted.
pub(super) fn explain(raft: &Raft, applier: &Applier, now_ms: u64) -> Option<String> {
    let halt = applier.containment.halt.as_ref()?;
    let index = halt.index;
    let diagnosis = match &halt.stage {
        Stage::Unloaded(_) | Stage::Loading => {
            return Some(format!(
                "this node is loading its data again, because of a panic near log entry {index}; \
                 wait, and see its log"
            ));
        }
        Stage::Lost => {
            return Some(format!(
                "this node cannot rebuild its data before log entry {index} from its disk, and \
                 waits for a snapshot from another node; see its log"
            ));
        }
        Stage::Failed(_) if now_ms < halt.since_ms + BRIEF_MS => return None,
        Stage::Failed(failure) => &failure.diagnosis,
    };
    let advice = if raft.role() != Role::Leader {
        "it waits for the leader to skip the command or to send a snapshot".to_owned()
    } else if diagnosis.skip.is_none() {
        "skipping commands does not help, so install a release that has a fix".to_owned()
    } else {
        format!(
            "a former leader may have answered it; start any stopped voter, and if this lasts, run \
             'raftkv cluster skip-entry {index}'"
        )
    };
    Some(format!("log entry {index} panics on this node, in {}; {advice}", diagnosis.command()))
}
