//! Audit log: writes a line for each destructive or administrative command that is applied.
//!
//! A client that flushes in a loop must not push other lines out of the log. Beyond a limit per
//! second, the calls of each command and user share one line, with their number, and the index and
//! the client of the last.

use std::collections::BTreeMap;
use std::time::Duration;

use raftkv_replica::AuditEvent;
use tokio::time::Instant;
use tracing::info;

const PERIOD: Duration = Duration::from_secs(1);
/// The most lines in a period before calls are merged.
const LINES_MAX: usize = 32;

#[derive(Debug, Default)]
pub(super) struct AuditLog {
    /// The start of the current period, if it has had a line.
    since: Option<Instant>,
    lines: usize,
    /// The last call of each command and user, with the number of all that are not logged yet.
    merged: BTreeMap<(&'static str, Option<String>), AuditEvent>,
}

impl AuditLog {
    /// Call it in every iteration of the event loop, also without events.
    pub(super) fn log(&mut self, events: Vec<AuditEvent>, now: Instant) {
        if self.since.take_if(|since| now >= *since + PERIOD).is_some() {
            self.flush();
        }
        for mut event in events {
            self.since.get_or_insert(now);
            if self.lines < LINES_MAX {
                self.lines += 1;
                write(&event);
            } else {
                let key = (event.record.command, event.requester.user.clone());
                event.record.calls += self.merged.get(&key).map_or(0, |old| old.record.calls);
                self.merged.insert(key, event);
            }
        }
    }

    fn flush(&mut self) {
        self.lines = 0;
        std::mem::take(&mut self.merged).values().for_each(write);
    }
}

impl Drop for AuditLog {
    fn drop(&mut self) {
        self.flush();
    }
}

fn write(AuditEvent { record, index, requester }: &AuditEvent) {
    info!(
        command = record.command,
        arguments = Some(record.arguments.as_str()).filter(|text| !text.is_empty()),
        db = record.db,
        user = requester.user.as_ref().map(tracing::field::display),
        index,
        client = requester.client.as_ref().map(tracing::field::display),
        calls = Some(record.calls).filter(|calls| *calls > 1),
        "administrative command applied"
    );
}
