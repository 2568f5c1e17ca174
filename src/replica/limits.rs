//! Size limits. The sizes of requests, entries, messages and segments derive from the maximum value
//! size. Buffers, the log and the default `maxmemory` also scale with the node's memory
//! (docs/reference/limits.md).
//!
//! Without `--max-value-bytes` the value limit is *automatic*: it follows the node's memory, up to
//! 64 MiB. Segments and queues keep their sizes for the *base* limit of 8 MiB.

use std::time::Duration;

use raftkv_storage::fs::PAGE;
use raftkv_storage::keyspace::command::EntryHeader;
use raftkv_storage::keyspace::script::DEFAULT_MEMORY_LIMIT_BYTES;

/// How much larger than a request a segment must be: the slack of an entry, and the log's own.
const SEGMENT_SLACK_BYTES: usize = 4 << 20;

/// How much larger than a value a request may be, and how much larger again an entry.
const REQUEST_SLACK_BYTES: usize = 52 << 20;
const ENTRY_SLACK_BYTES: usize = 2 << 20;
/// The automatic value limits above the base, each with the least node memory for it. A write is
/// held about five times over on its way to the keyspace.
const AUTOMATIC_VALUE_BYTES: [(u64, u32); 2] = [(1536 << 20, 64 << 20), (768 << 20, 32 << 20)];

/// How long a value may be, and what must be larger for that reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The base limits.
    value_bytes: u32,
    request_bytes: usize,
    /// Present if the value limit is automatic: the one that all voters can apply.
    agreed_value_bytes: Option<u32>,
    entries_on_loop: usize,
    forwarding_entries: u32,
    flags: LimitFlags,
}

/// The values of the memory and script flags. `None` selects the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LimitFlags {
    /// The bytes that the process may use, if they are given or could be detected.
    pub node_memory: Option<u64>,
    /// `--maxmemory`, in bytes.
    pub maxmemory: Option<u64>,
    /// `--watch-history`, in bytes.
    pub watch_history: Option<u64>,
    /// `--script-time-limit-ms`.
    pub script_time_ms: Option<u64>,
    /// `--script-memory-limit`, in bytes.
    pub script_memory: Option<u64>,
}

impl Default for Limits {
    /// Values of up to 8 MiB.
    fn default() -> Self {
        Self::of_values(EntryHeader::VALUE_BYTES_MAX)
    }
}

impl Limits {
    /// The least that the longest value can be set to.
    pub const VALUE_BYTES_MIN: u32 = 1 << 20;
    /// The most: two entries with it must fit into the largest segment.
    pub const VALUE_BYTES_MAX: u32 = 256 << 20;

    /// Returns the limits for values of up to so many bytes. Zero stands for `auto`, as in
    /// `ServeArgs::max_value_bytes`.
    #[must_use]
    pub fn of_values(value_bytes: u32) -> Self {
        if value_bytes == 0 {
            return Self::automatic();
        }
        Self {
            value_bytes,
            request_bytes: value_bytes as usize + REQUEST_SLACK_BYTES,
            agreed_value_bytes: None,
            entries_on_loop: 16 << 10,
            forwarding_entries: u32::MAX,
            flags: LimitFlags::default(),
        }
    }

    /// Returns limits whose longest value follows the node's memory.
    fn automatic() -> Self {
        let base = Self::default();
        Self { agreed_value_bytes: Some(base.value_bytes), ..base }
    }

    #[inline]
    pub fn is_automatic(self) -> bool {
        self.agreed_value_bytes.is_some()
    }

    /// Returns the limits without the automatic increase.
    #[inline]
    pub fn base(self) -> Self {
        Self { agreed_value_bytes: None, ..self }
    }

    /// Sets an automatic [`Limits::logged_value_bytes`] to what fits into an entry of this size.
    pub fn agree_on(&mut self, entry_bytes: usize) {
        let fitting = entry_bytes.saturating_sub(REQUEST_SLACK_BYTES + ENTRY_SLACK_BYTES);
        let bytes = fitting.clamp(self.value_bytes as usize, self.value_bytes() as usize) as u32;
        self.agreed_value_bytes = self.agreed_value_bytes.and(Some(bytes));
    }

    /// Returns the value limit for the entries that this node proposes.
    pub fn logged_value_bytes(self) -> u32 {
        self.agreed_value_bytes.unwrap_or(self.value_bytes)
    }

    /// Lowers the request size, if necessary, so that an entry fits into a segment of this size.
    #[must_use]
    pub fn within_segment(self, segment_bytes: usize) -> Self {
        let fitting = segment_bytes.saturating_sub(SEGMENT_SLACK_BYTES);
        Self { request_bytes: self.request_bytes.min(fitting), ..self }
    }

    /// Scales the limits to the memory of this process, and applies the flags that override them.
    #[must_use]
    pub fn with_flags(self, flags: LimitFlags) -> Self {
        Self { flags, ..self }
    }

