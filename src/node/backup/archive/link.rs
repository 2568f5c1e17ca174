//! The state that the uploader shares with the event loop, and its blocking calls to the store.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use raftkv_archive::{Base, Folder, Location};
use raftkv_config::ArchiveConfig;
use raftkv_frontends::backend::Store;
use raftkv_frontends::metrics::Metrics;
use raftkv_frontends::{Alarm, Error};
use raftkv_storage::types::{ClusterId, Index};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use tracing::debug;

use crate::backup::Frozen;
pub(crate) use crate::backup::offload::offload;
use raftkv_replica::{ArchiveDuty, ArchiveTask};

/// A failure raises the alarm once retries have not ended it for this long.
const ALARM_DELAY: Duration = Duration::from_secs(3);
const BACKOFF_MIN: Duration = Duration::from_secs(5);
const BACKOFF_MAX: Duration = Duration::from_secs(60);
/// How often an activity checks for work. The check sends no request to the store.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The node, as the uploader needs it.
pub(crate) trait Source: Store + Send + Sync + 'static {
    /// Returns the applied state.
    fn freeze(&self) -> impl Future<Output = Result<Frozen, Error>> + Send;
}

/// The event loop's latest instructions.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Input {
    pub(super) task: ArchiveTask,
    pub(super) committed: Index,
    pub(super) cluster: Option<ClusterId>,
    pub(super) clock_offset_ms: i64,
}

/// The activities of the uploader, which fail and recover independently.
#[derive(Clone, Copy, Debug)]
pub(super) enum Activity {
    Log,
    Bases,
    Retention,
    Scrub,
}

/// Exponential backoff: the time of the latest consecutive failure, and the pause after it.
#[derive(Debug, Default)]
pub(super) struct Backoff(Option<(Instant, Duration)>);

impl Backoff {
    pub(super) fn record(&mut self, is_success: bool) {
        let pause = self.0.map_or(BACKOFF_MIN, |(_, pause)| BACKOFF_MAX.min(pause * 2));
        self.0 = (!is_success).then(|| (Instant::now(), pause));
    }

    pub(super) fn end(&self) -> Instant {
        self.0.map_or_else(Instant::now, |(failed, pause)| failed + pause)
    }

    pub(super) fn is_over(&self) -> bool {
        self.end() <= Instant::now()
    }
}

/// The uploader's progress.
#[derive(Debug, Default)]
pub(super) struct Status {
    /// The highest index that a restore can reach.
    pub(super) archived: Index,
    /// The index of the base that the log waits for, and will continue from.
    pub(super) pending_base: Index,
    /// The end of the archive, while this node uploads and the archive is not empty.
    pub(super) end: Option<Index>,
    /// Why this node does not write, if the archive has another history.
    pub(super) obstacle: Option<&'static str>,
    /// The bases that this node has stored since its last survey.
    pub(super) new_bases: Vec<Base>,
    /// The index of the base that this node is uploading; cleared once a survey knows that base.
    pub(super) storing_base: Option<Index>,
    /// A base to replace with a newer one: on request, or because another writer has stored it.
    pub(super) to_renew: Option<Base>,
    /// Set when a survey finds that an object is missing; cleared when a scrub begins.
    pub(super) suspects_loss: bool,
    /// Why the latest archived state cannot be restored, according to the last scrub.
    pub(super) damage: Option<String>,
    /// When to take the base that repairs the damage.
    pub(super) repair_due: Option<Instant>,
    /// The other clusters of this deployment that write to the archive.
    pub(super) relatives: Vec<ClusterId>,
    /// The last index of an automatic restore of this cluster, until the event loop takes it.
    pub(super) restored_index: Option<Index>,
    /// The start and the latest cause of each activity's failure.
    failures: [Option<(Instant, String)>; 4],
}

