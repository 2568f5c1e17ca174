//! Deprecated names of public items. Each is an alias, so that existing programs keep compiling.

#![allow(missing_docs, reason = "each note names the documented item")]

use raftkv_raft::{ElectionEvent, Envelope, LogRead, Ready, Write};
use raftkv_storage::health::AdminAction;
use raftkv_storage::keyspace::changes::Change;
use raftkv_storage::keyspace::pubsub::Messages;
use raftkv_storage::keyspace::{Garbage, Keyspace, View};
use raftkv_storage::members::{Addresses, Incarnation, MemberRequest};
use raftkv_storage::types::{Entry, EntryId, Index, NodeId, Term};

use crate::state_machine::{
    Checkpoint, DiskState, Done, Input, KeyCounts, LocalFacts, OffloadedReads, Outcome, Polled,
    Replica, RequestId, ScriptWork, ScriptsDone, Work,
};

#[deprecated = "use `Effects`"]
#[derive(Debug, Default)]
pub struct Turn {
    pub messages: Vec<Envelope>,
    pub write: Write,
    pub promises: Vec<Envelope>,
    pub begun: Vec<RequestId>,
    pub outcomes: Vec<(RequestId, Outcome)>,
    pub heavy: Vec<OffloadedReads>,
    pub work: Option<Work>,
    pub changes: Vec<Change>,
    pub garbage: Vec<Garbage>,
}

/// A turn leaves all output that [`Turn`] lacks in the replica, for the `take_` methods.
#[allow(deprecated)]
impl Replica {
    #[deprecated = "use `iterate`"]
    pub fn turn(&mut self, now_us: impl FnOnce() -> u64) -> Turn {
        let ready = self.begin_iteration();
        self.end_turn(ready, now_us)
    }

    #[deprecated = "use `begin_iteration`"]
    pub fn begin_turn(&mut self) -> Ready {
        self.begin_iteration()
    }

    #[deprecated = "use `end_iteration`"]
    pub fn end_turn(&mut self, mut ready: Ready, now_us: impl FnOnce() -> u64) -> Turn {
        let mut effects = crate::state_machine::Effects::default();
        self.apply_and_serve(&mut ready, now_us, &mut effects);
        Turn {
            messages: ready.messages,
            write: ready.write,
            promises: ready.promises,
            begun: effects.blocked,
            outcomes: effects.outcomes,
            heavy: effects.offloaded_reads,
            work: effects.offloaded_entry.map(|work| *work),
            changes: effects.changes,
            garbage: effects.garbage,
        }
    }

    #[deprecated = "use `Effects::published`"]
    pub fn take_messages(&mut self) -> Messages {
        self.parts().0.applier.take_messages()
    }

    #[deprecated = "use `Effects::key_counts`"]
    pub fn take_key_counts(&mut self) -> KeyCounts {
        self.parts().0.applier.take_key_counts()
    }

    #[deprecated = "use `Effects::election_events`"]
    pub fn take_election_events(&mut self) -> Vec<ElectionEvent> {
        self.parts().0.raft.take_election_events()
    }

    #[deprecated = "use `Effects::digest_job`"]
    pub fn take_digest_work(&mut self) -> Option<View> {
        self.control.take_digest_job().or_else(|| self.control.monitor.take_digest_work())
    }

    #[deprecated = "use `Effects::script_job`"]
    pub fn take_script_work(&mut self) -> Option<ScriptWork> {
        let (cx, writes, _) = &mut self.parts();
        writes.start_scripts(cx)
    }

    #[deprecated = "use `replicate_to_all`"]
    pub fn ask_everybody(&mut self) {
        self.replicate_to_all();
    }

    #[deprecated = "use `has_blocked_clients`"]
    #[must_use]
    pub fn remembers_waiters(&self) -> bool {
        self.has_blocked_clients()
    }
}

/// Defines methods that pass one [`Input`] to [`Replica::handle`]. Using them causes no warning.
macro_rules! inputs {
    ($($name:ident($($arg:ident: $type:ty),*) => $input:ident $(($($value:expr),*))?;)*) => {
        impl Replica {$(
            #[doc = concat!("Handles [`Input::", stringify!($input), "`].")]
            pub fn $name(&mut self, $($arg: $type),*) {
                self.handle(Input::$input $(($($value),*))?);
            }
        )*}
    };
}

inputs! {
    set_clocks(wall_ms: u64, now_us: u64) => Clocks(wall_ms, now_us);
    set_time(wall_ms: u64) => WallClock(wall_ms);
    set_now(now_us: u64) => Now(now_us);
    tick(disk_hangs: bool) => Tick(disk_hangs);
    set_local_facts(facts: LocalFacts) => LocalFacts(facts);
    report_receiving(from: NodeId, term: Term) => Receiving(from, term);
    report_unreachable(to: NodeId) => Unreachable(to);
    report_stream_ended(from: NodeId) => StreamEnded(from);
    replicate_to_all() => ReplicateToAll;
    set_eager(follower: NodeId, is_eager: bool) => Eager(follower, is_eager);
    handle_polled(from: NodeId, sent_us: u64, polled: Polled)
        => Polled(from, sent_us, polled.into());
    learn_incarnation(from: NodeId, given: Incarnation) => Incarnation(from, given);
    advertise(addresses: Addresses) => Advertise(addresses);
    persisted(last: EntryId) => Persisted(last);
    set_disk(disk: DiskState) => Disk(disk);
    set_log_retention(active: usize, silent: usize) => LogRetention(active, silent);
    set_archived(index: Index) => Archived(index);
    compact(last: EntryId) => SnapshotTaken(last);
    install(envelope: Envelope, keyspace: Keyspace) => SnapshotReceived(envelope, keyspace.into());
    report_snapshot(to: NodeId, delivered: bool) => SnapshotSent(to, delivered);
    finish(done: Done) => Applied(done.into());
    finish_scripts(done: ScriptsDone) => ScriptsDone(done);
    abandon_scripts() => ScriptsAbandoned;
    finish_log_read(read: LogRead, entries: Vec<Entry>) => LogRead(read, entries);
    finish_digest(checkpoint: Checkpoint) => Digest(checkpoint);
    stop_waiting(request: RequestId) => Unblock(request);
    administer(request: RequestId, action: AdminAction) => Administer(request, action);
    change_members(request: RequestId, change: MemberRequest) => ChangeMembers(request, change);
}

impl Replica {
    /// Handles [`Input::Message`]. Returns the unsupported entry that made it drop the message.
    pub fn step(&mut self, envelope: Envelope) -> Option<EntryId> {
        self.handle(Input::Message(envelope));
        self.rejected_entry.take()
    }
}
