//! Blocked calls: their keys, wait queues ([`Lane`]) and timeouts, and the writes that unblock
//! them.
//!
//! The handler of a blocking command makes one attempt and never waits. The leader tracks blocked
//! clients, and adds their calls to the log entries that can [`serve`](super::serve) them.

use std::sync::Arc;

use crate::keyspace::commands::streams::{deliver, read};
use crate::keyspace::db::dedup::DedupId;
use crate::keyspace::db::reader::Reader;
use crate::keyspace::primitives::db_index::DbIndex;
use crate::keyspace::primitives::number::count;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::primitives::timeout::timeout_ms;
use crate::keyspace::primitives::varint;
use crate::keyspace::spec::command::{BlocksOn, Spec};
use crate::keyspace::spec::flags::Flags;
use crate::keyspace::users::caller::Caller;
use crate::keyspace::values::stream::Stream;
use crate::keyspace::values::value::Value;

/// A wait queue: the blocked clients that compete for the same data. Queues are separate by type,
/// so a client that needs another type does not hold up the rest.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Lane {
    /// The key.
    pub key: Vec<u8>,
    /// The type that the key must have to unblock the clients.
    pub type_name: &'static str,
    /// The consumer group, for XREADGROUP.
    pub group: Option<Vec<u8>>,
}

impl Lane {
    /// Returns the lower bound of the queues of a key and type.
    #[must_use]
    pub fn first(key: &[u8], type_name: &'static str) -> Self {
        Self { key: key.to_vec(), type_name, group: None }
    }

    /// Returns whether the clients consume nothing, as with XREAD.
    #[must_use]
    pub fn only_reads(&self) -> bool {
        self.type_name == "stream" && self.group.is_none()
    }

    /// Returns the number of available elements, or an error if the consumer group is gone.
    pub(crate) fn available(&self, reader: &Reader<'_>) -> Result<usize, Reply> {
        if let Some(group) = &self.group {
            if reader.cluster.level.follows_redis_8_4() {
                let unread = reader.kind::<Stream>(&self.key)?.and_then(|it| it.unread(group));
                return unread.ok_or_else(|| deliver::missing_group(&self.key, group));
            }
            let stream = reader.kind::<Stream>(&self.key).ok().flatten();
            let gone = "UNBLOCKED the stream key no longer exists";
            let no_group = "NOGROUP the consumer group this client was blocked on no longer exists";
            let stream = stream.ok_or_else(|| Reply::error(gone))?;
            return stream.unread(group).ok_or_else(|| Reply::error(no_group));
        }
        Ok(match reader.get(&self.key).map(|item| item.value()) {
            Some(Value::Collection(value)) if value.content().type_name() == self.type_name => {
                value.content().len()
            }
            _ => 0,
        })
    }
}

/// A command and its arguments, without the command name.
#[derive(Clone, Debug)]
pub struct Call {
    /// The command spec.
    pub spec: &'static Spec,
    /// The arguments.
    pub args: Vec<Vec<u8>>,
}

impl Call {
    /// Copies a call.
    #[must_use]
    pub fn new(spec: &'static Spec, args: &[&[u8]]) -> Self {
        Self { spec, args: args.iter().map(|arg| arg.to_vec()).collect() }
    }

    /// Returns the arguments.
    #[must_use]
    pub fn args(&self) -> Vec<&[u8]> {
        self.args.iter().map(Vec::as_slice).collect()
    }

    /// Returns an upper bound on its size in a log entry.
    #[must_use]
    pub fn size(&self) -> usize {
        let arg = |arg: &Vec<u8>| varint::len(arg.len()) + arg.len();
        size_of_val(&self.spec.id)
            + varint::len(self.args.len())
            + self.args.iter().map(arg).sum::<usize>()
    }

