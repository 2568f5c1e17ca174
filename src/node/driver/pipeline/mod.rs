//! The I/O of the [request path](raftkv_replica::requests), which makes all decisions.
//!
//! | Module | Job |
//! |---|---|
//! | `host` | Gives the path the time and the state of the disk, and takes its output |
//! | `replies` | Wakes the clients of an iteration together |
//! | `forwarding`, `offers` | The streams of the router, and the large replies on them |
//! | `followers` | The replication progress for WAIT |

mod followers;
mod forwarding;
mod host;
mod offers;
mod replies;

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use raftkv_frontends::metrics::Defence;
use raftkv_frontends::resp::sentinel::HOLD_AFTER_LEADING_MS;
use raftkv_frontends::{Followers, Routing};
use raftkv_replica::requests::Requests;
use raftkv_replica::router::{JobId, Router};
use raftkv_replica::{Effects, Input, Outcome, Replica, RequestId};
use raftkv_storage::types::NodeId;
use raftkv_transport::forward::{Event, Streams};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use crate::process::clock;
use crate::requests::client::{Arrival, Client, Responder};
use crate::shared::NodeShared;
use followers::FollowerProgress;
use forwarding::Forwarding;
pub(super) use host::PipelineContext;
use host::{NodeHost, Outlets};
use replies::Replies;

/// All requests that have been received and not yet answered, and the ways to their clients.
#[derive(Debug)]
pub(crate) struct RequestPipeline {
    requests: Requests<Client>,
    outlets: Outlets,
    followers: FollowerProgress,
    /// A reused buffer for the requests that are due.
    due: Vec<Arrival>,
    /// The outcomes of jobs that have ended on worker threads. The router bounds their number.
    finished: mpsc::UnboundedSender<(JobId, Outcome)>,
    outcomes: mpsc::UnboundedReceiver<(JobId, Outcome)>,
    /// Whether the leader was withholding a queue at the last tick.
    withholds_jobs: bool,
}

impl RequestPipeline {
    pub(crate) fn new(mut router: Router, streams: Streams, shared: Arc<NodeShared>) -> Self {
        let routes_all = shared.routing == Routing::Forward;
        if routes_all {
            router.keep_link_open();
        }
        // In redirect mode too, a follower with a Sentinel port forwards scripts that write.
        if shared.has_sentinel {
            router.hold_after_leading(HOLD_AFTER_LEADING_MS);
        }
        let (budget, (finished, outcomes)) =
            (Arc::clone(&shared.working_memory), mpsc::unbounded_channel());
        Self {
            requests: Requests::new(router, routes_all, budget, Instant::now()),
            outlets: Outlets {
                replies: Replies::new(Arc::clone(&shared)),
                forwarding: Forwarding::new(streams, Arc::clone(&shared)),
                shared,
                needs_iteration: false,
                has_counted_hold: false,
            },
            followers: FollowerProgress::default(),
            due: Vec::new(),
            finished,
            outcomes,
            withholds_jobs: false,
        }
    }

    /// Starts the waiting requests that can continue, and then those that group commit releases.
    pub(super) fn submit(&mut self, context: &mut PipelineContext<'_>) {
        let Self { requests, outlets, due, .. } = self;
        let host = &mut NodeHost { outlets, context };
        if requests.has_waiting() || host.context.disk.is_full() {
            requests.resume(host);
        }
        follow_router(requests, host);
        host.outlets.shared.queue.take_due(due, host.context.now);
        if !due.is_empty() {
            // Other threads add requests while this one is stalled. With the time from the start of
            // the iteration, their TTLs would start before they were sent.
            let now_us = clock::now_us();
            host.context.replica.handle(Input::Clocks(clock::wall_ms(), now_us));
            let stall = Duration::from_micros(now_us.saturating_sub(host.context.now_us));
            requests.note_stall(stall, host);
            due.drain(..).for_each(|arrival| requests.accept(arrival, host));
            follow_router(requests, host);
        }
        let is_full = context.disk.is_full() || context.replica.awaits_evictions();
        if is_full || requests.has_postponed() {
            outlets.shared.queue.record_write_stall(context.now);
        }
    }

