//! The memory and script flags of `raftkv serve` and `raftkv dev`.

use raftkv_replica::limits::LimitFlags;
use raftkv_storage::keyspace::script::TIME_LIMIT_MS_MAX;

use super::units::{size, time_in};
use crate::system;

// Not a doc comment: clap would show it as the description of the subcommand.
#[allow(missing_docs)]
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub struct MemoryArgs {
    /// Data size above which writes that add data are rejected, in bytes or with a unit (500mb,
    /// 4gb); 0 for no limit. The cluster uses the smallest value among its voters, unless CONFIG
    /// SET maxmemory overrides it [default: up to 40% of --node-memory]
    #[arg(long, env = "RAFTKV_MAXMEMORY", value_name = "SIZE", value_parser = data_size)]
    maxmemory: Option<u64>,
    /// Total memory available to one node, in bytes or with a unit (at least 64mb). Sizes the
    /// buffers and the log [default: the smallest of the cgroup limit, the rlimits and physical
    /// memory; `raftkv dev` shares the memory among its nodes]
    #[arg(long, env = "RAFTKV_NODE_MEMORY", value_name = "SIZE", value_parser = node_size)]
    node_memory: Option<u64>,
    /// Memory for the recent changes from which GET /watch resumes, in bytes or with a unit (at
    /// least 1mb). A change counts as at least 512 bytes [default: 64mb, or 1/32 of --node-memory
    /// if that is less]
    #[arg(long, env = "RAFTKV_WATCH_HISTORY", value_name = "SIZE", value_parser = buffer_size)]
    watch_history: Option<u64>,
}

impl MemoryArgs {
    /// Returns the values of these flags and the script flags, with the detected node memory.
    pub(super) fn limit_flags(self, scripts: ScriptArgs, segment_bytes: usize) -> LimitFlags {
        LimitFlags {
            node_memory: self.node_memory(segment_bytes),
            maxmemory: self.maxmemory,
            watch_history: self.watch_history,
            script_time_ms: scripts.script_time_limit_ms,
            script_memory: scripts.script_memory_limit,
        }
    }

    /// Returns the bytes that this process may use, if known.
    fn node_memory(self, segment_bytes: usize) -> Option<u64> {
        let shared = self.node_memory.or_else(system::shared_memory);
        shared.into_iter().chain(system::process_memory(segment_bytes as u64)).min()
    }

    /// Returns the memory of each of several nodes that share this process' memory, if known.
    pub(super) fn share_for(self, nodes: u8) -> Option<u64> {
        let share = || Some((system::shared_memory()? / u64::from(nodes)).max(NODE_MEMORY_MIN));
        self.node_memory.or_else(share)
    }

    pub(crate) fn flags_for(self, nodes: u8) -> impl Iterator<Item = (&'static str, String)> {
        [
            ("--maxmemory", self.maxmemory),
            ("--node-memory", self.share_for(nodes)),
            ("--watch-history", self.watch_history),
        ]
        .into_iter()
        .filter_map(|(flag, bytes)| Some((flag, format!("{}b", bytes?))))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::Args)]
pub(crate) struct ScriptArgs {
    /// Time after which a Lua script is stopped with none of its writes applied, in milliseconds
    /// or with a unit (1ms to 1h). Other writes wait while a script runs [default: 5000, and up to
    /// 60000 for a script that keeps changing data]
    #[arg(long, env = "RAFTKV_SCRIPT_TIME_LIMIT_MS", value_name = "MS")]
    #[arg(value_parser = time_in(1..=TIME_LIMIT_MS_MAX, 1))]
    script_time_limit_ms: Option<u64>,
    /// Memory above which a Lua script is stopped with none of its writes applied, in bytes or with
    /// a unit (at least 1mb) [default: 256mb, or an eighth of --node-memory if that is less]
    #[arg(long, env = "RAFTKV_SCRIPT_MEMORY_LIMIT", value_name = "SIZE")]
    #[arg(value_parser = buffer_size)]
    script_memory_limit: Option<u64>,
}

impl ScriptArgs {
    /// Returns the flags that give another process the same limits.
    pub(crate) fn flags(self) -> impl Iterator<Item = (&'static str, String)> {
        let time = self.script_time_limit_ms.map(|ms| ("--script-time-limit-ms", ms));
        let memory = self.script_memory_limit.map(|bytes| ("--script-memory-limit", bytes));
        time.into_iter().chain(memory).map(|(flag, value)| (flag, value.to_string()))
    }
}

const NODE_MEMORY_MIN: u64 = 64 << 20;

fn data_size(text: &str) -> Result<u64, String> {
    raftkv_support::text::setting_mistakes::check_maxmemory(text)?;
    Ok(size(text)?)
}

fn node_size(text: &str) -> Result<u64, &'static str> {
    Some(size(text)?).filter(|bytes| *bytes >= NODE_MEMORY_MIN).ok_or("must be at least 64mb")
}

fn buffer_size(text: &str) -> Result<u64, &'static str> {
    Some(size(text)?).filter(|bytes| *bytes >= 1 << 20).ok_or("must be at least 1mb")
}
