//! Decides from samples of one shard how far the cluster is behind, and whether it has everything.
//!
//! It has once no client has written for [`QUIET_TIME`], and it has committed the master's offset
//! from the end of that time. If only a replica or the stream tells the offset, that may be out of
//! date. Then something later must have arrived too, such as the master's periodic PING.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// How long the source must have had no writes.
pub(super) const QUIET_TIME: Duration = Duration::from_secs(2);
/// Writes that are noticed in the stream go unnoticed for as long as the lag.
const STREAM_LAG_MAX: Duration = Duration::from_secs(1);
/// The lag in seconds is known up to an hour.
const SAMPLES_MAX: usize = 4 * 3600;

pub(super) const HAS_WRITES: &str = "the source has new writes; stop its writers to switch";

#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    /// The source's offset, and the one that the cluster has.
    pub(super) offset: u64,
    pub(super) committed: u64,
    /// A number that changes with each write of a client.
    pub(super) writes: u64,
    /// Whether the master itself has told the offset.
    pub(super) is_direct: bool,
    /// False for a replica that has lost its master.
    pub(super) is_linked: bool,
}

/// How far the cluster is behind.
#[derive(Clone, Debug, Default)]
pub(super) struct Lag {
    pub(super) bytes: u64,
    pub(super) time: Duration,
    /// Why it is not safe to switch.
    pub(super) obstacle: Option<String>,
}

#[derive(Default)]
pub(super) struct History {
    /// The offsets that are not committed yet, and when each was first seen.
    offsets: VecDeque<(u64, Instant)>,
    /// The last count of writes, and when it was first seen.
    writes: Option<(u64, Instant)>,
    /// The offset at the end of the quiet time.
    quiet_offset: Option<u64>,
}

impl History {
    pub(super) fn add(&mut self, sample: Sample, now: Instant) -> Lag {
        let Sample { offset, committed, .. } = sample;
        if self.writes.take_if(|(count, _)| *count != sample.writes).is_some() {
            self.quiet_offset = None;
        }
        if now - self.writes.get_or_insert((sample.writes, now)).1 >= QUIET_TIME {
            self.quiet_offset.get_or_insert(offset);
        }
        if self.offsets.len() < SAMPLES_MAX {
            self.offsets.push_back((offset, now));
        }
        self.offsets.retain(|(seen, _)| *seen > committed && *seen <= offset);
        let time = self.offsets.front().map_or(Duration::ZERO, |(_, seen)| now - *seen);
        let obstacle = match self.quiet_offset {
            None => Some(HAS_WRITES),
            Some(_) if !sample.is_linked => {
                Some("the source is a replica, and has lost its master")
            }
            Some(quiet) if committed < quiet || time > STREAM_LAG_MAX => {
                Some("the cluster is behind the source")
            }
            Some(quiet) if !sample.is_direct && committed == quiet => {
                Some("waiting for the next PING of the source's master")
            }
            Some(_) => None,
        };
        Lag { bytes: offset.saturating_sub(committed), time, obstacle: obstacle.map(str::to_owned) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MASTER: Sample =
        Sample { offset: 0, committed: 0, writes: 0, is_direct: true, is_linked: true };

    /// Feeds samples of (writes, source's offset, committed offset), three seconds apart.
    fn safety(kind: Sample, samples: &[(u64, u64, u64)]) -> Vec<bool> {
        let (mut history, mut now) = (History::default(), Instant::now());
        let sample = |&(writes, offset, committed): &(u64, u64, u64)| {
            now += Duration::from_secs(3);
            history.add(Sample { writes, offset, committed, ..kind }, now).obstacle.is_none()
        };
        samples.iter().map(sample).collect()
    }

    #[test]
    fn switching_is_safe_once_the_last_client_write_is_committed() {
        let expiry_then_write = [(1, 50, 0), (1, 50, 49), (1, 70, 50), (1, 80, 50), (2, 90, 90)];
        // The stream that is not applied yet may have writes.
        assert_eq!(safety(MASTER, &expiry_then_write), [false, false, true, false, false]);
    }

    #[test]
    fn replica_must_have_heard_from_its_master() {
        let (replica, ping) =
            (Sample { is_direct: false, ..MASTER }, [(1, 50, 50), (1, 50, 50), (1, 64, 64)]);
        assert_eq!(safety(replica, &ping), [false, false, true]);
        assert_eq!(safety(Sample { is_linked: false, ..replica }, &ping), [false; 3]);
    }
}