    /// Estimates the memory of the blocked call: its arguments, and a copy of each key in a wait
    /// queue.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.args.iter().map(|arg| 192 + 3 * arg.len()).sum()
    }

    /// Returns the keys on which it waits.
    #[must_use]
    pub fn waited_keys(&self) -> Vec<&[u8]> {
        let args = self.args();
        let keys = self.spec.keys(&args).filter_map(|place| args.get(place).copied());
        match self.spec.blocks_on {
            None => Vec::new(),
            Some(BlocksOn::Source) => keys.take(1).collect(),
            // A group can be named `streams`, so the arguments must be parsed.
            Some(BlocksOn::Streams) => read::keys(&args),
            Some(_) => keys.collect(),
        }
    }

    /// Returns its wait queues.
    #[must_use]
    pub fn lanes(&self) -> Vec<Lane> {
        let type_name = match self.spec.blocks_on {
            Some(BlocksOn::Streams) => "stream",
            _ if self.spec.flags.contains(Flags::CAT_SORTEDSET) => "zset",
            _ => "list",
        };
        let reads_for = |args: &[&[u8]]| read::group(args).map(<[u8]>::to_vec);
        let group = (type_name == "stream").then(|| reads_for(&self.args())).flatten();
        let lane = |key: &[u8]| Lane { key: key.to_vec(), type_name, group: group.clone() };
        self.waited_keys().into_iter().map(lane).collect()
    }

    /// Returns the call restricted to the changed keys, so that another key of the wrong type
    /// cannot make it fail.
    #[must_use]
    pub fn on(&self, has_changed: impl Fn(&[u8]) -> bool) -> Self {
        let keys = self.waited_keys();
        let places = (0..keys.len()).filter(|place| has_changed(keys[*place]));
        let some = |args: &[Vec<u8>]| places.clone().map(|place| args[place].clone()).collect();
        let args: Vec<Vec<u8>> = match self.spec.blocks_on {
            Some(BlocksOn::Keys) => [some(&self.args), self.args[keys.len()..].to_vec()].concat(),
            Some(BlocksOn::Counted) => {
                let (keys, rest) = (some(&self.args[2..]), &self.args[2 + keys.len()..]);
                let count = keys.len().to_string().into_bytes();
                [vec![self.args[0].clone(), count], keys, rest.to_vec()].concat()
            }
            Some(BlocksOn::Streams) => {
                let (rest, streams) = self.args.split_at(self.args.len() - 2 * keys.len());
                [rest.to_vec(), some(streams), some(&streams[keys.len()..])].concat()
            }
            _ => self.args.clone(),
        };
        Self { spec: self.spec, args }
    }

    /// Returns the most elements that the call consumes.
    #[must_use]
    pub fn takes(&self) -> usize {
        let has_count = self.spec.blocks_on == Some(BlocksOn::Counted);
        // `COUNT count` follows the timeout, the number of keys, the keys and the end.
        let at = 2 + self.waited_keys().len() + 2;
        if has_count { count(self.args().get(at)).max(1) } else { 1 }
    }

    /// Returns the minimum idle time in milliseconds, if the call is an `XREADGROUP CLAIM`.
    #[must_use]
    pub fn min_idle_ms(&self) -> Option<u64> {
        let reads_streams = self.spec.blocks_on == Some(BlocksOn::Streams);
        reads_streams.then(|| read::min_idle_ms(&self.args())).flatten()
    }

    /// Returns the call limited to `count` entries per stream.
    #[must_use]
    pub fn counted(&self, count: usize) -> Self {
        let mut args = self.args.clone();
        if let Some(at) = args.iter().position(|arg| arg.eq_ignore_ascii_case(b"streams")) {
            // The last COUNT option wins.
            args.splice(at..at, [b"COUNT".to_vec(), count.to_string().into_bytes()]);
        }
        Self { spec: self.spec, args }
    }
}

/// A blocking call with the context in which it runs.
#[derive(Clone, Debug)]
pub struct BlockedCall {
    /// The command.
    pub call: Call,
    /// The selected database.
    pub db: DbIndex,
    /// Makes the call safe to retry: it takes data at most once.
    pub dedup_id: Option<DedupId>,
    /// The user whose permissions apply, also while the call waits. It is not logged.
    pub caller: Option<Arc<Caller>>,
}

