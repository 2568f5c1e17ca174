//! The MONITOR lines of this node that another member has not acknowledged yet.
//!
//! Lines are numbered, and each poll names the next line that the member wants. So a repeated poll
//! neither loses nor repeats a line, and the member notices every line that was dropped.

use std::collections::VecDeque;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use tokio::time::Instant;

/// The most memory of one backlog. Beyond it, the oldest lines are dropped.
const BYTES_MAX: usize = 32 << 20;
/// A reply to a poll ends with the line that reaches this size.
const BATCH_BYTES: usize = 2 << 20;
const LINE_COST_BYTES: usize = 64;
/// A backlog ends when its member has not polled for this long.
const LEASE: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct Backlog {
    /// The number of the first of `lines`.
    first: i64,
    lines: VecDeque<Bytes>,
    bytes: usize,
    last_poll: Instant,
}

impl Backlog {
    /// Numbers start at the time in nanoseconds, so they differ from those of earlier backlogs.
    pub(super) fn new() -> Self {
        let first = UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos() as i64;
        Self { first, lines: VecDeque::new(), bytes: 0, last_poll: Instant::now() }
    }

    pub(super) fn has_expired(&self) -> bool {
        self.last_poll.elapsed() > LEASE
    }

    pub(super) fn push(&mut self, line: Bytes) {
        self.bytes += line.len() + LINE_COST_BYTES;
        self.lines.push_back(line);
        while self.bytes > BYTES_MAX {
            self.pop();
        }
    }

    /// Drops the lines before `next`, and renews the lease. Returns whether the member is up to
    /// date, so that its poll should wait for a line.
    pub(super) fn acknowledge(&mut self, next: i64) -> bool {
        self.last_poll = Instant::now();
        let count = next.checked_sub(self.first).and_then(|count| usize::try_from(count).ok());
        let count = count.filter(|count| *count <= self.lines.len());
        (0..count.unwrap_or(0)).for_each(|_| self.pop());
        count.is_some() && self.lines.is_empty()
    }

    /// Returns the oldest lines, and the number of the first.
    pub(super) fn batch(&self) -> (i64, Vec<Bytes>) {
        let mut bytes = 0;
        let fits = |line: &&Bytes| {
            let has_capacity = bytes < BATCH_BYTES;
            bytes += line.len() + LINE_COST_BYTES;
            has_capacity
        };
        (self.first, self.lines.iter().take_while(fits).cloned().collect())
    }

    fn pop(&mut self) {
        if let Some(line) = self.lines.pop_front() {
            self.bytes -= line.len() + LINE_COST_BYTES;
            self.first += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_stay_until_they_are_acknowledged() {
        let mut backlog = Backlog::new();
        let (start, _) = backlog.batch();
        assert!(backlog.acknowledge(start));
        backlog.push("a".into());
        backlog.push("b".into());
        for next in [start, start + 3, 0, i64::MIN] {
            assert!(!backlog.acknowledge(next));
            assert_eq!(backlog.batch(), (start, vec!["a".into(), "b".into()]));
        }
        assert!(!backlog.acknowledge(start + 1));
        assert_eq!(backlog.batch(), (start + 1, vec!["b".into()]));
        assert!(backlog.acknowledge(start + 2));
    }

    #[test]
    fn overflow_drops_the_oldest_lines_and_shows_in_the_numbers() {
        let mut backlog = Backlog::new();
        let ((start, _), line) = (backlog.batch(), Bytes::from(vec![0; 1 << 20]));
        (0..100).for_each(|_| backlog.push(line.clone()));
        assert!(!backlog.acknowledge(start));
        let (first, lines) = backlog.batch();
        assert_eq!((first - start, lines.len()), (69, 2));
    }

    #[tokio::test(start_paused = true)]
    async fn backlog_expires_without_polls() {
        let mut backlog = Backlog::new();
        tokio::time::advance(LEASE).await;
        backlog.acknowledge(0);
        tokio::time::advance(LEASE).await;
        assert!(!backlog.has_expired());
        tokio::time::advance(LEASE).await;
        assert!(backlog.has_expired());
    }
}
