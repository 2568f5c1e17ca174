//! The event loop's side of node reports: answers polls, learns the peers' client addresses, runs
//! digests on a worker thread and logs alarms.

use std::sync::Arc;
use std::time::Duration;

use raftkv_frontends::Alarm;
use raftkv_storage::types::Index;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::Driver;
use crate::config::Config;
use crate::node::reports::{NodeReport, ReportEvent};
use crate::replica::{Checkpoint, Polled, Replica};

/// How often alarms are compared with those already logged.
const ALARM_INTERVAL: Duration = Duration::from_millis(100);

/// The background checks of a node.
#[derive(Debug)]
pub(crate) struct Monitor {
    config: Config,
    /// The content of the `DIVERGED` file.
    diverged_at: watch::Sender<Option<Index>>,
    digests: JoinSet<Checkpoint>,
    alarms: Vec<Alarm>,
    alarms_due: Instant,
    was_recovering: bool,
    /// Whether the node was told to stop, and must not be handed leadership again.
    pub(super) is_stopping: bool,
}

impl Monitor {
    pub(crate) fn new(config: Config, diverged_at: watch::Sender<Option<Index>>) -> Self {
        let (digests, alarms, alarms_due) = (JoinSet::new(), Vec::new(), Instant::now());
        Self {
            config,
            diverged_at,
            digests,
            alarms,
            alarms_due,
            was_recovering: false,
            is_stopping: false,
        }
    }

    pub(super) fn tick(&mut self, replica: &mut Replica, now: Instant) {
        match self.digests.try_join_next() {
            Some(Ok(checkpoint)) => replica.finish_digest(checkpoint),
            Some(Err(error)) => std::panic::resume_unwind(error.into_panic()),
            None => {}
        }
        if let Some(view) = replica.take_digest_work() {
            self.digests.spawn_blocking(move || Checkpoint::of(view));
        }
        self.log_recovery(replica);
        let index = replica.diverged_at();
        self.diverged_at.send_if_modified(|stored| std::mem::replace(stored, index) != index);
        if now >= self.alarms_due {
            self.alarms_due = now + ALARM_INTERVAL;
            self.log_alarms(replica.health().alarms);
        }
    }

    fn log_recovery(&mut self, replica: &mut Replica) {
        while let Some(peer) = replica.take_lost_peer() {
            tracing::warn!(%peer, "the peer has lost entries that it acknowledged; sending them again");
        }
        let is_recovering = replica.raft().is_recovering();
        match (std::mem::replace(&mut self.was_recovering, is_recovering), is_recovering) {
            (false, true) => tracing::info!(
                "the data directory is empty, rolled back or repaired; not voting until caught up \
                 with a leader"
            ),
            (true, false) => tracing::info!("caught up with the leader; voting again"),
            _ => {}
        }
    }

    fn log_alarms(&mut self, alarms: Vec<Alarm>) {
        let is_among = |alarm: &Alarm, others: &[Alarm]| {
            others.iter().any(|other| (other.code, &other.peer) == (alarm.code, &alarm.peer))
        };
        for alarm in alarms.iter().filter(|alarm| !is_among(alarm, &self.alarms)) {
            tracing::error!(alarm = alarm.code, "{}", alarm.message);
        }
        for alarm in self.alarms.iter().filter(|alarm| !is_among(alarm, &alarms)) {
            tracing::info!(alarm = alarm.code, peer = alarm.peer, "alarm cleared");
        }
        self.alarms = alarms;
    }
}

impl Driver {
    pub(super) fn handle_report(&mut self, event: ReportEvent) {
        match event {
            ReportEvent::Requested(reply) => {
                let cluster = self.cluster.borrow();
                let Some(member) = cluster.member(cluster.node).cloned() else { return };
                let mut report = self.replica.report();
                report.can_lead &=
                    !(self.monitor.is_stopping || self.disk.is_full() || self.disk.is_hung());
                let _ = reply.send(NodeReport { member, cluster: self.identity, report });
            }
            ReportEvent::Polled { peer, sent_us, result } => {
                let polled = result.map_or_else(|polled| *polled, |report| self.accept(*report));
                self.replica.handle_polled(peer, sent_us, polled);
            }
        }
    }

    /// Publishes a peer's client addresses, unless it belongs to another cluster.
    fn accept(&self, NodeReport { member, cluster, report }: NodeReport) -> Polled {
        if cluster.zip(self.identity).is_some_and(|(theirs, ours)| theirs != ours) {
            return Polled::Unreachable;
        }
        let mut member = self.monitor.config.resolve_addresses(member);
        self.cluster.send_if_modified(|known| {
            let at = known.members.iter().position(|known| known.id == member.id);
            let Some(at) = at else { return false };
            member.live = known.members[at].live;
            let has_changed = member != known.members[at];
            if has_changed {
                Arc::make_mut(known).members[at] = member;
            }
            has_changed
        });
        Polled::Report(report)
    }
}
