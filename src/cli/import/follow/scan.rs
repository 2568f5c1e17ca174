//! Follows a source that forbids PSYNC, or whose RDB format is unknown. After the first scan, it
//! reads each key again that a keyspace notification names.
//!
//! Once the writes have stopped, it compares all keys and repairs the differences. Switching is
//! safe only after a comparison that has found none, and only until the next write.

use std::sync::atomic::Ordering::SeqCst;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::Context;
use raftkv_storage::keyspace::import::StepKind;
use serde_json::json;

use super::lag::{HAS_WRITES, QUIET_TIME};
use super::link::{HEARTBEAT_INTERVAL, Link, POLL_INTERVAL, RECONNECT_INTERVAL, Verdict};
use crate::import::copy::{self, Origin};
use crate::import::repair::{GUARANTEE, PASSES_MAX, Repairer, Unreadable};
use crate::import::source::{Address, Keys, Layout, Notifications, is_permanent};
use crate::import::steps::Steps;
use crate::import::survey::Survey;
use crate::output::{Progress, Report, print_note, with_causes};

/// Notices the source's writes, in its notifications and in INFO.
struct Activity<'a> {
    link: &'a Link,
    subscriptions: Vec<(Address, Notifications)>,
    has_warned: bool,
    /// The count of changes of each master, if all tell it.
    changes: Option<Vec<String>>,
    last_write: Instant,
}

impl Activity<'_> {
    /// Returns the current layout, and the keys that have changed since the last call.
    fn observe(&mut self) -> anyhow::Result<(Layout, Keys)> {
        let layout = self.link.source.locate()?;
        self.subscriptions.retain(|(address, notifications)| {
            !notifications.has_ended() && layout.shards.iter().any(|it| it.address == *address)
        });
        let (mut keys, mut has_writes) = (Keys::new(), layout.doubt.is_some());
        for shard in &layout.shards {
            match self.subscriptions.iter().find(|(address, _)| *address == shard.address) {
                Some((_, notifications)) => {
                    let (mut changed, is_by_client) = notifications.take(shard.info.is_replica());
                    keys.append(&mut changed);
                    has_writes |= is_by_client;
                }
                None => {
                    self.subscribe(&shard.address)?;
                    has_writes = true;
                }
            }
        }
        let changes = layout.shards.iter().map(|shard| shard.master()?.changes()).collect();
        if std::mem::replace(&mut self.changes, changes) != self.changes || has_writes {
            self.last_write = Instant::now();
        }
        Ok((layout, keys))
    }

    fn subscribe(&mut self, address: &Address) -> anyhow::Result<()> {
        let notifications = self.link.source.subscribe(address)?;
        if let Some(limitation) = notifications.limitation
            && !std::mem::replace(&mut self.has_warned, true)
        {
            print_note(format_args!(
                "warning: {address} does not report every write, because {limitation}. The cluster \
                 catches up only once the writers have stopped"
            ));
        }
        self.subscriptions.push((address.clone(), notifications));
        Ok(())
    }
}

struct Scanner<'a> {
    activity: Activity<'a>,
    repairer: Repairer<'a>,
    /// When the last comparison began, and how long it took, unless it has found differences.
    equal: Option<(Instant, Duration)>,
    /// When the last comparison began, and how many in a row have found differences without writes.
    failures: (Instant, usize),
    is_safe: bool,
    progress: Progress,
}

/// Follows until a signal arrives.
pub(super) fn run(link: &Link, steps: &mut Steps) -> anyhow::Result<Report> {
    link.is_copied.store(false, SeqCst);
    // Each key arrives with its current deadline, so the cluster can let keys expire.
    steps.replays = false;
    // A replication stream may have left writes behind, which the copy replaces.
    steps.batches.take();
    let (source, now) = (&link.source, Instant::now());
    let mut activity = Activity {
        link,
        subscriptions: Vec::new(),
        has_warned: false,
        changes: None,
        last_write: now,
    };
    let (layout, _) = activity.observe()?;
    let (survey, snapshot) = source.with_fallback(|| {
        let snapshot = source.snapshot(&layout)?;
        Ok((Survey::take(&snapshot.input, steps.cluster.limits, false)?, snapshot))
    })?;
    let origin = Origin { layout: &layout, ids: &snapshot.ids, is_resync: false };
    let extras = copy::load_snapshot(steps, &snapshot.input, &survey, origin)?;
    link.is_copied.store(true, SeqCst);
    let report = survey.inventory.complete(survey.report(&snapshot.input), &mut steps.cluster);
    print_note(format_args!("{}\n{GUARANTEE}", report.text));
    drop(snapshot);
    let repairer = Repairer { source, steps, extras, skips_unsupported: false };
    let progress = Progress::start();
    Scanner { activity, repairer, equal: None, failures: (now, 0), is_safe: false, progress }
        .follow()
}

