//! Short forms of calls that tests often make on a [`Replica`].

use std::borrow::BorrowMut;

use raftkv_raft::{Envelope, Ready};
use raftkv_replica::{
    Checkpoint, DiskState, Done, Effects, Input, LocalFacts, Polled, Replica, Report, RequestId,
    ScriptsDone,
};
use raftkv_storage::health::AdminAction;
use raftkv_storage::keyspace::Keyspace;
use raftkv_storage::members::{Addresses, Incarnation, MemberRequest};
use raftkv_storage::types::{EntryId, NodeId, Term};

/// Each method without a comment passes one [`Input`] to [`Replica::handle`].
pub trait Shorthands: BorrowMut<Replica> {
    fn set_clocks(&mut self, wall_ms: u64, now_us: u64) {
        self.borrow_mut().handle(Input::Clocks(wall_ms, now_us));
    }

    fn tick(&mut self, disk_hangs: bool) {
        self.borrow_mut().handle(Input::Tick(disk_hangs));
    }

    fn set_local_facts(&mut self, facts: LocalFacts) {
        self.borrow_mut().handle(Input::LocalFacts(facts));
    }

    fn report_receiving(&mut self, from: NodeId, term: Term) {
        self.borrow_mut().handle(Input::Receiving(from, term));
    }

    fn report_unreachable(&mut self, to: NodeId) {
        self.borrow_mut().handle(Input::Unreachable(to));
    }

    fn report_stream_ended(&mut self, from: NodeId) {
        self.borrow_mut().handle(Input::StreamEnded(from));
    }

    fn handle_polled(&mut self, from: NodeId, sent_us: u64, polled: Polled) {
        self.borrow_mut().handle(Input::Polled(from, sent_us, polled.into()));
    }

    fn learn_incarnation(&mut self, from: NodeId, given: Incarnation) {
        self.borrow_mut().handle(Input::Incarnation(from, given));
    }

    fn advertise(&mut self, addresses: Addresses) {
        self.borrow_mut().handle(Input::Advertise(addresses));
    }

    fn persisted(&mut self, last: EntryId) {
        self.borrow_mut().handle(Input::Persisted(last));
    }

    fn set_disk(&mut self, disk: DiskState) {
        self.borrow_mut().handle(Input::Disk(disk));
    }

    fn compact(&mut self, last: EntryId) {
        self.borrow_mut().handle(Input::SnapshotTaken(last));
    }

    fn install(&mut self, envelope: Envelope, keyspace: Keyspace) {
        self.borrow_mut().handle(Input::SnapshotReceived(envelope, keyspace.into()));
    }

    fn finish(&mut self, done: Done) {
        self.borrow_mut().handle(Input::Applied(done.into()));
    }

    fn finish_scripts(&mut self, done: ScriptsDone) {
        self.borrow_mut().handle(Input::ScriptsDone(done));
    }

    fn abandon_scripts(&mut self) {
        self.borrow_mut().handle(Input::ScriptsAbandoned);
    }

    fn finish_digest(&mut self, checkpoint: Checkpoint) {
        self.borrow_mut().handle(Input::Digest(checkpoint));
    }

    fn stop_waiting(&mut self, request: RequestId) {
        self.borrow_mut().handle(Input::Unblock(request));
    }

    fn administer(&mut self, request: RequestId, action: AdminAction) {
        self.borrow_mut().handle(Input::Administer(request, action));
    }

    fn change_members(&mut self, request: RequestId, change: MemberRequest) {
        self.borrow_mut().handle(Input::ChangeMembers(request, change));
    }

    fn step(&mut self, envelope: Envelope) {
        self.borrow_mut().handle(Input::Message(envelope));
    }

    /// Returns the report for a peer in a cluster that never reuses the ID of a removed node.
    fn report_by_id(&self, peer: NodeId) -> Report {
        let replica: &Replica = self.borrow();
        Report { is_recipient_removed: replica.roster().is_removed(peer), ..replica.report() }
    }

    /// Ends an iteration, and returns its effects as [`Replica::iterate`] does.
    fn finish_iteration(&mut self, mut ready: Ready, now_us: impl FnOnce() -> u64) -> Effects {
        let mut effects = Effects::default();
        self.borrow_mut().end_iteration(&mut ready, now_us, &mut effects);
        Effects {
            messages: ready.messages,
            write: ready.write,
            messages_after_sync: ready.promises,
            ..effects
        }
    }
}

impl Shorthands for Replica {}
