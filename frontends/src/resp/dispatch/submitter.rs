//! Submits the batches of a pipeline in order, and hands out their replies.
//!
//! Consecutive batches are [joined](Batch::join) into one request where that saves a sync. Only one
//! request is in flight, and the store may answer just a prefix of it. The rest is submitted once
//! those replies are in the sink, which bounds their memory. After an error nothing is submitted.

use std::sync::Arc;

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::{Batch, Step, StepKind};
use raftkv_storage::outcome::Error;

use super::executor::Executor;
use super::recorder::Submitted;
use super::sink::Sink;
use crate::large::Replies;
use crate::resp::session::Session;

/// After a partial answer, the next request joins this many steps per answered one. Sending all of
/// the rest each time could take quadratic work.
const WINDOW_GROWTH: usize = 32;

/// The batches that have not been answered, and the replies that have not been taken.
#[derive(Debug, Default)]
pub(super) struct Submitter {
    /// The batch of a pipeline that has only one.
    only: Option<Batch>,
    steps: Vec<Step>,
    /// The first step that is not answered.
    next: usize,
    /// The most steps of the next request.
    window: usize,
    /// The first WATCH step whose transaction is yet to arrive.
    open_watch: Option<usize>,
    replies: Replies,
    error: Option<Error>,
    /// The commands of the failed request that have not been given its error.
    failed: usize,
    submitted: Submitted,
}

impl Submitter {
    /// Takes the steps of a pipeline, and the batch that follows them.
    pub(super) fn new(mut steps: Vec<Step>, last: Batch, open_watch: Option<usize>) -> Self {
        let mut only = Some(last).filter(|last| !last.is_empty());
        if let Some(last) = only.take_if(|_| !steps.is_empty()) {
            steps.push(Step::new(last, StepKind::Commands));
        }
        Self { only, window: steps.len(), steps, open_watch, ..Self::default() }
    }

    /// Returns whether the next reply needs [`Submitter::submit`].
    pub(super) fn is_drained(&self) -> bool {
        self.replies.len() == 0 && self.error.is_none()
    }

    /// Returns whether every command has failed, or its reply has been taken.
    pub(super) fn is_done(&self) -> bool {
        self.error.is_some()
            || self.replies.len() == 0 && self.only.is_none() && self.next == self.steps.len()
    }

    /// Returns whether a step is a WATCH whose versions the session must keep. It is never joined:
    /// a version would not show a later write of the same entry.
    pub(super) fn is_open_watch(&self, step: usize) -> bool {
        self.open_watch.is_some_and(|first| first <= step)
            && self.steps[step].kind == StepKind::Watch
    }

    /// Returns the steps of the next request, if they are to be joined.
    pub(super) fn joinable(&self) -> Option<&[Step]> {
        let closed = (self.next..self.steps.len()).take_while(|step| !self.is_open_watch(*step));
        let steps = Step::prefix(&self.steps[self.next..], closed.take(self.window).count());
        Step::should_join(steps).then_some(steps)
    }

    /// Returns the batches of the next request.
    pub(super) fn next_batches(&self) -> Vec<&Batch> {
        let steps = self.joinable().or_else(|| self.steps.get(self.next..=self.next));
        steps.into_iter().flatten().map(|step| &*step.batch).chain(&self.only).collect()
    }

    /// Returns whether the next reply is due to a command of the request that has failed.
    pub(super) fn has_failed_commands(&self) -> bool {
        self.failed > 0
    }

    /// Drops the next step, which the caller runs by other means.
    pub(super) fn skip_step(&mut self) {
        self.next += 1;
    }

    /// Submits the next request.
    pub(super) async fn submit(
        &mut self,
        session: &mut Session,
        executor: &mut Executor<'_>,
        sink: &mut impl Sink,
    ) {
        let result = match self.joinable().map(<[Step]>::to_vec) {
            Some(steps) => Box::pin(self.submit_joined(steps, executor, sink)).await,
            None => self.submit_alone(executor, sink).await,
        };
        let commands = result.as_ref().map_or(0, Vec::len);
        self.submitted = Submitted { commands, ..executor.take_submitted() };
        match result {
            Ok(replies) => {
                session.login.note_replies(&replies);
                self.replies = replies.into();
            }
            Err(error) => self.error = Some(error),
        }
    }

    async fn submit_alone(
        &mut self,
        executor: &mut Executor<'_>,
        sink: &mut impl Sink,
    ) -> Result<Vec<Reply>, Error> {
        let (mut batch, kind) = match self.only.take() {
            Some(batch) => (batch, StepKind::Commands),
            None => {
                let step = &mut self.steps[self.next];
                (Arc::unwrap_or_clone(std::mem::take(&mut step.batch)), step.kind)
            }
        };
        // Dispatch has already redirected the commands that a follower must not serve.
        if kind == StepKind::Commands && !batch.is_atomic() {
            batch.allow_follower_read();
        }
        let commands = batch.len();
        let result = executor.submit_divisible(sink, batch).await;
        let (replies, rest) = result.inspect_err(|_| self.failed = commands)?;
        match (self.steps.get_mut(self.next), rest) {
            (None, rest) => self.only = rest,
            (Some(step), Some(rest)) => step.batch = Arc::new(rest),
            (Some(_), None) => self.next += 1,
        }
        Ok(replies)
    }

    async fn submit_joined(
        &mut self,
        steps: Vec<Step>,
        executor: &mut Executor<'_>,
        sink: &mut impl Sink,
    ) -> Result<Vec<Reply>, Error> {
        let (first, batch) = (self.next, Batch::join(steps));
        let commands = batch.len();
        let replies = executor.submit(sink, batch).await.inspect_err(|_| self.failed = commands)?;
        assert!((1..=commands).contains(&replies.len()), "the store must answer a prefix");
        let mut answered = replies.len();
        while answered > 0 {
            let batch = &mut self.steps[self.next].batch;
            if answered < batch.len() {
                Arc::make_mut(batch).skip(answered);
                break;
            }
            answered -= batch.len();
            self.next += 1;
        }
        self.window = WINDOW_GROWTH * (self.next - first).max(1);
        Ok(replies)
    }

    /// Returns the replies that have not been taken, or the error of all remaining commands.
    pub(super) fn result(&self) -> Result<&[Reply], &Error> {
        self.error.as_ref().map_or(Ok(self.replies.as_slice()), Err)
    }

    /// Takes the next reply.
    pub(super) fn take(&mut self) -> Result<Reply, &Error> {
        match &self.error {
            Some(error) => {
                self.failed = self.failed.saturating_sub(1);
                Err(error)
            }
            None => Ok(self.replies.next().expect("the store must reply to each command")),
        }
    }

    /// Takes the replies to the next `count` commands, which belong to one request.
    pub(super) fn take_many(&mut self, count: usize) -> Result<Vec<Reply>, &Error> {
        match &self.error {
            Some(error) if count > 0 => {
                self.failed = self.failed.saturating_sub(count);
                Err(error)
            }
            _ => {
                let next = |_| self.replies.next().expect("the store must reply to each command");
                Ok((0..count).map(next).collect())
            }
        }
    }

    /// Returns the timing of the last request.
    pub(super) fn submitted(&self) -> Submitted {
        self.submitted
    }

    /// As [`Submitter::submitted`], for a command that is recorded on its own. Only the first such
    /// command of a request may enter the slow log.
    pub(super) fn share_submitted(&mut self) -> Submitted {
        let submitted = self.submitted;
        self.submitted.is_repeat = true;
        submitted
    }
}