impl Scanner<'_> {
    fn follow(mut self) -> anyhow::Result<Report> {
        let (link, mut heartbeat) = (self.activity.link, None::<Instant>);
        loop {
            if heartbeat.is_none_or(|at| at.elapsed() >= HEARTBEAT_INTERVAL) {
                self.repairer.commit()?;
                self.repairer.steps.cluster.find_members();
                self.repairer.steps.check_client_writes()?;
                heartbeat = Some(Instant::now());
            }
            let is_stopping = link.is_stopping.load(SeqCst);
            let pause = match self.poll(is_stopping) {
                Err(error) if error.is::<Unreadable>() && !is_permanent(&error) => {
                    (self.activity.last_write, self.equal) = (Instant::now(), None);
                    self.withdraw(&with_causes(&error));
                    RECONNECT_INTERVAL
                }
                pause => pause?,
            };
            if is_stopping {
                return self.finish();
            }
            sleep(pause);
        }
    }

    /// Applies the notifications, and compares if that is due. Returns how long to pause.
    fn poll(&mut self, is_stopping: bool) -> anyhow::Result<Duration> {
        let (layout, keys) = self.activity.observe().context(Unreadable)?;
        let last_write = self.activity.last_write;
        self.equal.take_if(|(began, _)| *began < last_write);
        let is_linked = layout.shards.iter().all(|shard| shard.is_linked());
        let obstacle = match &layout.doubt {
            Some(doubt) => Some(&doubt[..]),
            None if !is_linked => Some("the source is a replica, and has lost its master"),
            None => (last_write.elapsed() < QUIET_TIME).then_some(HAS_WRITES),
        };
        match (obstacle, self.equal) {
            (Some(obstacle), _) => self.withdraw(obstacle),
            (None, Some(_)) => self.announce(),
            (None, None) => self.withdraw("the cluster has not been compared since the last write"),
        }
        let started = Instant::now();
        self.repairer.refresh(&layout, &keys)?;
        // A large key that changes often must not keep the source busy.
        let pause = started.elapsed().clamp(POLL_INTERVAL, HEARTBEAT_INTERVAL);
        // Without INFO, only another comparison shows that the source is still unchanged.
        let is_due = self.equal.is_none_or(|(began, duration)| {
            self.activity.changes.is_none() && began.elapsed() > 2 * duration + QUIET_TIME
        });
        if obstacle.is_none() && is_due && !is_stopping {
            return self.compare();
        }
        Ok(pause)
    }

    fn compare(&mut self) -> anyhow::Result<Duration> {
        if !self.is_safe {
            print_note("comparing both sides");
        }
        let began = Instant::now();
        let comparison = self.repairer.pass()?;
        let (previous, failures) = self.failures;
        let is_unchanged = self.activity.changes.is_some() && self.activity.last_write < previous;
        if comparison.count == 0 {
            (self.equal, self.failures) = (Some((began, began.elapsed())), (began, 0));
        } else {
            (self.equal, self.failures) =
                (None, (began, if is_unchanged { failures + 1 } else { 1 }));
            self.withdraw("a comparison has found differences");
        }
        // Very many differences take several passes, and each repairs all that it lists.
        let is_stuck =
            self.failures.1 >= PASSES_MAX && comparison.count == comparison.listed.len() as u64;
        if is_stuck || self.equal.is_some() && !self.is_safe {
            print_note(comparison.report()?.text);
        }
        let is_blind = self.activity.changes.is_none() && self.equal.is_none();
        Ok(if is_blind { QUIET_TIME } else { Duration::ZERO })
    }

    fn announce(&mut self) {
        if !std::mem::replace(&mut self.is_safe, true) {
            let evidence = "a comparison of all keys has found no difference";
            let verdict = match self.repairer.extras.has_stale_keys {
                true => Verdict::CaughtUp(evidence),
                false => Verdict::Safe(evidence),
            };
            self.activity.link.announce(verdict, 0);
        }
    }

    fn withdraw(&mut self, reason: &str) {
        if std::mem::take(&mut self.is_safe) {
            self.activity.link.announce(Verdict::Unsafe(reason), 0);
        }
        self.progress.update(format_args!("following with SCAN: {reason}"));
    }

    fn finish(self) -> anyhow::Result<Report> {
        let Repairer { steps, extras, .. } = self.repairer;
        steps.send(StepKind::Pause, &extras.stopped())?;
        let state = match self.is_safe {
            true => "the last comparison has found no difference, and no write was noticed since",
            false => "the cluster may lack writes of the source; run the command again",
        };
        let json = json!({
            "event": "stopped", "offset": 0, "commands": 0, "lag_bytes": self.is_safe.then_some(0),
        });
        Ok(Report { text: format!("stopped: {state}"), json })
    }
}
