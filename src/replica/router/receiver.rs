//! The leader's side: turns the frames of one follower into jobs, and returns their outcomes.
//!
//! A forwarded request is never forwarded again: a node that does not lead refuses it. The
//! follower's blocked clients are cancelled when its link ends or it falls silent for an election
//! timeout.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::changes::NOBODY;
use raftkv_storage::keyspace::command::ReadReport;
use raftkv_storage::keyspace::dedup::DedupId;
use raftkv_storage::outcome::{Error, Unavailable};
use raftkv_storage::types::{Index, NodeId, Term};

use super::holds::LONG_PAUSE_MS;
use super::link::Link;
use super::message::{Frame, Progress, ToFollower, ToLeader};
use super::output::{JobId, Output, Work};
use super::upstream::leader_level;
use super::waiters::Waiters;
use crate::limits::Limits;
use crate::state_machine::{Input, Outcome, Replica, RequestId};

/// Added to the size of each job, so that the limit on bytes also bounds their number.
pub(super) const JOB_OVERHEAD_BYTES: usize = 512;

/// A link that is silent for this long has missed two pings, so its frames may have been delayed.
const STALL_TICKS: u32 = 60;
/// Those frames are expected to arrive within this time after the first of them.
const BACKLOG_TICKS: u32 = 30;

/// A pause of this process that is at least this long counts as a stall of every link.
const STALL_PAUSE_MS: u64 = 100;

/// Returns the size limit of the replies to one forwarded batch.
pub fn reply_bytes_max(limits: Limits) -> usize {
    4 * limits.waiting_bytes()
}

/// The state for one follower.
#[derive(Debug)]
pub(super) struct Receiver {
    peer: NodeId,
    link: Option<Link>,
    /// The ID of the last link, which may have been closed.
    last_link: Option<u64>,
    /// The term in which the link was opened.
    opened_in: Term,
    silent_ticks: u32,
    /// For this many more ticks, a frame may be one that a stall of the link has delayed.
    backlog_ticks: u32,
    /// Whether the follower has been unreachable since the last frame, and not merely idle.
    is_cut_off: bool,
    /// For this many more ticks, a write may be so old that its client has repeated it elsewhere.
    /// It may have waited in the link, or on a paused follower whose clock has stood still.
    stale_ticks: u32,
    /// The number of writes refused for those two reasons, since the router last took it.
    pub(super) repeats: u32,
    /// The batches among the jobs that the follower has cancelled.
    withdrawn: BTreeSet<JobId>,
    owes_status: bool,
    /// The progress that was last sent, while the follower wants it.
    progress: Option<Progress>,
    /// The sizes and IDs of the unfinished jobs, those of earlier links included.
    jobs: BTreeMap<JobId, (usize, Option<DedupId>)>,
    /// The total size of `jobs`, and the limit on that total.
    pub(super) job_bytes: usize,
    pub(super) job_bytes_max: usize,
    pub(super) reply_bytes_max: usize,
    pub(super) waiters: Waiters,
}

impl Receiver {
    pub(super) fn new(peer: NodeId, limits: Limits) -> Self {
        Self {
            peer,
            link: None,
            last_link: None,
            opened_in: 0,
            silent_ticks: 0,
            backlog_ticks: 0,
            is_cut_off: false,
            stale_ticks: 0,
            repeats: 0,
            withdrawn: BTreeSet::new(),
            owes_status: false,
            progress: None,
            jobs: BTreeMap::new(),
            job_bytes: 0,
            job_bytes_max: 0,
            reply_bytes_max: reply_bytes_max(limits),
            waiters: Waiters::default(),
        }
    }

    pub(super) fn handle_frame(
        &mut self,
        Frame { link: id, sequence, message }: Frame<ToLeader>,
        replica: &mut Replica,
        output: &mut VecDeque<Output>,
    ) {
        if sequence == 0 {
            self.close(replica, output);
            (self.link, self.opened_in) = (Some(Link::new(id)), replica.raft().term());
        }
        if let Some(link) = self.link.as_mut().filter(|link| link.id() == id) {
            if link.receive(sequence) {
                if std::mem::take(&mut self.silent_ticks) >= STALL_TICKS && sequence > 0 {
                    self.backlog_ticks = BACKLOG_TICKS;
                }
                // A process numbers its links consecutively, from a random start.
                let previous = self.last_link.replace(id);
                let has_restarted = previous.is_none_or(|it| id.wrapping_sub(it) > u32::MAX.into());
                if std::mem::take(&mut self.is_cut_off) && !has_restarted {
                    self.stale_ticks = BACKLOG_TICKS;
                }
                return self.handle_message(id, message, replica, output);
            }
            self.close(replica, output);
        }
        output.push_back(Output::ToFollower(self.peer, Link::new(id).frame(ToFollower::Reset)));
    }

