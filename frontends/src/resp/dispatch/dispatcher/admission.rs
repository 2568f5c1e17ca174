//! Admission checks: one list for the fast and the slow path, in the order of Redis' errors.
//!
//! [`Dispatcher::check`] is that list. It never waits, so it stops at a [`SlowCheck`] that has
//! to. The fast path then gives up. The slow path runs the step, and resumes after it. Neither
//! path has a check of its own.

use std::io;
use std::ops::ControlFlow::{self, Break, Continue};
use std::time::{Duration, Instant};

use raftkv_storage::keyspace::{FeatureLevel, Reply};

use super::{Dispatcher, Flow, slots};
use crate::resp::commands::classify::Command;
use crate::resp::dispatch::follower;
use crate::resp::dispatch::pipeline::PipelineBatch;
use crate::resp::dispatch::request::{self, Call};
use crate::resp::dispatch::sink::Sink;
use crate::resp::errors::Failure;
use crate::resp::session::call_kind::CallKind;
use crate::services::metrics::commands::CallStatus;

/// The checks that may wait, in order.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub(super) enum SlowCheck {
    Start,
    /// Counts a request without a login, which must happen only once for each request.
    Login,
    Permission,
    OtherThreads,
    Leadership,
    Level,
}

/// The reason why a call is not admitted.
pub(super) enum NotAdmitted {
    Needs(SlowCheck),
    /// An error that counts as a rejected call, and fails an open transaction.
    Rejected(Failure),
    /// The reply of a data command, if it is known without the store.
    Answered(Reply),
}