    /// Takes the outcomes out of `effects` and delivers them. `is_listening` means that this node
    /// has subscribers or tracking clients.
    pub(super) fn complete(
        &mut self,
        effects: &mut Effects,
        is_listening: bool,
        context: &mut PipelineContext<'_>,
    ) {
        let Self { requests, outlets, .. } = self;
        let host = &mut NodeHost { outlets, context };
        effects.blocked.iter().for_each(|id| requests.note_blocked(*id, host.context.replica));
        effects.positions.iter().for_each(|(id, position)| requests.place(*id, *position));
        requests.router.set_listening(is_listening);
        if !effects.outcomes.is_empty() {
            effects.outcomes.drain(..).for_each(|(id, it)| requests.complete(id, it, host));
        }
        if !effects.offloaded_reads.is_empty() {
            for reads in effects.offloaded_reads.drain(..) {
                if let Some(request) = requests.offload(reads.request, host) {
                    host.context
                        .workers
                        .read_keys(Responder(request, self.finished.clone()), reads);
                }
            }
        }
        self.followers.publish(host.context.replica.raft());
        host.outlets.needs_iteration = false;
        requests.router.advance(host.context.replica);
        host.outlets.observe_router(&mut requests.router);
        follow_router(requests, host);
        outlets.forwarding.flush();
        outlets.replies.flush(context.now);
    }

    pub(super) fn tick(&mut self, request_timeout: Duration, context: &mut PipelineContext<'_>) {
        let Self { requests, outlets, .. } = self;
        let (shared, data_bytes) = (&outlets.shared, context.replica.keyspace().used_memory());
        shared.working_memory.set_limit(shared.limits.working_memory_bytes(data_bytes));
        let withheld_jobs =
            std::mem::replace(&mut self.withholds_jobs, context.replica.withholds_jobs());
        if self.withholds_jobs && !withheld_jobs {
            let action = "withholding the jobs of a queue, which fail at maxmemory";
            outlets.record(Defence::Withhold, action);
        }
        outlets.forwarding.tick(requests, request_timeout);
        requests.tick(request_timeout, &mut NodeHost { outlets, context });
    }

    pub(super) fn note_pause(&mut self, pause: Duration, context: &mut PipelineContext<'_>) {
        self.requests.note_pause(pause, &mut NodeHost { outlets: &mut self.outlets, context });
    }

    /// Answers the held, waiting and routed requests, at shutdown.
    pub(super) fn stop(&mut self, context: &mut PipelineContext<'_>) {
        self.requests.stop(&mut NodeHost { outlets: &mut self.outlets, context });
        self.outlets.replies.flush(context.now);
        self.outlets.shared.queue.close();
    }

    /// Returns when the pipeline needs the next iteration, if no event arrives.
    pub(super) fn wake_at(&self, now: Instant) -> Option<Instant> {
        let due_at = self.outlets.shared.queue.arm(now);
        if self.outlets.needs_iteration { Some(now) } else { due_at }
    }

    /// Returns whether requests wait for memory, the disk or a backoff. Only ticks retry those.
    pub(super) fn needs_ticks(&self) -> bool {
        self.requests.has_waiting()
            || self.requests.router.is_backing_off()
            || self.outlets.forwarding.has_offers()
    }

    /// Passes the outcome of a job that has ended on a worker thread to the router.
    pub(super) fn poll_jobs(
        &mut self,
        cx: &mut Context<'_>,
        replica: &Replica,
    ) -> Poll<Option<()>> {
        let complete = |(job, outcome)| self.requests.router.complete(job, outcome, replica);
        self.outcomes.poll_recv(cx).map(|ended| ended.map(complete))
    }

    pub(super) fn handle_forwarded(
        &mut self,
        (peer, event): (NodeId, Event),
        replica: &mut Replica,
    ) {
        self.outlets.forwarding.handle_event(peer, event, &mut self.requests, replica);
    }

    /// Registers an operator's request, and returns the ID under which to pass it to the replica.
    pub(super) fn register(&mut self, reply: oneshot::Sender<Outcome>, now: Instant) -> RequestId {
        self.requests.register(Client::Channel(reply, None), now)
    }

    pub(super) fn watch_followers(
        &mut self,
        reply: oneshot::Sender<Followers>,
        replica: &mut Replica,
    ) {
        if self.outlets.shared.routing == Routing::Forward {
            self.outlets.forwarding.progress.subscribe(reply);
            self.requests.router.watch_progress(replica);
        } else {
            replica.handle(Input::ReplicateToAll);
            let _ = reply.send(self.followers.subscribe(replica.raft()));
        }
    }

    /// In forward mode, returns the time since a leader last answered the router.
    pub(super) fn leader_silence_ms(&self) -> Option<u64> {
        let routes_all = self.outlets.shared.routing == Routing::Forward;
        routes_all.then(|| self.requests.router.leader_silence_ms())
    }
}

#[inline]
fn follow_router(requests: &mut Requests<Client>, host: &mut NodeHost<'_, '_>) {
    while requests.router.has_output() {
        requests.follow_router(host);
    }
}

impl Drop for RequestPipeline {
    /// Ends the requests that arrive after a fatal error.
    fn drop(&mut self) {
        self.outlets.shared.queue.close();
    }
}