    pub(super) fn note_pause(&mut self, paused_ms: u64) {
        // A process that is paused again and again must still take first attempts in between.
        if paused_ms >= STALL_PAUSE_MS && self.backlog_ticks == 0 {
            self.backlog_ticks = BACKLOG_TICKS;
        }
        if paused_ms >= LONG_PAUSE_MS && self.stale_ticks == 0 {
            self.stale_ticks = BACKLOG_TICKS;
        }
    }

    /// Returns whether the follower has cancelled a job, or has lost the link for its response. It
    /// then repeats the request if a client still waits.
    pub(super) fn is_withdrawn(&self, job: JobId) -> bool {
        let link = self.link.as_ref().map(|link| (self.peer, link.id()));
        job.source != link || self.withdrawn.contains(&job)
    }

    fn handle_message(
        &mut self,
        link: u64,
        message: ToLeader,
        replica: &mut Replica,
        output: &mut VecDeque<Output>,
    ) {
        let source = Some((self.peer, link));
        match message {
            ToLeader::Ping { is_eager, wants_progress } => {
                self.owes_status = true;
                self.progress = wants_progress.then(Progress::default);
                // Never tell a standby of each commit at once: every write would cost messages.
                let configuration = replica.raft().configuration();
                let is_eager = is_eager && !replica.roster().is_standby(self.peer, configuration);
                replica.handle(Input::Eager(self.peer, is_eager));
                if wants_progress {
                    replica.handle(Input::ReplicateToAll);
                }
            }
            ToLeader::Execute { tag, dedup_id, batch } => {
                let job = JobId { source, tag };
                if self.stale_ticks > 0 && batch.has_writes() && !self.jobs.contains_key(&job) {
                    // The follower retries, unless the client has left.
                    self.repeats = self.repeats.saturating_add(1);
                    self.complete(job, 0, Err(Error::NoLeader), output);
                } else if self.admit(job, batch.size(), dedup_id, replica, output) {
                    let mut batch = Arc::unwrap_or_clone(batch);
                    batch.set_origin(NOBODY);
                    batch.limit_reply_bytes(self.reply_bytes_max);
                    if let Some(dedup_id) = dedup_id {
                        batch.set_dedup_id(dedup_id);
                    }
                    output.push_back(Output::Job(job, Work::Batch(batch)));
                }
            }
            ToLeader::Block { tag, call } => {
                let job = JobId { source, tag };
                let heartbeat_ticks = replica.raft().options().heartbeat_ticks;
                if self.waiters.resume(job, |it| replica.wakeups().confirm(it, heartbeat_ticks)) {
                    self.respond(job, ToFollower::Blocked { tag, pinned: None }, output);
                } else if self.backlog_ticks > 0 && tag.attempt == 0 && call.call.spec.is_write() {
                    // The client may have left meanwhile. If not, the follower retries.
                    self.repeats = self.repeats.saturating_add(1);
                    self.complete(job, 0, Err(Error::NoLeader), output);
                } else if self.admit(job, call.size(), call.dedup_id, replica, output) {
                    self.waiters.insert(job);
                    output.push_back(Output::Job(job, Work::Blocking(Box::new(call), NOBODY)));
                }
            }
            ToLeader::Cancel(tag) => {
                let job = JobId { source, tag };
                let is_batch = |job: &_| self.jobs.contains_key(job) && !self.waiters.contains(job);
                let batch = Some(job).filter(is_batch);
                self.withdrawn.extend(batch);
                output.extend(batch.or_else(|| self.waiters.cancel(job)).map(Output::Unblock));
            }
        }
    }

    /// Registers a job. Returns false if it is running already, may be a duplicate that the
    /// deduplication table would not recognise, or was refused for lack of memory.
    fn admit(
        &mut self,
        job: JobId,
        bytes: usize,
        dedup_id: Option<DedupId>,
        replica: &mut Replica,
        output: &mut VecDeque<Output>,
    ) -> bool {
        let bytes = bytes + JOB_OVERHEAD_BYTES;
        if self.jobs.contains_key(&job) {
            return false;
        }
        if let Some(id) = dedup_id {
            let is_forgotten = replica.keyspace().cluster().may_have_forgotten(id);
            if id.attempt > 0 && is_forgotten {
                self.complete(job, 0, Err(Error::Unknown), output);
                return false;
            }
            // A first attempt may have been delayed while another leader executed its retry. An
            // unapplied entry may drop that retry's record, and only retries are checked at apply.
            if id.attempt == 0
                && self.opened_in != replica.raft().term()
                && (is_forgotten || predates_term(id, replica))
            {
                self.close(replica, output);
                return false;
            }
        }
        if self.job_bytes + bytes > self.job_bytes_max {
            self.complete(job, 0, Err(Error::Unavailable(Unavailable::Overloaded)), output);
            return false;
        }
        self.job_bytes += bytes;
        self.jobs.insert(job, (bytes, dedup_id));
        true
    }