impl From<Call> for BlockedCall {
    fn from(call: Call) -> Self {
        Self { call, db: DbIndex::ZERO, dedup_id: None, caller: None }
    }
}

impl BlockedCall {
    /// Returns another call in the same context.
    #[must_use]
    pub fn with_call(&self, call: Call) -> Self {
        Self { call, caller: self.caller.clone(), ..*self }
    }

    /// Returns its wait queues.
    #[must_use]
    pub fn queues(&self) -> Vec<WaitQueue> {
        self.call.lanes().into_iter().map(|lane| WaitQueue { lane, db: self.db }).collect()
    }

    /// Returns an upper bound on its size in a log entry, markers included.
    #[must_use]
    pub fn size(&self) -> usize {
        self.call.size() + DedupId::BYTES + 6
    }
}

/// A [`Lane`] in one database. The queues of a key name are adjacent in order, because a change
/// names no database.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WaitQueue {
    /// The key, type and consumer group.
    pub lane: Lane,
    /// The database.
    pub db: DbIndex,
}

impl WaitQueue {
    /// Returns the lower bound of the queues of a key name and type.
    #[must_use]
    pub fn first(key: &[u8], type_name: &'static str) -> Self {
        Self { lane: Lane::first(key, type_name), db: DbIndex::ZERO }
    }

    pub(crate) fn available(&self, reader: Reader<'_>) -> Result<usize, Reply> {
        self.lane.available(&reader.select(self.db))
    }

    pub(crate) fn idle_times(&self, reader: Reader<'_>, now: u64, count: usize) -> Vec<u64> {
        let stream = reader.select(self.db).kind::<Stream>(&self.lane.key).ok().flatten();
        let times = stream.zip(self.lane.group.as_ref()).and_then(|(stream, group)| {
            Some(stream.group(group)?.idle_times(stream.last_id, now, count))
        });
        times.unwrap_or_default()
    }
}

impl Spec {
    /// Returns the blocking timeout of a valid call in milliseconds, where zero means no timeout.
    /// `None` if the call does not block.
    #[must_use]
    pub fn block_timeout_ms(&self, args: &[&[u8]]) -> Option<u64> {
        match self.blocks_on? {
            BlocksOn::Keys | BlocksOn::Source => timeout_ms(args.last()?).ok(),
            BlocksOn::Counted => timeout_ms(args.first()?).ok(),
            BlocksOn::Streams => read::block_ms(args),
        }
    }

    /// Returns the wait queues that a call may unblock, as [`Lane::first`] of each key and type,
    /// and the most elements that it adds. That is `usize::MAX` if it replaces a whole value.
    #[must_use]
    pub fn unblocked_queues(&self, args: &[&[u8]]) -> (Vec<Lane>, usize) {
        let (types, count) = match self.group {
            "list" if self.last_key == 1 => (&["list"][..], args.len().saturating_sub(1)),
            "list" => (&["list"][..], 1),
            "stream" if self.appends_to_stream => (&["stream"][..], 1),
            "sorted-set" | "geo" => (&["zset"][..], args.len().saturating_sub(1) / 2),
            "generic" => (&["list", "stream", "zset"][..], usize::MAX),
            _ => return (Vec::new(), 0),
        };
        let is_filled = |flags: &str| match self.group {
            // A generic command that only modifies a key, such as EXPIRE, adds no elements.
            "generic" => flags.starts_with("OW"),
            _ => flags.contains("insert") || flags.contains("update"),
        };
        let keys = || self.flagged_keys(args).filter(|(_, flags)| is_filled(flags));
        let is_replaced = keys().any(|(_, flags)| flags.starts_with("OW"));
        let keys = keys().filter_map(|(place, _)| args.get(place));
        let lanes = keys.flat_map(|key| types.iter().map(|name| Lane::first(key, name)));
        (lanes.collect(), if is_replaced { usize::MAX } else { count })
    }
}

/// Returns whether a blocking command found no data, so that its client must block.
#[must_use]
pub fn is_nothing(reply: &Reply) -> bool {
    matches!(reply, Reply::Null | Reply::NullArray)
}
