//! Peers: the messages and polls that this node exchanges, and its view of the members.

use std::sync::Arc;

use raftkv_raft::{Envelope, Message};
use raftkv_replica::persist::DisklessSnapshot;
use raftkv_replica::timeline::{Event, VersionFloor};
use raftkv_replica::{Input, Polled, Replica};
use raftkv_transport::Transport;
use tokio::time::Instant;

use super::availability::{self, UnfitMembers};
use super::cluster::ClusterView;
use super::fatal::Fatal;
use super::members::Members;
use super::named_peers::NamedPeers;
use super::recorder::Recorder;
use super::removal::Removal;
use crate::disk::markers;
use crate::peers::contacts::Caller;
use crate::peers::reports::ReportEvent;
use crate::shared::{NodeShared, StopRequest};

/// A shorter log after the newest snapshot file delays a follower by less than a second, so the
/// file is sent.
const DISKLESS_LOG_BYTES_MIN: usize = 16 << 20;

#[derive(Debug)]
pub(crate) struct Peers {
    pub(super) transport: Transport,
    pub(super) cluster: ClusterView,
    pub(super) members: Members,
    named: NamedPeers,
    removal: Removal,
    unfit: UnfitMembers,
    recorder: Option<Box<Recorder>>,
    /// The `InstallSnapshot` messages of this iteration.
    transfers: Vec<Envelope>,
    shared: Arc<NodeShared>,
}

impl Peers {
    pub(crate) fn new(
        transport: Transport,
        cluster: ClusterView,
        members: Members,
        named: NamedPeers,
        shared: Arc<NodeShared>,
    ) -> Self {
        let (removal, unfit) = (Removal::default(), UnfitMembers::default());
        let (recorder, transfers) = (None, Vec::new());
        Self { transport, cluster, members, named, removal, unfit, recorder, transfers, shared }
    }

    /// Publishes any change of members or addresses, and returns whether there was one.
    pub(super) fn sync(&mut self, replica: &mut Replica) -> bool {
        self.members.sync(replica, &mut self.cluster, &mut self.transport, &self.shared)
    }

    /// Tells the frontends whether the timeline refuses clients, and restarts the node if it moves.
    pub(super) fn follow_timeline(&mut self, replica: &Replica) {
        self.cluster.set_suspended(replica.timeline().is_suspended);
        availability::publish_hold(replica, &self.shared);
        if replica.timeline().guard.starts_empty() {
            self.shared
                .request_stop(StopRequest::StartEmpty(replica.timeline().guard.dropped_index()));
        } else if let Some(moves) = replica.timeline().moves {
            self.shared.request_stop(StopRequest::Move(moves));
        }
    }

    /// Runs the periodic checks. `not_ready` is this node's not-ready code, if any.
    pub(super) fn run_housekeeping(
        &mut self,
        replica: &mut Replica,
        not_ready: Option<&str>,
        now: Instant,
    ) {
        if let Some(output) = self.shared.host.recording.get() {
            self.recorder.get_or_insert_with(|| Box::new(Recorder::new(output.clone())));
        }
        self.shared.founding.publish(replica);
        self.removal.tick(replica, &self.shared, now);
        self.follow_timeline(replica);
        self.publish_unfit(replica, not_ready, now);
        self.named.tick(replica, self.cluster.identity(), &self.shared);
        self.transport.set_log_bytes(replica.raft().total_log_bytes());
        self.transport.set_log_floor(replica.raft().log_floor());
        self.transport.set_has_replicating_quorum(replica.raft().has_replicating_quorum());
    }

    /// Publishes which members are not offered to clients. `own` is this node's not-ready code.
    pub(super) fn publish_unfit(&mut self, replica: &Replica, own: Option<&str>, now: Instant) {
        let cluster = Arc::clone(&self.cluster.current());
        self.unfit.publish(replica, &cluster, own, &self.shared, now);
    }