    /// Returns the values that [`Limits::with_flags`] has set.
    #[must_use]
    pub fn flags(self) -> LimitFlags {
        self.flags
    }

    /// Returns the same limits but for [`Limits::entries_on_loop`].
    #[must_use]
    pub fn with_entries_on_loop(self, entries_on_loop: usize) -> Self {
        Self { entries_on_loop, ..self }
    }

    /// Caps the entries of each table that a node keeps for forwarded requests.
    #[must_use]
    pub fn with_forwarding_entries(self, forwarding_entries: u32) -> Self {
        Self { forwarding_entries, ..self }
    }

    pub(crate) fn forwarding_entries(self) -> usize {
        self.forwarding_entries as usize
    }

    /// Returns how many collection elements a request may visit on the event loop: about two
    /// milliseconds of work. More expensive requests are offloaded to a worker thread.
    #[must_use]
    pub fn entries_on_loop(self) -> usize {
        self.entries_on_loop
    }

    /// Returns the bytes of entries to apply per event-loop iteration. The last entry may exceed
    /// it.
    #[must_use]
    pub fn apply_bytes_per_iteration(self) -> usize {
        self.entries_on_loop.saturating_mul(64)
    }

    /// Returns the bytes of the longest value.
    #[must_use]
    #[inline]
    pub fn value_bytes(self) -> u32 {
        self.raised_value_bytes().unwrap_or(self.value_bytes)
    }

    /// Returns the automatic value limit, if it is above the base.
    #[inline]
    fn raised_value_bytes(self) -> Option<u32> {
        let fits = |(memory, _): &(u64, u32)| self.node_memory_bytes() >= *memory;
        let (_, bytes) = AUTOMATIC_VALUE_BYTES.into_iter().find(fits)?;
        self.is_automatic().then_some(bytes)
    }

    /// Returns the request limit before the node's memory lowers it.
    #[inline]
    fn unscaled_request_bytes(self) -> usize {
        let raised = self.raised_value_bytes();
        raised.map_or(self.request_bytes, |bytes| bytes as usize + REQUEST_SLACK_BYTES)
    }

    /// Returns the bytes of the largest request: by default a million arguments of 50 bytes.
    #[must_use]
    #[inline]
    pub fn request_bytes(self) -> usize {
        // Several copies of a request exist at once, so little memory lowers the limit.
        self.share(16, self.unscaled_request_bytes()).max(self.value_bytes() as usize + (8 << 20))
    }

    /// Returns the bytes of the largest payload of an entry. A batch is at most one request large
    /// and the batches of small ones before it, and encodes to little more.
    #[must_use]
    #[inline]
    pub fn entry_bytes(self) -> usize {
        self.unscaled_request_bytes() + ENTRY_SLACK_BYTES
    }

    /// Returns the largest payload that this node stores: at least that of the highest automatic
    /// limit. It may have restarted with a lower limit, or been down since its leader started.
    pub fn accepted_entry_bytes(self) -> usize {
        self.entry_bytes().max(Self::automatic().entry_bytes())
    }

    /// Returns the bytes of the largest message: an AppendEntries with one entry of the largest
    /// size fits.
    #[must_use]
    pub fn message_bytes(self) -> usize {
        self.accepted_entry_bytes() + (1 << 20)
    }

    /// Returns the bytes of the shortest segment, which holds two of the longest values.
    #[must_use]
    pub fn segment_bytes_min(self) -> usize {
        (2 * self.value_bytes as usize + (32 << 20)).next_multiple_of(PAGE)
    }

    /// Returns the default segment size, which holds the largest request.
    #[must_use]
    pub fn segment_bytes_default(self) -> usize {
        let fitting = (self.request_bytes + SEGMENT_SLACK_BYTES).next_multiple_of(PAGE);
        fitting.max(self.segment_bytes_min()).max(64 << 20)
    }

    /// Returns the bytes of all batches under way, and of all that waits for the disk.
    #[must_use]
    #[inline]
    pub fn waiting_bytes(self) -> usize {
        let unscaled = (64 << 20).max(2 * self.value_entry_bytes());
        self.share(16, unscaled).max(self.value_entry_bytes())
    }

    /// Returns the bytes that Redis clients may hold of requests that are not complete.
    #[must_use]
    pub fn held_bytes(self) -> u64 {
        let unscaled = (1 << 30).max(8 * (self.value_bytes as usize + (8 << 20)));
        self.share(6, unscaled).max(2 * self.value_entry_bytes()) as u64
    }

    /// Returns the bytes of bodies that HTTP clients may hold: of a few of the longest, in base64.
    #[must_use]
    pub fn http_bytes(self) -> usize {
        self.share(12, 256 << 20).max(6 * self.value_bytes() as usize)
    }