    pub(super) fn unfinished_writes(&self) -> impl Iterator<Item = DedupId> {
        self.jobs.values().filter_map(|(_, id)| *id)
    }

    pub(super) fn complete(
        &mut self,
        job: JobId,
        applied: Index,
        mut outcome: Outcome,
        output: &mut VecDeque<Output>,
    ) {
        if let Ok(replies) = &mut outcome {
            limit_size(replies, self.reply_bytes_max);
        }
        self.job_bytes -= self.jobs.remove(&job).map_or(0, |(bytes, _)| bytes);
        assert_eq!(self.jobs.is_empty(), self.job_bytes == 0, "the size of the jobs is wrong");
        self.withdrawn.remove(&job);
        let tag = self.waiters.remove(job);
        self.respond(job, ToFollower::Response { tag, applied, outcome }, output);
    }

    /// Makes the follower repeat a blocking request, if its client still waits.
    pub(super) fn wake(&mut self, request: RequestId, output: &mut VecDeque<Output>) {
        if let Some(attempt @ JobId { tag, .. }) = self.waiters.attempt_of(request) {
            let outcome = Ok(vec![Reply::NullArray]);
            self.respond(attempt, ToFollower::Response { tag, applied: 0, outcome }, output);
        }
    }

    /// Sends a message about a job, unless the job's link has ended.
    pub(super) fn respond(
        &mut self,
        job: JobId,
        message: ToFollower,
        output: &mut VecDeque<Output>,
    ) {
        if let Some(link) = &mut self.link
            && job.source == Some((self.peer, link.id()))
        {
            output.push_back(Output::ToFollower(self.peer, link.frame(message)));
        }
    }

    /// Answers the last ping, and reports changes of progress.
    pub(super) fn advance(&mut self, replica: &Replica, output: &mut VecDeque<Output>) {
        let (Some(link), Some(level)) = (&mut self.link, leader_level(replica)) else { return };
        let progress = self.progress.as_ref().map(|_| Progress::of(replica.raft()));
        if std::mem::take(&mut self.owes_status) || progress != self.progress {
            self.progress.clone_from(&progress);
            let status = link.frame(ToFollower::Status { level, progress });
            output.push_back(Output::ToFollower(self.peer, status));
        }
    }

    pub(super) fn tick(&mut self, replica: &mut Replica, output: &mut VecDeque<Output>) {
        self.silent_ticks = self.silent_ticks.saturating_add(1);
        self.backlog_ticks = self.backlog_ticks.saturating_sub(1);
        self.stale_ticks = self.stale_ticks.saturating_sub(1);
        self.is_cut_off |= self.silent_ticks >= STALL_TICKS && !replica.reaches(self.peer);
        // The link stays open: the follower may be idle, or sending a large request.
        if self.silent_ticks == replica.raft().options().election_ticks.start {
            self.release(replica, output);
        }
    }

    pub(super) fn close(&mut self, replica: &mut Replica, output: &mut VecDeque<Output>) {
        self.link = None;
        self.release(replica, output);
    }

    /// Drops the state that lasts only while the follower is responsive.
    fn release(&mut self, replica: &mut Replica, output: &mut VecDeque<Output>) {
        output.extend(self.waiters.cancel_all().map(Output::Unblock));
        self.progress = None;
        replica.handle(Input::Eager(self.peer, false));
    }
}

/// Returns whether an earlier leader than this node may have logged an attempt at a request.
fn predates_term(id: DedupId, replica: &Replica) -> bool {
    replica.inherited_index().is_some_and(|index| id.preceding_index() < index)
}

/// Replaces the large replies that exceed a budget. Replies share stored values, but sending copies
/// them, so a short request could otherwise exhaust the leader's memory.
fn limit_size(replies: &mut [Reply], bytes_max: usize) {
    const SMALL_BYTES: usize = 256;
    let mut total = 0;
    for reply in replies {
        let bytes = reply.bytes();
        if bytes <= SMALL_BYTES || total + bytes <= bytes_max || ReadReport::is_report(reply) {
            total += bytes;
        } else {
            *reply = Reply::error(format!(
                "TIMEOUT The command ran, but its reply exceeds the limit of {bytes_max} bytes per \
                 forwarded batch; read less at once"
            ));
        }
    }
}
