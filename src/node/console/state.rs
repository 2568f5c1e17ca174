//! Builds the node state that the console shows, including the tail of the log.

use raftkv_frontends::ClusterStatus;
use raftkv_frontends::backend::NodeStatus;
use raftkv_frontends::console::{LogEntry, NodeState};
use raftkv_frontends::metrics::Totals;
use raftkv_replica::Replica;
use raftkv_storage::keyspace::command::{self, Args, Flags};
use raftkv_storage::types::{Entry, Payload};

use super::recent_log;

const TAIL_ENTRIES: u64 = 40;
const KEY_BYTES_MAX: usize = 48;
/// Decoding a command takes time in proportion to its arguments, and this runs on the event loop.
const DECODED_BYTES_MAX: usize = 16 << 10;

/// Adds the members, the log's tail and the latencies to the node's status.
pub(crate) fn collect(
    replica: &Replica,
    node: NodeStatus,
    cluster: ClusterStatus,
    totals: Totals,
) -> NodeState {
    let (raft, mut state) = (replica.status(), NodeState::default());
    let (status, health) = (node.status, node.health.unwrap_or_default());
    state.cluster = cluster;
    state.role = node.cluster.role.as_str().to_owned();
    state.vote = raft.vote.map(|id| id.to_string());
    state.applied_index = status.applied_index;
    state.last_index = status.last_log_index;
    state.snapshot_index = status.snapshot_index;
    state.log = replica.raft().tail(TAIL_ENTRIES).map(summarize).collect();
    state.keys = status.keys;
    state.used_memory = health.used_memory_dataset;
    state.maxmemory = health.maxmemory;
    (state.used_memory_cache, state.cache_keys) = (health.used_memory_cache, health.cache_keys);
    (state.cache_prefixes, state.cache_databases) = (health.cache_prefixes, health.cache_databases);
    state.alarms = health.alarms.into_iter().map(|alarm| alarm.message).collect();
    state.events = recent_log::recent();
    let active = raft.peers.iter().filter(|(_, peer)| peer.active);
    state.active_peers = active.map(|(id, _)| id.to_string()).collect();
    state.commands = totals.commands;
    (state.write_latency, state.read_latency) = (totals.commit.into(), totals.read.into());
    state
}

fn summarize(entry: &Entry) -> LogEntry {
    let mut summary = LogEntry::default();
    (summary.index, summary.term) = (entry.id.index, entry.id.term);
    summary.bytes = entry.payload.size();
    let name = match &entry.payload {
        Payload::Noop => "no-op",
        Payload::Configuration(_) => "members",
        Payload::Command(bytes) if bytes.len() > DECODED_BYTES_MAX => "large write",
        Payload::Command(bytes) => describe_commands(bytes, &mut summary).unwrap_or("time"),
    };
    summary.command = name.to_owned();
    summary
}

/// Fills in `key` and `more`, and returns the name of the first command. An internal command, such
/// as the marker at the start of a transaction, counts only if the entry has no other.
fn describe_commands(payload: &[u8], summary: &mut LogEntry) -> Option<&'static str> {
    let ((_, mut commands), mut args) = (command::decode(payload).ok()?, Args::default());
    let (mut name, mut has_public) = (None, false);
    while let Ok(Some(spec)) = commands.next(&mut args) {
        let is_public = !spec.flags.contains(Flags::INTERNAL);
        if is_public && std::mem::replace(&mut has_public, true) {
            summary.more = true;
            break;
        }
        if is_public || name.is_none() {
            let key = spec.keys(args.from(0)).next().and_then(|at| args.from(0).get(at));
            (name, summary.key) = (Some(spec.name), key.map(|key| shorten(key)));
        }
    }
    name
}

fn shorten(key: &[u8]) -> String {
    let start = &key[..key.len().min(KEY_BYTES_MAX)];
    let ellipsis = if start.len() < key.len() { "…" } else { "" };
    format!("{}{ellipsis}", String::from_utf8_lossy(start))
}
