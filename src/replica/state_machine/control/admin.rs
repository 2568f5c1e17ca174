//! Cluster administration on the leader: feature level, clock offset and replicated flags.
//!
//! An operator's request is decided on reports that were requested after it arrived: a member may
//! have been rolled back, or its clock set, a moment ago.

use raftkv_raft::Raft;
use raftkv_storage::health::AdminAction;
use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::keyspace::{FeatureLevel, Keyspace, Reply};
use raftkv_storage::outcome::{Error, Unavailable};
use raftkv_storage::types::{Entry, Index, NodeId, Payload};

use super::halts;
use crate::state_machine::clock::Clock;
use crate::state_machine::context::ReplicaContext;
use crate::state_machine::leadership::Leadership;
use crate::state_machine::outbox::{Outbox, RequestId};
use crate::state_machine::peers::Peers;
use crate::state_machine::peers::report::Settings;
use crate::state_machine::writes::{Writes, capacity};

/// How long a request waits for the reports of all members.
const REPORTS_TIMEOUT_MS: u64 = 2_000;
/// The most requests that wait at once.
const PENDING_MAX: usize = 64;

/// The operators' requests that wait for reports.
#[derive(Debug)]
pub(super) struct Admin {
    pending: Vec<PendingAction>,
    /// Whether this node started without a log.
    began_empty: bool,
}

#[derive(Debug)]
struct PendingAction {
    request: RequestId,
    action: AdminAction,
    /// The monotonic time of its arrival.
    since_ms: u64,
}

impl Admin {
    pub(super) fn new(raft: &Raft) -> Self {
        Self { pending: Vec::new(), began_empty: raft.last().index == 0 }
    }

    /// Returns whether a new leader has to set its cluster's first feature level: it is the first
    /// leader, or an earlier one failed before it had replicated that entry.
    pub(super) fn is_founding(&self, raft: &Raft) -> bool {
        let is_command = |entry: &Entry| matches!(entry.payload, Payload::Command(_));
        // A stored log with the first leader's no-op may be an unused cluster of the first release,
        // which only an operator raises to the latest level.
        let is_unfinished =
            |term| term == raft.term() || self.began_empty || raft.term_at(2) != Some(term);
        raft.unapplied().next().is_some_and(|it| it.id.index == 1 && is_unfinished(it.id.term))
            && !raft.unapplied().any(is_command)
    }

    pub(super) fn has_requests(&self) -> bool {
        !self.pending.is_empty()
    }

    pub(super) fn submit(
        &mut self,
        request: RequestId,
        action: AdminAction,
        clock: &Clock,
        outbox: &mut Outbox,
    ) {
        if self.pending.len() == PENDING_MAX {
            return outbox.respond(request, Err(Error::Unavailable(Unavailable::Overloaded)));
        }
        self.pending.push(PendingAction { request, action, since_ms: clock.monotonic_ms() });
    }

    /// Decides the requests whose reports have arrived or timed out.
    pub(super) fn decide_requests(&mut self, writes: &mut Writes, cx: &mut ReplicaContext<'_>) {
        for pending in std::mem::take(&mut self.pending) {
            let request = pending.request;
            if cx.leadership.is_none() {
                cx.outbox.redirect(request, cx.raft.leader());
                continue;
            }
            match decide(&pending, cx) {
                Some(Ok(batch)) => {
                    let entry = AdminEntry::of_batch(&batch);
                    match (writes.append(request, batch, Vec::new(), cx), entry, pending.action) {
                        (true, Some(entry), _) => note_entry(cx.raft.last().index, entry, cx),
                        (true, _, AdminAction::SkipEntry(index)) => {
                            writes.refuse_script_reads(index, cx.outbox);
                        }
                        _ => {}
                    }
                }
                Some(Err(reply)) => cx.outbox.respond(request, Ok(vec![reply])),
                None => self.pending.push(pending),
            }
        }
    }
}

