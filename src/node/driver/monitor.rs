//! Health monitor: updates the `DIVERGED` file, and logs readiness, alarms and replication faults
//! once per occurrence.

use std::collections::BTreeSet;
use std::time::Duration;

use raftkv_frontends::{Alarm, Member};
use raftkv_raft::{ProgressState, Raft, Write};
use raftkv_replica::{Effects, Replica};
use raftkv_storage::health::{NotReady, Problem};
use raftkv_storage::types::{EntryId, Index, NodeId};
use tokio::time::Instant;
use tracing::{error, info, warn};

/// How often alarms are compared with those already logged.
const ALARM_INTERVAL: Duration = Duration::from_millis(100);
/// A reason against readiness is logged once it has lasted this long. A failover is shorter.
const NOT_READY_DELAY: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Monitor {
    alarms: Vec<Alarm>,
    alarms_due: Instant,
    /// The code of the reason against readiness, and since when it has held.
    not_ready: Option<(&'static str, Instant)>,
    /// The code that was logged last, unless readiness was logged since.
    logged_not_ready: Option<&'static str>,
    was_recovering: bool,
    /// The peers already logged as having lost acknowledged entries.
    lost: BTreeSet<NodeId>,
    /// The last entry logged as impossible to apply.
    rejected: Option<EntryId>,
    /// The last index of the log after the previous write.
    last_index: Index,
}

impl Monitor {
    pub(super) fn new(raft: &Raft, now: Instant) -> Self {
        Self {
            alarms: Vec::new(),
            alarms_due: now,
            not_ready: None,
            logged_not_ready: None,
            was_recovering: false,
            lost: BTreeSet::new(),
            rejected: None,
            last_index: raft.last().index,
        }
    }

    /// Logs a write that overwrites the tail of the log (§5.3).
    pub(super) fn log_replaced_entries(&mut self, write: &Write, raft: &Raft) {
        let last = std::mem::replace(&mut self.last_index, raft.last().index);
        if let Some(first) = write.entries.first().map(|entry| entry.id.index)
            && first <= last
            && write.snapshot.is_none()
        {
            info!(first, last, "replaced uncommitted entries with the leader's");
        }
    }

    /// Logs an iteration's replication faults.
    pub(super) fn handle(&mut self, effects: &Effects) {
        self.log_rejected_entry(effects.rejected_entry);
        for peer in &effects.lost_peers {
            warn!(
                %peer,
                "the peer has lost entries that it acknowledged; sending them again"
            );
        }
    }

    /// Returns whether the last check found the node ready, and no alarm. Slowness does not count,
    /// because it can last for good, and needs no frequent ticks once it is confirmed.
    pub(super) fn is_healthy(&self) -> bool {
        self.not_ready.is_none() && self.alarms.iter().all(|it| it.code.starts_with("slow_"))
    }

    pub(super) fn not_ready(&self) -> Option<&'static str> {
        self.not_ready.map(|(code, _)| code)
    }

    pub(super) fn tick(&mut self, replica: &Replica, now: Instant) {
        self.log_recovery(replica);
        if now >= self.alarms_due {
            self.alarms_due = now + ALARM_INTERVAL;
            let mut health = replica.health();
            // In a restore, an empty node is held until the restored ones admit it.
            let has_lasted = self.logged_not_ready.is_some_and(|code| code != "awaiting_peers");
            health.alarms.retain(|it| it.code != "founding_held" || has_lasted);
            self.log_alarms(health.alarms);
            self.log_readiness(health.readiness.and_then(|it| it.not_ready), now);
        }
    }

    /// Logs an entry that cannot be applied here. Once only, because the leader keeps resending it.
    fn log_rejected_entry(&mut self, rejected: Option<EntryId>) {
        let Some(entry) = rejected else { return };
        if self.rejected.replace(entry) != Some(entry) {
            error!(
                %entry,
                "the leader has an entry that this node cannot apply: start all nodes with the \
                 same version and the same --max-value-bytes"
            );
        }
    }

    /// Logs, once each, the followers that have lost acknowledged entries.
    pub(super) fn log_lost_peers(&mut self, raft: &Raft, members: &[Member]) {
        for member in members {
            let state = raft.peer(member.id).map(|peer| peer.state);
            let lost = state == Some(ProgressState::Lost);
            if lost && self.lost.insert(member.id) {
                error!(
                    peer = %member.id,
                    "the peer has lost entries that it acknowledged; it counts for no quorum until \
                     it has caught up"
                );
            } else if !lost {
                self.lost.remove(&member.id);
            }
        }
    }

    fn log_recovery(&mut self, replica: &Replica) {
        let is_recovering = replica.raft().is_recovering();
        match (std::mem::replace(&mut self.was_recovering, is_recovering), is_recovering) {
            (false, true) => info!(
                "the data directory is empty, rolled back or repaired; not voting until caught up \
                 with a leader"
            ),
            (true, false) if replica.raft().configuration().is_voter(replica.raft().id()) => {
                info!("caught up with the leader; voting again");
            }
            (true, false) => info!("caught up with the leader, as a learner"),
            _ => {}
        }
    }

    fn log_readiness(&mut self, not_ready: Option<NotReady>, now: Instant) {
        let Some(NotReady { code, message, .. }) = not_ready else {
            self.not_ready = None;
            if self.logged_not_ready.take().is_some() {
                info!("the node is ready");
            }
            return;
        };
        let since = self.not_ready.filter(|(known, _)| *known == code).map_or(now, |it| it.1);
        self.not_ready = Some((code, since));
        if now - since >= NOT_READY_DELAY && self.logged_not_ready.replace(code) != Some(code) {
            info!(reason = code, "the node is not ready: {message}");
        }
    }

    fn log_alarms(&mut self, alarms: Vec<Alarm>) {
        let is_among = |alarm: &Alarm, others: &[Alarm]| {
            others.iter().any(|other| (other.code, &other.peer) == (alarm.code, &alarm.peer))
        };
        for alarm in alarms.iter().filter(|alarm| !is_among(alarm, &self.alarms)) {
            // A restore checks for other clusters by itself, but an operator must start its peers.
            // The other alarms are faults.
            match (alarm.code, alarm.detail) {
                (_, Problem::CHECKING) => info!(alarm = alarm.code, "{}", alarm.message),
                ("awaiting_peers", _) => warn!(alarm = alarm.code, "{}", alarm.message),
                _ => error!(alarm = alarm.code, "{}", alarm.message),
            }
        }
        for alarm in self.alarms.iter().filter(|alarm| !is_among(alarm, &alarms)) {
            info!(alarm = alarm.code, peer = alarm.peer, "alarm cleared");
        }
        self.alarms = alarms;
    }
}
