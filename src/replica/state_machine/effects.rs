//! Replica output: the effects of one iteration of the event loop.

use raftkv_raft::{ElectionEvent, Envelope, LogRead, Write};
use raftkv_storage::keyspace::cache::KeyId;
use raftkv_storage::keyspace::changes::{Change, Span};
use raftkv_storage::keyspace::command::Position;
use raftkv_storage::keyspace::pubsub::Messages;
use raftkv_storage::keyspace::{Garbage, View};
use raftkv_storage::types::{EntryId, Index, NodeId};

use super::applier::{AuditEvent, FlushEvent, KeyCounts, Reload, Work};
use super::outbox::{OffloadedReads, Outcome, RequestId};
use super::writes::ScriptWork;

/// The effects of one event-loop iteration.
///
/// Handle the first three fields in the order of [`Ready`](raftkv_raft::Ready). Publish
/// `changes`, `published` and the [change feed](super::Replica::feed) before `outcomes`.
#[derive(Debug, Default)]
pub struct Effects {
    /// Messages to send at once.
    pub messages: Vec<Envelope>,
    /// State to make durable.
    pub write: Write,
    /// Messages to send once `write` and all earlier writes are durable. A message addressed to
    /// this node is stepped back into the replica instead.
    pub messages_after_sync: Vec<Envelope>,

    /// The changed keys, if [requested](super::Replica::want_changes).
    pub changes: Vec<Change>,
    /// The log entries of all `changes`, if those were requested.
    pub spans: Vec<Span>,
    /// Pub/sub messages for the [audience](super::Replica::set_audience).
    pub published: Messages,
    /// For each entry with messages: its index, and their end in `published`.
    pub publishers: Vec<(Index, usize)>,
    /// Blocking commands that found nothing and are now blocked.
    pub blocked: Vec<RequestId>,
    /// Requests whose execution order is now fixed, so that their clients may send the next batch.
    pub positions: Vec<(RequestId, Position)>,
    /// Requests that ended.
    pub outcomes: Vec<(RequestId, Outcome)>,
    /// The cache keys that clients have read. Pass them to the peers, as
    /// [`Input::CacheReads`](super::Input::CacheReads). A loss only changes the order of eviction.
    pub cache_reads: Option<Vec<KeyId>>,

    /// Confirmed, expensive reads to run on a worker thread.
    pub offloaded_reads: Vec<OffloadedReads>,
    /// An expensive entry to apply on a worker thread. Pass the result to
    /// [`Input::Applied`](super::Input::Applied).
    pub offloaded_entry: Option<Box<Work>>,
    /// The keys to load again on a worker thread, with [`reload`](crate::persist::reload), because
    /// an entry has panicked. Pass the result to [`Input::Reloaded`](super::Input::Reloaded).
    pub reload_job: Option<Box<Reload>>,
    /// A job for the script thread, if that [is idle](super::Replica::set_script_thread_idle).
    /// Pass the result to [`Input::ScriptsDone`](super::Input::ScriptsDone).
    pub script_job: Option<Box<ScriptWork>>,
    /// A view to hash on a worker thread with [`Checkpoint::of`](super::Checkpoint::of). Pass the
    /// result to [`Input::Digest`](super::Input::Digest).
    pub digest_job: Option<View>,
    /// Entries to read from the disk on a worker thread. Pass each result to
    /// [`Input::LogRead`](super::Input::LogRead).
    pub log_reads: Vec<LogRead>,
    /// Large values to drop on a worker thread.
    pub garbage: Vec<Garbage>,

    /// Key statistics, without those of `offloaded_reads`.
    pub key_counts: KeyCounts,
    /// Campaigns, refused votes and step-downs, oldest first.
    pub election_events: Vec<ElectionEvent>,
    /// Followers that have told this leader of losing acknowledged entries.
    pub lost_peers: Vec<NodeId>,
    /// An entry that this version cannot apply, and whose message was dropped.
    pub rejected_entry: Option<EntryId>,
    /// The destructive and administrative commands that were applied.
    pub audit_events: Vec<AuditEvent>,
    /// The flushes among them, with their keys. Like `garbage`, drop them on another thread.
    pub flushes: Vec<FlushEvent>,
    /// Whether an importer has finished, or has stopped for another reason.
    pub has_stopped_import: bool,
}