impl Dispatcher<'_> {
    /// Returns whether a call is a data command outside MULTI, and so goes to the store by itself.
    #[inline(always)]
    pub(super) fn is_batched(&self, command: &Command) -> bool {
        command.kind == CallKind::Data && !self.session.transaction.queues(command.kind)
    }

    /// Runs the checks that follow `done`. `is_batched` is the result of [`Self::is_batched`].
    /// Sets `is_forwarded` if this follower may pass the call to the leader.
    #[inline(always)]
    pub(super) fn check(
        &mut self,
        call: &Call<'_>,
        done: SlowCheck,
        is_batched: bool,
        is_forwarded: &mut bool,
    ) -> Result<(), NotAdmitted> {
        let (Command { spec, kind, .. }, args) = (call.command, &call.args[1..]);
        let (shared, services) = (self.context.shared, &self.context.shared.backend.services);
        let is_queued = !is_batched && self.session.transaction.queues(kind);
        let unless = |passes, step| if passes { Ok(()) } else { Err(NotAdmitted::Needs(step)) };
        if done < SlowCheck::Login {
            self.session.refresh_login(shared, self.context.client);
            let login = &mut self.session.login;
            unless(login.caller().is_some() && login.admit(), SlowCheck::Login)?;
        }
        if done < SlowCheck::Permission {
            call.command
                .check_arity(args)
                .map_err(|it| slots::reject(services, call, it.into()))?;
            unless(self.gate.permits(&self.session, &call.command, args), SlowCheck::Permission)?;
        }
        if done < SlowCheck::OtherThreads {
            if services.has_strict_slots
                && !(is_batched && slots::serves_only_key(services, spec, args))
            {
                self.check_slots(call).map_err(NotAdmitted::Rejected)?;
            }
            request::check(shared, &self.session, call, is_queued)
                .map_err(|error| NotAdmitted::Rejected(error.into()))?;
            unless(!self.executor.must_poll(spec), SlowCheck::OtherThreads)?;
        }
        if done < SlowCheck::Leadership && is_batched && !self.executor.is_open() {
            unless(self.serves_as_follower(call), SlowCheck::Leadership)?;
            *is_forwarded = follower::forwards(self.context, spec);
        }
        if done < SlowCheck::Level && is_batched {
            // Invalid options cost no log entry, and are reported even without a quorum.
            spec.validate(args).map_err(NotAdmitted::Answered)?;
        }
        if done < SlowCheck::Level && (is_batched || is_queued || spec.is_session()) {
            let level = spec.required_level(args);
            let is_served =
                level == FeatureLevel::V1 || level <= shared.backend.store.feature_level();
            unless(is_served, SlowCheck::Level)?;
        }
        Ok(())
    }

    /// Runs all checks. Continues with whether the call is forwarded, unless it has been refused.
    pub(super) async fn admit(
        &mut self,
        sink: &mut impl Sink,
        pipeline: &mut PipelineBatch,
        call: &Call<'_>,
        is_silent: bool,
    ) -> io::Result<ControlFlow<Flow, bool>> {
        let Command { spec, resolved, kind, is_known } = call.command;
        let is_batched = self.is_batched(&call.command);
        let (mut stop, mut is_forwarded) = (NotAdmitted::Needs(SlowCheck::Start), false);
        while let NotAdmitted::Needs(step) = stop {
            let checked = match step {
                SlowCheck::Login if !self.session.login.admit() => {
                    return Ok(Break(Flow::Malformed));
                }
                SlowCheck::Start | SlowCheck::Login => Ok(()),
                SlowCheck::Permission => Box::pin(self.authorize(pipeline, call)).await,
                SlowCheck::OtherThreads => {
                    self.executor.poll_other_threads().await;
                    Ok(())
                }
                SlowCheck::Leadership => {
                    if self.executor.will_wait_for_leader() && !self.executor.has_key() {
                        self.execute(sink, pipeline, call.input).await?;
                    }
                    let refusal = self.executor.leadership_error(sink).await;
                    is_forwarded = refusal.is_some() && follower::forwards(self.context, spec);
                    if let Some(error) = refusal.filter(|_| !self.serves_as_follower(call)) {
                        Box::pin(self.refuse(sink, pipeline, call, error, is_silent)).await?;
                        return Ok(Break(Flow::Continue));
                    }
                    Ok(())
                }
                SlowCheck::Level => self.check_level(call, is_batched).await.map_or(Ok(()), Err),
            };
            match checked.and_then(|()| self.check(call, step, is_batched, &mut is_forwarded)) {
                Ok(()) => return Ok(Continue(is_forwarded)),
                Err(next) => stop = next,
            }
        }
        if let NotAdmitted::Answered(reply) = stop {
            self.finish_local(pipeline, call, CallStatus::of(&reply), Duration::ZERO);
            self.queue_reply(pipeline, reply, is_silent);
        } else if let NotAdmitted::Rejected(failure) = stop {
            let failure = Box::pin(self.fail(sink, pipeline, call, failure)).await?;
            let error = self.encode(failure, call);
            if is_known {
                self.recorder().reject(resolved);
            }
            let reply = self.session.transaction.refuse(kind, error);
            self.queue_reply(pipeline, reply, is_silent);
        }
        Ok(Break(Flow::Continue))
    }

    /// Checks a call against the latest users, which may take a round trip to the leader.
    async fn authorize(
        &mut self,
        pipeline: &mut PipelineBatch,
        call: &Call<'_>,
    ) -> Result<(), NotAdmitted> {
        let (Command { spec, kind, .. }, args) = (call.command, &call.args[1..]);
        // Later writes on this node must not overtake a subscription while the leader is asked.
        let caller =
            self.session.login.caller().filter(|_| matches!(kind, CallKind::Subscription(..)));
        if caller.is_some_and(|it| it.user().authorize(spec, args).is_ok()) {
            pipeline.begin_subscription_change(self.context);
        }
        let started = Instant::now();
        let checked = self.gate.authorize(&mut self.session, &call.command, args).await;
        self.executor.note_wait(started.elapsed());
        checked.map_err(|it| slots::reject(&self.context.shared.backend.services, call, it))
    }

    /// Stops a call that needs a higher feature level. The store would refuse its whole batch.
    async fn check_level(&mut self, call: &Call<'_>, is_batched: bool) -> Option<NotAdmitted> {
        let required = call.command.spec.required_level(&call.args[1..]);
        let error = self.executor.level_error(required).await?;
        Some(if is_batched {
            NotAdmitted::Answered(error)
        } else {
            NotAdmitted::Rejected(error.into())
        })
    }
}