    pub(super) fn handle_report(
        &mut self,
        event: ReportEvent,
        is_stopping: bool,
        replica: &mut Replica,
    ) -> Result<(), Fatal> {
        match event {
            ReportEvent::Requested { caller, is_steady, reply } => {
                // If the caller is not steady, its report may be changing, so poll the peers now.
                self.shared.is_steady.send_if_modified(|_| !is_steady);
                if let Some(caller) = &caller {
                    self.note_caller(caller, replica)?;
                }
                let mut answer = self.members.answer_poll(caller.as_deref(), replica);
                answer.report.can_lead &= !is_stopping;
                let _ = reply.send(answer);
            }
            ReportEvent::Reconnecting(peer) => self.unfit.note_reconnecting(peer),
            ReportEvent::Polled { peer, address, sent_us, duration, result } => {
                self.unfit.note_polled(peer);
                result.iter().for_each(|it| self.members.check_deployment(peer, it, replica));
                let floor = result.as_ref().map(|it| it.version_floor).unwrap_or_default();
                replica.note_found_index(peer, result.as_ref().ok().and_then(|it| it.found_index));
                let mut answer = result.as_ref().ok().map(|answer| answer.peer());
                // Another node's answer does not count for the peer, but it is a contact.
                if let Some(peer) = answer.take_if(|it| it.id != peer) {
                    hear(Event::Contact { peer, lists_us: false }, floor, replica);
                }
                if answer.is_none() {
                    self.named.note_failed_poll(peer, &address);
                }
                hear(Event::Polled(peer, answer), floor, replica);
                let polled = self.members.check_poll(peer, &address, result);
                if !matches!(polled, Polled::Unreachable) {
                    replica.handle(Input::Measured(duration));
                }
                replica.handle(Input::Polled(peer, sent_us, Box::new(polled)));
            }
            ReportEvent::Met(peer, floor) => {
                hear(Event::Contact { peer: *peer, lists_us: false }, floor, replica);
            }
            ReportEvent::Shards { facts, reply } => {
                if let Some(decision) = replica.step_timeline(Event::Shards(facts)) {
                    let _ = reply.send(decision);
                }
            }
            ReportEvent::CacheReads(ids) => replica.handle(Input::CacheReads(ids)),
        }
        self.follow_timeline(replica);
        Ok(())
    }

    /// Handles a peer's poll. A new incarnation is synced on the event loop, but that happens only
    /// with an empty log, so it delays no request.
    fn note_caller(&mut self, caller: &Caller, replica: &mut Replica) -> Result<(), Fatal> {
        let lists_us = caller.listing().is_some();
        if let Some(tls) = self.shared.tls.as_ref().filter(|_| lists_us) {
            // If this node joins the caller's cluster, any of those voters may send it the log.
            tls.members.add(caller.standing.seats.iter().map(|seat| seat.id));
        }
        // The caller may have moved since the backup, and since this node's flags were written.
        let is_gathering = caller.standing.awaited.contains(&replica.raft().id())
            || replica.timeline().guard.awaited().contains(&caller.id);
        let address = &caller.addresses.grpc;
        if is_gathering && !address.is_empty() && self.named.set_fallback(caller.id, address) {
            self.members.set_fallback(caller.id, address);
        }
        hear(Event::Contact { peer: caller.peer(), lists_us }, caller.version_floor, replica);
        let before = replica.incarnation();
        self.members.note_caller(caller, replica);
        match (caller.cluster, replica.incarnation()) {
            (Some(cluster), now) if now != before => {
                markers::set_incarnation(&self.shared.data_dir, cluster, now)
                    .map_err(Fatal::Incarnation)
            }
            _ => Ok(()),
        }
    }

    /// Sends messages whose writes are now durable. One addressed to this node is its own vote.
    pub(super) fn send_after_sync(&mut self, messages: Vec<Envelope>, replica: &mut Replica) {
        for envelope in messages {
            if envelope.to == replica.raft().id() {
                replica.handle(Input::Message(envelope));
            } else {
                self.send(envelope);
            }
        }
    }

    pub(super) fn send(&mut self, envelope: Envelope) {
        self.record(|recorder| recorder.record_sent(&envelope));
        match envelope.message {
            Message::InstallSnapshot { .. } => self.transfers.push(envelope),
            _ => self.transport.send(envelope),
        }
    }

    /// Starts the snapshot transfers of an iteration. They wait for its end, because the keyspace
    /// agrees with Raft's applied index only then.
    pub(super) fn start_transfers(&mut self, replica: &Replica) {
        while let Some(envelope) = self.transfers.pop() {
            let diskless = DisklessSnapshot::of(replica, DISKLESS_LOG_BYTES_MIN);
            // A follower ignores a snapshot with entries of a later term than its message.
            let diskless = diskless.filter(|it| it.meta().last.term <= envelope.term);
            self.transport.send_snapshot(envelope, diskless);
        }
    }

    /// Passes an event to the console's recorder, which exists only under `raftkv dev`.
    pub(super) fn record(&mut self, record: impl FnOnce(&mut Recorder)) {
        if let Some(recorder) = self.recorder.as_deref_mut() {
            record(recorder);
        }
    }
}

/// Passes a poll or an answer to the timeline, and then its sender's version floor if it is new.
fn hear(event: Event, floor: VersionFloor, replica: &mut Replica) {
    let sender = match &event {
        _ if floor <= replica.timeline().version_floor => None,
        Event::Contact { peer, .. } | Event::Polled(_, Some(peer)) => Some(peer.clone()),
        _ => None,
    };
    replica.step_timeline(event);
    if let Some(sender) = &sender {
        replica.note_version_floor(floor, Some(sender));
    }
}
