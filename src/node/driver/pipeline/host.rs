//! The node as the [`Host`] of the request path.

use std::sync::Arc;

use raftkv_frontends::Unavailable;
use raftkv_frontends::metrics::Defence;
use raftkv_replica::requests::{BatchId, Capacity, Event, Host};
use raftkv_replica::router::{Output, Router};
use raftkv_replica::{Outcome, Replica};
use tokio::time::Instant;

use super::forwarding::Forwarding;
use super::replies::Replies;
use crate::disk::Disk;
use crate::disk::snapshots::Snapshots;
use crate::driver::workers::Workers;
use crate::requests::client::{Arrival, Client, Request};
use crate::shared::NodeShared;

/// The parts of the node that the pipeline uses during one iteration.
pub(in crate::driver) struct PipelineContext<'a> {
    pub(in crate::driver) replica: &'a mut Replica,
    pub(in crate::driver) disk: &'a Disk,
    pub(in crate::driver) snapshots: &'a Snapshots,
    pub(in crate::driver) workers: &'a Workers,
    /// The start of the iteration, and [`now_us`](crate::process::clock::now_us) at that time.
    pub(in crate::driver) now: Instant,
    pub(in crate::driver) now_us: u64,
}

/// The receivers of the request path's output.
#[derive(Debug)]
pub(super) struct Outlets {
    pub(super) shared: Arc<NodeShared>,
    pub(super) replies: Replies,
    pub(super) forwarding: Forwarding,
    /// Whether the replica has got input after its last iteration.
    pub(super) needs_iteration: bool,
    /// Whether the router's current hold has been counted.
    pub(super) has_counted_hold: bool,
}

impl Outlets {
    pub(super) fn record(&self, defence: Defence, action: &str) {
        self.shared.metrics.defences.record(defence, &action);
    }

    /// Publishes the state of the router, and records the defences that it has begun by itself.
    pub(super) fn observe_router(&mut self, router: &mut Router) {
        self.shared.disruptions.set_active(router.is_disrupted());
        let is_holding = router.is_holding_writes();
        if !std::mem::replace(&mut self.has_counted_hold, is_holding) && is_holding {
            self.record(Defence::Hold, "holding writes until Sentinel clients have left");
        }
        for _ in 0..router.take_repeats() {
            self.record(Defence::Repeat, "asking a follower to repeat a write that was delayed");
        }
        if let Some(observer) = self.shared.observer.get() {
            router.early_replies().for_each(|it| observer.reply_overtakes_changes(it));
        }
    }
}

pub(super) struct NodeHost<'a, 'c> {
    pub(super) outlets: &'a mut Outlets,
    pub(super) context: &'a mut PipelineContext<'c>,
}

impl Host<Client> for NodeHost<'_, '_> {
    fn now(&self) -> Instant {
        self.context.now
    }

    fn replica(&mut self) -> &mut Replica {
        self.context.replica
    }

    fn disk_capacity(&self) -> Capacity {
        let PipelineContext { replica, disk, snapshots, .. } = &*self.context;
        let log_bytes = replica.raft().bytes_above_snapshot();
        if disk.is_full() {
            Capacity::Exhausted(Unavailable::NoSpace)
        } else if snapshots.is_stuck(log_bytes) {
            Capacity::Exhausted(Unavailable::Overloaded)
        } else if disk.is_behind() || !snapshots.lets_grow(log_bytes) {
            Capacity::Throttled
        } else {
            Capacity::Available
        }
    }

    fn capacity(&self) -> Capacity {
        Capacity::of(self.context.replica, || self.disk_capacity())
    }

    fn is_snapshot_overdue(&self) -> bool {
        self.context.snapshots.is_overdue(self.context.replica.raft().bytes_above_snapshot())
    }

    fn reply(&mut self, mut request: Box<Request>, outcome: Outcome) {
        self.outlets.replies.send(&mut request, outcome);
    }

    fn release(&mut self, batch: Option<BatchId>) {
        self.outlets.replies.record(batch);
    }

    fn enqueue(&mut self, arrival: Arrival) {
        self.outlets.shared.queue.push(arrival, self.context.now);
    }

    fn send(&mut self, output: Output) {
        self.outlets.forwarding.send(output);
    }

    #[inline]
    fn observe(&mut self, event: Event<'_, Client>) {
        let outlets = &mut *self.outlets;
        match event {
            Event::Submitted(..) | Event::FollowUp => outlets.needs_iteration = true,
            Event::AwaitsMemory => {
                outlets.record(Defence::Throttle, "a request waits for working memory");
            }
            Event::Postponed(Capacity::Throttled) => {
                let action = "writes wait for the disk, a snapshot or the followers";
                outlets.record(Defence::Throttle, action);
            }
            Event::LongPause(length) => {
                outlets.shared.disruptions.note_pause(length);
                outlets.has_counted_hold = true;
                let ms = length.as_millis();
                let action = format!("holding writes, as this process was paused for {ms} ms");
                outlets.record(Defence::Hold, &action);
            }
            Event::Postponed(_) | Event::Refused(_) => {}
        }
    }
}