    /// Returns how long the body of an HTTP request may take to arrive: a MiB a second is enough.
    #[must_use]
    pub fn http_body_timeout(self) -> Duration {
        Duration::from_secs(30.max(u64::from(self.value_bytes() >> 20)))
    }

    /// Returns the bytes of log between snapshots that are allowed whatever the size of the data
    /// and the free disk space. Unapplied entries may take twice as much memory.
    #[must_use]
    pub fn log_bytes(self) -> usize {
        let unscaled = (512 << 20).max(4 * self.value_entry_bytes());
        self.share(16, unscaled).max(2 * self.value_bytes as usize)
    }

    /// Returns the bytes of committed entries in memory for slow followers, and at start-up.
    #[must_use]
    pub fn cached_log_bytes(self) -> usize {
        self.share(16, 128 << 20)
    }

    /// Returns the most worker threads. An rlimit counts the whole 2 MiB stack of each.
    #[must_use]
    pub fn worker_threads(self) -> usize {
        (self.share(16, 1 << 30) / (2 << 20)).max(16)
    }

    /// Returns the most bytes of data that this node can hold. Zero means no limit.
    ///
    /// The default leaves room for a second copy of the data, which exists while a follower loads a
    /// snapshot, or when every key is overwritten during one.
    #[must_use]
    pub fn maxmemory(self) -> u64 {
        let default =
            |memory: u64| (memory.saturating_sub(192 << 20) / 5 * 2).max(memory / 6).max(1 << 20);
        self.flags.maxmemory.or(self.flags.node_memory.map(default)).unwrap_or(0)
    }

    /// Returns the bytes that the process may use. A terabyte stands for an unknown size.
    #[inline]
    pub fn node_memory_bytes(self) -> u64 {
        self.flags.node_memory.unwrap_or(1 << 40)
    }

    /// Returns the bytes of working memory that requests share while the data takes `data_bytes`.
    /// It is the default `maxmemory`, and less if a higher limit has let the data take its place.
    #[inline]
    pub fn working_memory_bytes(self, data_bytes: u64) -> usize {
        let usable = self.node_memory_bytes().saturating_sub(192 << 20);
        let bytes = (usable / 5 * 2).min(usable.saturating_sub(data_bytes)).max(48 << 20);
        usize::try_from(bytes).unwrap_or(usize::MAX)
    }

    /// Returns the bytes that a script may allocate.
    pub fn script_memory_bytes(self) -> usize {
        match self.flags.script_memory {
            Some(bytes) => usize::try_from(bytes).unwrap_or(usize::MAX),
            None => self.share(8, DEFAULT_MEMORY_LIMIT_BYTES),
        }
    }

    /// Returns the bytes of recent changes that the node keeps for watchers.
    pub fn watch_history_bytes(self) -> usize {
        match self.flags.watch_history {
            Some(bytes) => usize::try_from(bytes).unwrap_or(usize::MAX),
            None => self.share(32, 64 << 20),
        }
    }

    /// Returns the most watchers that fit into memory, at 64 KiB of buffers each.
    pub fn watchers(self) -> usize {
        self.share(8, 10_000 << 16) >> 16
    }

    /// Returns the bytes of an entry with one longest value and the small commands around it.
    #[inline]
    fn value_entry_bytes(self) -> usize {
        self.value_bytes as usize + (12 << 20)
    }

    /// Returns the node's memory divided by `parts`, or `most` if that is less.
    #[inline]
    fn share(self, parts: u64, most: usize) -> usize {
        self.flags.node_memory.map_or(most, |memory| (memory / parts).min(most as u64) as usize)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn automatic(memory_mib: u64) -> Limits {
        let flags = LimitFlags { node_memory: Some(memory_mib << 20), ..LimitFlags::default() };
        Limits::automatic().with_flags(flags)
    }

    #[test]
    fn automatic_value_limit_follows_memory_and_leaves_the_other_sizes() {
        for (memory_mib, value_mib) in [(256, 8), (512, 8), (1000, 32), (1900, 64), (65_536, 64)] {
            let limits = automatic(memory_mib);
            assert_eq!(limits.value_bytes(), value_mib << 20);
            assert!(limits.request_bytes() > limits.value_bytes() as usize);
            assert!(limits.held_bytes() > limits.request_bytes() as u64);
            assert_eq!(limits.accepted_entry_bytes(), automatic(65_536).entry_bytes());
            let sizes =
                |it: Limits| [it.segment_bytes_default(), it.log_bytes(), it.waiting_bytes()];
            assert_eq!(sizes(limits), sizes(limits.base()));
        }
    }

    #[test]
    fn logged_value_limit_is_that_of_the_smallest_voter() {
        for other in [Limits::of_values(1 << 20), automatic(256), automatic(1000), automatic(4096)]
        {
            let mut limits = automatic(4096);
            limits.agree_on(other.entry_bytes());
            assert_eq!(limits.logged_value_bytes(), other.value_bytes().max(8 << 20));
        }
    }
}
