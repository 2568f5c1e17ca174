//! Submits the batches of a pipeline in order, and hands out their replies.
//!
//! Consecutive batches are [joined](Batch::join) into one request where that saves a sync. A
//! pipeline has one request in flight, and the store may answer just a prefix of it. The rest is
//! submitted once those replies are in the sink, which bounds their memory. After an error nothing
//! is submitted.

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
    /// Loads a pipeline's steps for submission. Replies that have not been taken yet are kept.
    pub(super) fn load(&mut self, steps: Vec<Step>, open_watch: Option<usize>) {
        (self.next, self.window) = (0, steps.len());
        (self.steps, self.open_watch) = (steps, open_watch);
    }

    /// Returns whether the next reply needs [`Submitter::submit`].
    pub(super) fn is_drained(&self) -> bool {
        self.replies.len() == 0 && self.error.is_none()
    }

    /// Returns whether every command has failed, or its reply has been taken.
    pub(super) fn is_done(&self) -> bool {
        self.error.is_some() || self.replies.len() == 0 && self.next == self.steps.len()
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

    pub(super) fn next_batches(&self) -> Vec<&Batch> {
        let steps = self.joinable().or_else(|| self.steps.get(self.next..=self.next));
        steps.into_iter().flatten().map(|step| &*step.batch).collect()
    }

    /// Returns whether the next reply is due to a command of the request that has failed.
    pub(super) fn has_failed_commands(&self) -> bool {
        self.failed > 0
    }

    /// Drops the next step, which the caller runs by other means.
    pub(super) fn skip_step(&mut self) {
        self.next += 1;
    }

    /// Returns whether the first step is a blocking command that makes its attempt itself. The
    /// other steps are then dropped.
    pub(super) fn keep_lone_attempt(&mut self) -> bool {
        let is_lone = self.steps[0].kind == StepKind::Attempt && self.joinable().is_none();
        if is_lone {
            self.steps.truncate(1);
        }
        is_lone
    }

    /// Drops the steps that are not answered, and the last `unused` replies.
    pub(super) fn end_early(&mut self, unused: usize) {
        self.next = self.steps.len();
        if unused > 0 {
            let kept = self.replies.len() - unused;
            self.replies = Vec::from_iter(self.replies.by_ref().take(kept)).into();
        }
    }

    /// Submits the next request.
    pub(super) async fn submit(
        &mut self,
        session: &Session,
        executor: &mut Executor<'_>,
        sink: &mut impl Sink,
    ) {
        let result = match self.joinable().map(<[Step]>::to_vec) {
            Some(steps) => Box::pin(self.submit_joined(steps, executor, sink)).await,
            None => self.submit_alone(executor, sink).await,
        };
        self.accept(session, result, executor.take_submitted());
    }

    #[inline]
    pub(super) fn accept(
        &mut self,
        session: &Session,
        result: Result<Vec<Reply>, Error>,
        submitted: Submitted,
    ) {
        self.submitted = Submitted { commands: result.as_ref().map_or(0, Vec::len), ..submitted };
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
        let step = &mut self.steps[self.next];
        let mut batch = std::mem::take(Arc::make_mut(&mut step.batch));
        // Dispatch has already redirected the commands that a follower must not serve.
        if step.kind == StepKind::Commands && !batch.is_atomic() {
            batch.allow_follower_read();
            executor.allow_prefix(&mut batch);
        }
        let (commands, copy) = (batch.len(), batch.divisible());
        let replies = executor.submit(sink, batch).await.inspect_err(|_| self.failed = commands)?;
        if replies.len() == commands {
            self.next += 1;
        } else {
            step.batch = Arc::new(remainder(copy, replies.len()));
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

    /// Takes the next reply, if it has arrived.
    #[inline]
    pub(super) fn try_take(&mut self) -> Option<Reply> {
        self.replies.next()
    }

    /// Frees the reply buffer after a batch of several commands. All replies must have been taken.
    #[inline]
    pub(super) fn shrink(&mut self) {
        if self.submitted.commands > 1 {
            self.replies = Replies::default();
        }
    }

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

/// Returns the commands that the store has left out, given the result of [`Batch::divisible`].
#[cold]
pub(super) fn remainder(copy: Option<Batch>, answered: usize) -> Batch {
    let copy = copy.filter(|batch| (1..batch.len()).contains(&answered));
    let mut rest = copy.expect("the store must reply to each command");
    rest.skip(answered);
    rest
}
