//! Transport timeouts, derived from the election timeout.

use std::time::Duration;

/// Shorter election timeouts do not shorten the deadlines: TCP needs time to retransmit.
const BASE_MIN: Duration = Duration::from_millis(400);

/// The timeouts of connections between nodes. None limits the duration of a transfer.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    election: Duration,
}

impl Timeouts {
    /// The HTTP/2 library's deadline for a ping reply, in effect disabled: the reply may queue
    /// behind any amount of data. [`Timeouts::silence`] detects dead connections instead.
    pub(crate) const PING_REPLY: Duration = Duration::from_hours(24);

    /// Derives the timeouts from the minimum election timeout.
    #[must_use]
    pub fn from_election_ms(election_timeout_ms: u32) -> Self {
        Self { election: Duration::from_millis(election_timeout_ms.into()) }
    }

    /// The deadline for a TCP connection, and for a call with a small request and reply.
    pub(crate) fn call(self) -> Duration {
        self.base() * 5 / 2
    }

    /// The interval between pings on an idle connection.
    pub(crate) fn ping(self) -> Duration {
        self.base() * 5 / 4
    }

    /// A connection on which no byte arrives for this long is closed.
    pub(crate) fn silence(self) -> Duration {
        self.ping() + self.call()
    }

    /// How long a live connection may withhold the HTTP/2 preface or the next bytes of a snapshot.
    pub(crate) fn stall(self) -> Duration {
        self.call() * 5
    }

    /// The deadline for installing a snapshot that has been received and decoded.
    pub(crate) fn install(self) -> Duration {
        self.call() * 60
    }

    /// How long both ends keep a snapshot transfer whose connection has broken.
    pub(crate) fn resume(self) -> Duration {
        self.call() * 60
    }

    /// The interval at which a partly received message is reported to Raft, like a heartbeat.
    pub(crate) fn progress(self) -> Duration {
        (self.election / 8).max(Duration::from_millis(10))
    }

    fn base(self) -> Duration {
        self.election.max(BASE_MIN)
    }
}

impl Default for Timeouts {
    fn default() -> Self {
        Self { election: BASE_MIN }
    }
}
