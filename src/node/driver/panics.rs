//! Caught panics: turns the process's record of them into log lines and an alarm.

use std::time::Duration;

use raftkv_frontends::Alarm;
use raftkv_storage::keyspace::panics::{self, Site};
use tokio::time::Instant;
use tracing::error;

/// The alarm ends when no panic has been caught for this long.
const ALARM_DURATION: Duration = Duration::from_secs(3_600);
/// The least time between two log lines about a command and a place that are already known.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct PanicLog {
    /// The record as it was last logged, and when.
    logged: Vec<Site>,
    logged_at: Option<Instant>,
    total: u64,
    /// The latest panic, and when it was noticed.
    latest: Option<(Site, Instant)>,
}

impl PanicLog {
    pub(super) fn tick(&mut self, now: Instant) {
        let sites = panics::sites();
        let total = sites.iter().map(|site| site.count).sum();
        if std::mem::replace(&mut self.total, total) < total {
            self.latest = sites.last().map(|site| (site.clone(), now));
        }
        let is_known = |site: &Site| {
            self.logged.iter().any(|it| it.command == site.command && it.panic == site.panic)
        };
        let is_due = self.logged_at.is_some_and(|at| now >= at + LOG_INTERVAL);
        if sites != self.logged && (is_due || !sites.iter().all(is_known)) {
            for Site { command, panic, count, .. } in
                sites.iter().filter(|it| !self.logged.contains(it))
            {
                error!(%command, place = %panic, count, "a command panicked; this is a bug in raftkv");
            }
            (self.logged, self.logged_at) = (sites, Some(now));
        }
    }

    pub(super) fn alarm(&self, now: Instant) -> Option<Alarm> {
        let (Site { command, panic, .. }, _) =
            self.latest.as_ref().filter(|(_, at)| now < *at + ALARM_DURATION)?;
        let message = format!(
            "{command} has panicked at {panic}; this is a bug in raftkv, and the node has contained \
             it; stop sending that request, and report the bug with this message"
        );
        Some(Alarm::new("command_panicked", None, message))
    }
}
