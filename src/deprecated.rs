//! Deprecated names of public items. Each is an alias, so that existing programs keep compiling.

#![allow(missing_docs, reason = "each note names the documented item")]

use raftkv_storage::keyspace::changes::Change;
use raftkv_storage::keyspace::pubsub::Messages;
use raftkv_storage::keyspace::{Garbage, View};

use crate::allocator::release_free_memory;
use crate::raft::{ElectionEvent, Envelope, Options, Raft, Ready, Write};
use crate::replica::{KeyCounts, OffloadedReads, Outcome, Replica, RequestId, ScriptWork, Work};
use crate::transport::Transport;

#[deprecated = "use `release_free_memory`"]
pub fn give_back() {
    release_free_memory();
}

impl Options {
    #[deprecated = "use `lease_grant_us`"]
    pub fn pledge_us(&self) -> u64 {
        self.lease_grant_us()
    }
}

impl Raft {
    #[deprecated = "use `replicate_to_all`"]
    pub fn ask_everybody(&mut self) {
        self.replicate_to_all();
    }

    #[deprecated = "use `has_replicating_quorum`"]
    pub fn has_majority_at_hand(&self) -> bool {
        self.has_replicating_quorum()
    }

    #[deprecated = "use `total_log_bytes`"]
    pub fn log_bytes_ever(&self) -> usize {
        self.total_log_bytes()
    }
}

#[deprecated = "use `OffloadedReads`"]
pub type HeavyReads = OffloadedReads;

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
    pub fn end_turn(&mut self, ready: Ready, now_us: impl FnOnce() -> u64) -> Turn {
        let effects = self.apply_and_serve(ready, now_us);
        Turn {
            messages: effects.messages,
            write: effects.write,
            promises: effects.messages_after_sync,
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

impl Transport {
    #[deprecated = "use `set_has_replicating_quorum`"]
    pub fn set_majority_at_hand(&self, has_quorum: bool) {
        self.set_has_replicating_quorum(has_quorum);
    }
}