/// Returns the entry to propose for a request, or the reply if there is none. Returns `None` while
/// reports are outstanding.
fn decide(pending: &PendingAction, cx: &ReplicaContext<'_>) -> Option<Result<Batch, Reply>> {
    let is_silent = |id: &NodeId| !cx.peers.has_answered_since(*id, pending.since_ms);
    let silent: Vec<NodeId> = cx.raft.status().peers.into_keys().filter(is_silent).collect();
    if !silent.is_empty() && cx.clock.monotonic_ms() < pending.since_ms + REPORTS_TIMEOUT_MS {
        return None;
    }
    let entry = match pending.action {
        AdminAction::SkipEntry(index) => return Some(halts::plan_requested_skip(index, cx)),
        AdminAction::Upgrade => plan_upgrade(cx.applier.keyspace(), cx.peers, &silent),
        AdminAction::ResetClock => plan_clock_reset(cx.clock),
    };
    Some(entry.map(AdminEntry::batch))
}

/// Accounts for the entries that a new leader has yet to apply. Its first entry then raises a
/// feature level that is too low to serve, and a founder's sets the highest possible one.
///
/// That raise waits for no member. The voters that have elected this node support the level, and
/// any other member is refused until it does.
pub(super) fn become_leader(is_founder: bool, writes: &Writes, cx: &mut ReplicaContext<'_>) {
    let inherited: Vec<_> = cx.applier.unapplied(cx.raft).filter_map(decode).collect();
    for (index, entry) in inherited {
        note_entry(index, entry, cx);
    }
    // A founder's entry shares a write and a message with the one that names the cluster.
    let level = if is_founder { cx.peers.common_level() } else { FeatureLevel::PREVIOUS };
    if level > cx.applier.proposal_level() {
        propose(AdminEntry::Upgrade(level), writes, cx);
    }
    replicate_maxmemory(writes, cx);
    replicate_cache_flags(writes, cx);
}

/// On the leader, proposes the flags of the replicated settings if they have changed and the voters
/// agree on them. They share one entry, so eviction never starts before its policy is set.
pub(super) fn replicate_cache_flags(writes: &Writes, cx: &mut ReplicaContext<'_>) {
    let Some(leadership) = cx.leadership.as_mut() else { return };
    let flags = &cx.peers.cache_flags;
    if flags.fingerprint() != cx.applier.keyspace().cluster().cache_flags()
        && !leadership.has_logged_cache_flags
        && cx.peers.agree_on_cache_flags(cx.raft)
        && let (_, Some(payload)) = flags.flags_batch().into_parts(cx.clock.stamp(*cx.limits))
    {
        leadership.has_logged_cache_flags = writes.propose(payload, cx.raft).is_ok();
    }
}

/// On the leader, keeps the cluster's default equal to the voters' smallest `--maxmemory`.
pub(super) fn replicate_maxmemory(writes: &Writes, cx: &mut ReplicaContext<'_>) {
    bound_configured_maxmemory(writes, cx);
    let Some(leadership) = cx.leadership.as_ref() else { return };
    let applied = cx.applier.keyspace().cluster().default_maxmemory;
    let current = leadership.logged_maxmemory.unwrap_or(applied);
    let wanted = cx.peers.smallest_maxmemory(cx.raft).unwrap_or(0);
    if wanted == current {
        return;
    }
    // A voter that this node has never heard from may be the smallest one.
    let is_lower = current == 0 || (1..current).contains(&wanted);
    if is_lower || cx.peers.knows_all_voters(cx.raft) {
        propose(AdminEntry::DefaultMaxmemory(wanted), writes, cx);
    }
}

/// On the leader, lowers a `CONFIG SET maxmemory` that no majority of the voters can hold. It may
/// come from a backup, or from a time when they had more memory.
fn bound_configured_maxmemory(writes: &Writes, cx: &mut ReplicaContext<'_>) {
    let state = cx.applier.keyspace().cluster();
    let Some(configured) = state.configured_maxmemory.filter(|_| cx.leadership.is_some()) else {
        return;
    };
    let Some(most) = cx.peers.majority_bound(cx.raft, Settings::maxmemory_max) else { return };
    let is_change = |(_, entry)| matches!(entry, AdminEntry::SetMaxmemory(_));
    if !(1..=most).contains(&configured)
        && !cx.applier.is_offloaded()
        && !cx.applier.unapplied(cx.raft).filter_map(decode).any(is_change)
    {
        capacity::propose_maxmemory(most, writes, cx);
    }
}

