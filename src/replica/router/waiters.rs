//! The blocking jobs of one follower, and the delivery of their wake-ups.
//!
//! A wake-up needs no message of its own. The leader answers the follower's attempt with nil, and
//! the follower retries if its client still waits, as every release does. The job stays blocked in
//! the replica meanwhile, so it keeps its place, and the retry continues it.

use std::collections::BTreeMap;

use super::message::Tag;
use super::output::JobId;
use crate::state_machine::RequestId;

#[derive(Debug)]
struct Waiter {
    /// The follower's attempt that the job currently stands for.
    tag: Tag,
    /// The job's ID in the replica, once it has been submitted.
    request: Option<RequestId>,
    is_cancelled: bool,
}

/// The blocking jobs that have no outcome yet.
#[derive(Debug, Default)]
pub(super) struct Waiters {
    waiters: BTreeMap<JobId, Waiter>,
    jobs: BTreeMap<RequestId, JobId>,
}

impl Waiters {
    pub(super) fn insert(&mut self, job: JobId) {
        self.waiters.insert(job, Waiter { tag: job.tag, request: None, is_cancelled: false });
    }

    pub(super) fn contains(&self, job: &JobId) -> bool {
        self.waiters.contains_key(job)
    }

    pub(super) fn note_submitted(&mut self, job: JobId, request: RequestId) {
        if let Some(waiter) = self.waiters.get_mut(&job) {
            waiter.request = Some(request);
            self.jobs.insert(request, job);
        }
    }

    /// Removes a job, if it is a blocking one. Returns the attempt that its outcome answers.
    pub(super) fn remove(&mut self, job: JobId) -> Tag {
        let Some(waiter) = self.waiters.remove(&job) else { return job.tag };
        waiter.request.and_then(|request| self.jobs.remove(&request));
        waiter.tag
    }

    /// Returns the attempt that a request of the replica currently stands for.
    pub(super) fn attempt_of(&self, request: RequestId) -> Option<JobId> {
        self.jobs.get(&request).map(|job| JobId { tag: self.waiters[job].tag, ..*job })
    }

    /// Lets a retry continue the job of the previous attempt, if `confirm` accepts that job.
    pub(super) fn resume(&mut self, retry: JobId, confirm: impl FnOnce(RequestId) -> bool) -> bool {
        let Some(attempt) = retry.tag.attempt.checked_sub(1) else { return false };
        let Some((_, waiter)) = self.find(JobId { tag: Tag { attempt, ..retry.tag }, ..retry })
        else {
            return false;
        };
        let is_resumed = waiter.request.is_some_and(confirm);
        if is_resumed {
            waiter.tag = retry.tag;
        }
        is_resumed
    }

    /// Returns the job that stands for an attempt, unless it was cancelled before.
    pub(super) fn cancel(&mut self, attempt: JobId) -> Option<JobId> {
        let (job, waiter) = self.find(attempt)?;
        waiter.is_cancelled = true;
        Some(*job)
    }

    /// Returns all jobs that were not cancelled before.
    pub(super) fn cancel_all(&mut self) -> impl Iterator<Item = JobId> {
        self.waiters.iter_mut().filter_map(|(job, waiter)| {
            (!std::mem::replace(&mut waiter.is_cancelled, true)).then_some(*job)
        })
    }

    fn find(&mut self, attempt: JobId) -> Option<(&JobId, &mut Waiter)> {
        let first = JobId { tag: Tag { attempt: 0, ..attempt.tag }, ..attempt };
        let mut of_request = self.waiters.range_mut(first..=attempt);
        of_request.rfind(|(_, waiter)| waiter.tag == attempt.tag && !waiter.is_cancelled)
    }
}
