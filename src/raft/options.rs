//! Raft options: timeouts in ticks, flow control and memory limits.

/// The settings of a [`Raft`](crate::Raft). Servers of a cluster normally use the same values, but
/// need not.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Options {
    /// The length of a tick, in microseconds. Only lease grants are not measured in ticks.
    pub tick_us: u64,
    /// Whether this server serves lease reads as leader and grants leases as follower (`lease.rs`).
    /// Otherwise reads use ReadIndex (`read.rs`).
    pub lease_reads: bool,
    /// Whether a leader sends at once only to a preferred quorum, and to the other followers with
    /// the next heartbeat (`preferred_quorum.rs`).
    pub asks_quorum_first: bool,
    /// The range of the election timeout, in ticks. Each reset of the timer draws a random timeout
    /// from it (§5.2).
    pub election_ticks: std::ops::Range<u32>,
    /// Ticks between two heartbeats. Should be well below the minimum election timeout.
    pub heartbeat_ticks: u32,
    /// The most bytes of entries in one AppendEntries. One entry always fits, however large.
    pub append_bytes_max: usize,
    /// The most unacknowledged AppendEntries in flight to one follower.
    pub inflight_messages_max: usize,
    /// The bytes of entries in flight to one follower at which the leader stops sending.
    pub inflight_bytes_max: usize,
    /// The bytes of entries below a snapshot that stay in memory, so that a follower a little
    /// behind needs no snapshot.
    pub trailing_bytes: usize,
    /// The most bytes of entries that stay in memory for a follower that is catching up, so that
    /// compaction does not force it to install one snapshot after another.
    pub catch_up_bytes: usize,
    /// The most bytes of applied entries that stay in memory though no snapshot contains them yet.
    /// A follower that needs older ones waits for a new snapshot.
    pub memory_bytes: usize,
}

impl Default for Options {
    /// Ticks of 10 ms: an election after 400 to 800 ms without a leader, a heartbeat
    /// every 50 ms.
    fn default() -> Self {
        Self {
            tick_us: 10_000,
            lease_reads: false,
            asks_quorum_first: false,
            election_ticks: 40..80,
            heartbeat_ticks: 5,
            append_bytes_max: 1 << 20,
            inflight_messages_max: 256,
            inflight_bytes_max: 8 << 20,
            trailing_bytes: 1 << 20,
            catch_up_bytes: 1280 << 20,
            memory_bytes: 128 << 20,
        }
    }
}