/// On the leader, makes log time follow a step of the wall clocks without changing any TTL.
pub(super) fn follow_wall_clocks(writes: &Writes, cx: &mut ReplicaContext<'_>) {
    let Some(leadership) = cx.leadership.as_ref() else { return };
    cx.clock.start_if_agreed();
    // Inherited entries may still move the clock.
    let due = cx.clock.due_offset().filter(|_| cx.applied() >= leadership.inherited_index);
    if let Some(offset_ms) = due {
        propose(AdminEntry::SetClockOffset(offset_ms), writes, cx);
    }
}

/// On the leader, raises the key versions above a floor, unless the log does that already.
pub(super) fn raise_versions(floor: Index, writes: &Writes, cx: &mut ReplicaContext<'_>) {
    let is_due = |it: &Leadership| it.term == cx.raft.term() && it.logged_version_floor < floor;
    if cx.leadership.as_ref().is_some_and(is_due) && writes.can_propose() {
        propose(AdminEntry::RaiseVersions(floor), writes, cx);
    }
}

/// Proposes an entry for which no client waits.
fn propose(entry: AdminEntry, writes: &Writes, cx: &mut ReplicaContext<'_>) {
    if let (_, Some(payload)) = entry.batch().into_parts(cx.stamp())
        && let Ok(id) = writes.propose(payload, cx.raft)
    {
        note_entry(id.index, entry, cx);
    }
}

/// Accounts for an entry that a worker thread is applying, if it is administrative.
pub(crate) fn note_offloaded(entry: &Entry, cx: &mut ReplicaContext<'_>) {
    if let Some((index, entry)) = decode(entry) {
        note_entry(index, entry, cx);
    }
}

fn decode(entry: &Entry) -> Option<(Index, AdminEntry)> {
    let Payload::Command(payload) = &entry.payload else { return None };
    Some((entry.id.index, AdminEntry::decode(payload)?))
}

/// Accounts for an entry that will be applied before any that this node proposes from now on.
fn note_entry(index: Index, entry: AdminEntry, cx: &mut ReplicaContext<'_>) {
    match (entry, cx.leadership.as_mut()) {
        (AdminEntry::Upgrade(level), _) => cx.applier.note_upgrade(level),
        (AdminEntry::ResetClock(time_ms), _) => cx.clock.reset(index, time_ms),
        (AdminEntry::SetClockOffset(offset_ms), _) => cx.clock.note_offset(index, offset_ms),
        (AdminEntry::DefaultMaxmemory(bytes), Some(leadership)) => {
            leadership.logged_maxmemory = Some(bytes);
        }
        (AdminEntry::RaiseVersions(floor), Some(leadership)) => {
            leadership.logged_version_floor = floor.max(leadership.logged_version_floor);
        }
        _ => {}
    }
}

fn plan_upgrade(
    keyspace: &Keyspace,
    peers: &Peers,
    silent: &[NodeId],
) -> Result<AdminEntry, Reply> {
    let target = peers.own().unwrap_or_default().supported_level;
    let current = keyspace.cluster().level;
    if current >= target {
        return Err(Reply::Integer(current.0.into()));
    }
    let old = peers.iter().filter(|(_, peer)| peer.supported_level() < target);
    let old = old.filter(|(id, _)| !silent.contains(id)).map(|(id, peer)| {
        let level = peer.supported_level();
        format!("node {id} is too old (it supports level {level}): update its binary")
    });
    let silent = silent.iter().map(|id| match peers.refusal(*id) {
        Some(reason) => reason.to_owned(),
        None => format!("node {id} is unreachable: start it"),
    });
    let obstacles = old.chain(silent).collect::<Vec<_>>().join("; ");
    if obstacles.is_empty() {
        return Ok(AdminEntry::Upgrade(target));
    }
    Err(Reply::error(format!("ERR cannot upgrade to feature level {target}: {obstacles}")))
}

fn plan_clock_reset(clock: &Clock) -> Result<AdminEntry, Reply> {
    let reason = "ERR no majority of the nodes' clocks agrees: correct the clocks first";
    let agreed_ms = clock.agreed_ms().ok_or(Reply::error(reason))?;
    Ok(AdminEntry::SetClockOffset(clock.offset_back_to(agreed_ms)))
}