impl Status {
    /// `log_base` is the index up to which the log on disk has been dropped.
    pub(super) fn alarms(&self, location: &Location, log_base: Index) -> Vec<Alarm> {
        let failure = self.failures.iter().flatten().find(|it| it.0.elapsed() >= ALARM_DELAY);
        let failed = failure.map(|(_, cause)| {
            let message = format!(
                "archiving to {location} fails, and is being retried: {cause}; check the store \
                 and its credentials"
            );
            Alarm::new("archive_failed", None, message)
        });
        let gap = self.end.filter(|end| *end < log_base).map(|end| {
            let message = format!(
                "the archive has a gap after index {end}, because the log was dropped before it \
                 could be uploaded; it continues from a new base once the store works. To outlast \
                 longer outages, raise --archive-log-bytes or the free disk space"
            );
            Alarm::new("archive_gap", None, message)
        });
        let stopped = self.obstacle.map(|cause| {
            let message = format!("archiving to {location} has stopped: {cause}");
            Alarm::new("archive_failed", None, message)
        });
        let damage = self.damage.as_ref().map(|cause| {
            let message = format!(
                "the latest writes cannot be restored until a new base is stored: {cause}; check \
                 whether a lifecycle rule or another program changes the archive"
            );
            Alarm::new("archive_gap", None, message)
        });
        stopped.or(failed).into_iter().chain(gap.or(damage)).collect()
    }
}

#[derive(Debug, Default)]
pub(super) struct Link {
    input: watch::Sender<Input>,
    ticked: Notify,
    status: Mutex<Status>,
}

impl Link {
    pub(super) fn input(&self) -> Input {
        *self.input.borrow()
    }

    /// Wakes the uploader only if its duty or cluster has changed.
    pub(super) fn set_input(&self, new: Input) {
        self.input.send_if_modified(|input| {
            let old = std::mem::replace(input, new);
            (old.task.duty, old.cluster) != (new.task.duty, new.cluster)
        });
        self.ticked.notify_waiters();
    }

    /// Waits for the event loop's next tick, and returns its input.
    pub(super) async fn next_input(&self) -> Input {
        self.ticked.notified().await;
        self.input()
    }

    pub(super) fn status(&self) -> MutexGuard<'_, Status> {
        self.status.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Everything that the uploader's activities use.
pub(super) struct ArchiveContext<S> {
    pub(super) config: Arc<ArchiveConfig>,
    pub(super) folder: Folder,
    pub(super) node: S,
    /// The stored bytes of log since the newest base.
    pub(super) log_bytes: AtomicU64,
    /// Held while a base is written, so that only one view of the keyspace is kept for that.
    pub(super) base_lock: tokio::sync::Mutex<()>,
    link: Arc<Link>,
    metrics: Arc<Metrics>,
}

impl<S> ArchiveContext<S> {
    /// Waits until the cluster has an id, which names its folder.
    pub(super) async fn wait_for_cluster(
        config: Arc<ArchiveConfig>,
        link: Arc<Link>,
        metrics: Arc<Metrics>,
        node: S,
    ) -> Self {
        let mut inputs = link.input.subscribe();
        let known = inputs.wait_for(|input| input.cluster.is_some()).await.map(|it| it.cluster);
        let folder = config.archive.cluster(known.ok().flatten().expect("the link is the sender"));
        let (log_bytes, base_lock) = Default::default();
        Self { config, folder, node, log_bytes, base_lock, link, metrics }
    }

    pub(super) fn input(&self) -> Input {
        self.link.input()
    }

    pub(super) async fn next_input(&self) -> Input {
        self.link.next_input().await
    }

    /// Returns a receiver that changes with the duty.
    pub(super) fn duties(&self) -> watch::Receiver<Input> {
        self.link.input.subscribe()
    }

    pub(super) fn status(&self) -> MutexGuard<'_, Status> {
        self.link.status()
    }

    /// Returns the last archived index, if this node is the uploader and the first base exists.
    pub(super) fn maintained_end(&self) -> Option<Index> {
        let uploads = self.input().task.duty == ArchiveDuty::Upload;
        self.status().end.filter(|_| uploads)
    }

    /// Records the result of an attempt. The event loop logs the alarm.
    pub(super) fn report(&self, activity: Activity, result: anyhow::Result<()>) {
        let failure = &mut self.status().failures[activity as usize];
        let since = failure.take().map_or_else(Instant::now, |(since, _)| since);
        if let Err(error) = result {
            self.metrics.archive_failures.add(1);
            debug!(?activity, "archiving failed: {error:#}");
            *failure = Some((since, format!("{error:#}")));
        }
    }
}
