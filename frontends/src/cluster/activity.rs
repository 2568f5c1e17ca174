//! The response of `GET /cluster/activity`: who does what on all nodes of all shards.

use std::cmp::Reverse;
use std::collections::HashSet;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::memory_profile::MemoryProfile;

/// The requests of one window of time, the use of memory, and the slow log.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Activity {
    /// How long each node watched its requests.
    pub window_ms: u64,
    /// All nodes, also those that did not answer.
    pub nodes: Vec<NodeActivity>,
    /// The connections that sent the most commands, busiest first.
    pub clients: Vec<ClientActivity>,
    /// The same, summed over the connections of one IP address and client name.
    pub hosts: Vec<HostActivity>,
    /// The commands with the most calls, and those that took the most time.
    pub commands: Vec<CommandActivity>,
    /// The keys that were read most often.
    pub read_keys: Vec<KeyActivity>,
    /// The keys that were written most often.
    pub written_keys: Vec<KeyActivity>,
    /// The memory profile. Null if the user may not list keys, or no node could measure it.
    pub memory: Option<MemoryProfile>,
    /// Entries of the slow logs: each command's slowest recent entry, and then the others.
    pub slow_log: Vec<SlowCommand>,
    /// The sections that this user may not see, or sees only in part.
    pub hidden: Vec<String>,
}

impl Activity {
    /// Keeps `limit` entries of the slow log, recent and slow ones first. One entry of each command
    /// precedes all repeats, because the commands that wait behind a slow script are slow too.
    pub(crate) fn shorten_slow_log(&mut self, limit: usize) {
        let newest_ms = self.slow_log.iter().map(|entry| entry.time_ms).max().unwrap_or(0);
        let age_minutes = |entry: &SlowCommand| (newest_ms - entry.time_ms) / 60_000;
        self.slow_log.sort_by_key(|entry| (age_minutes(entry), Reverse(entry.duration_us)));
        let mut names = HashSet::new();
        let (mut kept, repeats): (Vec<_>, Vec<_>) = self
            .slow_log
            .drain(..)
            .partition(|entry| names.insert(entry.command.first().map(|it| it.to_lowercase())));
        kept.extend(repeats);
        kept.truncate(limit);
        self.slow_log = kept;
    }
}

/// One node's totals.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct NodeActivity {
    /// The node's ID.
    pub id: String,
    /// The node's shard. Null in a cluster without shards.
    pub shard: Option<u16>,
    /// Whether the node leads its cluster or shard.
    pub is_leader: bool,
    /// Its connected Redis clients.
    pub clients: u64,
    /// The commands that its clients sent.
    pub commands_per_second: f64,
    /// Why the node's figures are missing.
    pub error: Option<String>,
}

/// One connection's commands.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ClientActivity {
    /// The node that the client is connected to.
    pub node: String,
    /// The ID in CLIENT LIST, or 0 for an HTTP client.
    pub id: u64,
    /// The client's own address, also behind raftkv's proxy.
    pub address: String,
    /// The name from CLIENT SETNAME.
    pub name: String,
    /// The ACL user.
    pub user: String,
    /// The library and its version from CLIENT SETINFO.
    pub library: String,
    /// Its rate of commands.
    pub commands_per_second: f64,
    /// The summed duration of its commands, as in the slow log.
    pub seconds_per_second: f64,
    /// Its last command in the window.
    pub last_command: String,
}

/// The commands of all connections with one IP address and client name.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct HostActivity {
    /// The IP address.
    pub address: String,
    /// The name from CLIENT SETNAME.
    pub name: String,
    /// The connections that sent a command in the window.
    pub connections: u64,
    /// Their rate of commands.
    pub commands_per_second: f64,
}

/// The calls of one command.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct CommandActivity {
    /// The name, as in `INFO commandstats`.
    pub name: String,
    /// Its rate of calls.
    pub calls_per_second: f64,
    /// The summed duration of its calls, as in the slow log.
    pub seconds_per_second: f64,
}

/// The reads or the writes of one key.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct KeyActivity {
    /// The key's database.
    pub db: u8,
    /// The key. Bytes that are not UTF-8 are replaced.
    pub key: String,
    /// The exact bytes of `key`, if they are not UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_base64: Option<String>,
    /// Whether `key` is only the start of a long key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_truncated: bool,
    /// The commands that named the key.
    pub per_second: f64,
}

/// An entry of a node's slow log.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct SlowCommand {
    /// The node that logged it.
    pub node: String,
    /// The Unix time of the entry.
    pub time_ms: u64,
    /// How long the command took.
    pub duration_us: u64,
    /// The command, shortened as in SLOWLOG GET. Bytes that are not UTF-8 are replaced.
    pub command: Vec<String>,
    /// The client's address.
    pub address: String,
    /// The client's name.
    pub name: String,
}
