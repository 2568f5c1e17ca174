//! The log archive on a running node (`--archive`). The replica decides who uploads what.
//!
//! The event loop only exchanges a few numbers with the uploader on each tick, so no write waits
//! for the archive. The uploader reads committed entries back from the log on disk.
//!
//! | Module | Job |
//! |---|---|
//! | `log` | Uploads chunks and markers, and a base wherever the log cannot continue the archive |
//! | `ownership` | Decides between this cluster and a copy that has the same folder |
//! | `bases` | Takes periodic and requested bases, and applies the retention |
//! | `scrub` | Finds lost and damaged objects |
//! | `relatives` | Finds other clusters of this deployment that write to the archive |
//! | `link` | The state that these share with the event loop; blocking calls and their failures |

mod bases;
mod link;
mod log;
mod ownership;
mod relatives;
mod scrub;

use std::sync::Arc;
use std::time::Duration;

pub(crate) use link::Source;
use link::{ArchiveContext, Input, Link};
use raftkv_config::ArchiveConfig;
use raftkv_frontends::Alarm;
use raftkv_frontends::metrics::Metrics;
use raftkv_replica::Replica;
use raftkv_replica::timeline::{Advice, VersionFloor};
use raftkv_storage::types::Index;
use raftkv_storage::wal::Reader;
use raftkv_support::task;
use raftkv_support::vital::vital;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tracing::warn;

/// The default of `--archive-log-bytes` is twice the data, and at least this.
const LOG_BYTES_MIN: u64 = 4 << 30;
/// How long a stopping node tries to upload its last entries.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

/// The event loop's side of the archive.
#[derive(Clone, Debug)]
pub(crate) struct Archiver {
    config: Arc<ArchiveConfig>,
    link: Arc<Link>,
    reader: Reader,
    metrics: Arc<Metrics>,
}

impl Archiver {
    pub(crate) fn new(config: ArchiveConfig, reader: Reader, metrics: Arc<Metrics>) -> Self {
        Self { config: config.into(), link: Arc::default(), reader, metrics }
    }

    /// Passes the uploader's progress to the replica, and the replica's task to the uploader.
    pub(crate) fn tick(&self, replica: &mut Replica, owns_slots: bool) {
        replica.handle(raftkv_replica::Input::Archived(self.link.status().archived));
        let restored_index = self.link.status().restored_index.take();
        if let Some(index) = restored_index {
            replica.note_version_floor(VersionFloor::new(index), None);
        }
        let Some(mut task) = replica.archive_task() else { return };
        if !owns_slots {
            // Upload nothing: a restore would mistake this group for the shard's new owner.
            task.duty = raftkv_replica::ArchiveDuty::Standby;
        }
        self.metrics.archive_lag_ms.set(task.lag_ms);
        self.metrics.archived_index.set(task.archived);
        let cluster = replica.raft().committed_configuration().cluster;
        let clock_offset_ms = replica.keyspace().cluster().clock_offset_ms;
        let committed = replica.raft().committed();
        self.link.set_input(Input { task, committed, cluster, clock_offset_ms });
    }

    /// Returns the index up to which the log may be dropped, if it can have `space_bytes` of disk.
    pub(crate) fn log_floor(&self, replica: &Replica, space_bytes: u64) -> Index {
        let Some(mut task) = replica.archive_task() else { return Index::MAX };
        task.archived = task.archived.max(self.link.status().pending_base);
        let automatic = replica.keyspace().used_memory().saturating_mul(2).max(LOG_BYTES_MIN);
        let bytes_max = self.config.log_bytes.unwrap_or(automatic);
        task.log_floor(self.reader.bytes_after(task.archived), bytes_max, space_bytes)
    }

    pub(crate) fn alarms(&self) -> Vec<Alarm> {
        let mut alarms = self.link.status().alarms(&self.config.location, self.reader.base().index);
        // Transfers keep retrying during an outage of the store, so the uploader sees no failure.
        let outage = self.config.access.outage().filter(|_| alarms.is_empty());
        alarms.extend(outage.map(|cause| Alarm::new("archive_failed", None, cause.to_string())));
        alarms.extend(self.link.status().relatives.first().copied().map(Advice::of_shared_archive));
        alarms
    }

    pub(crate) fn start(self, source: impl Source) -> Uploader {
        let (stop, stopped) = watch::channel(false);
        let (mut task, link) = (JoinSet::new(), Arc::clone(&self.link));
        task::spawn_in(
            &mut task,
            vital("archive-uploader", async move {
                let Self { config, link, reader, metrics } = self;
                let cx = ArchiveContext::wait_for_cluster(config, link, metrics, source).await;
                tokio::select! {
                    () = log::run(&cx, reader, stopped) => {}
                    never = bases::run(&cx) => never,
                    never = scrub::run(&cx) => never,
                    never = relatives::run(&cx) => never,
                }
            }),
        );
        Uploader { link, stop, task }
    }
}

/// The running uploader. It ends when dropped.
#[derive(Debug)]
pub(crate) struct Uploader {
    link: Arc<Link>,
    stop: watch::Sender<bool>,
    task: JoinSet<()>,
}

impl Uploader {
    /// Uploads the entries that the archive still lacks, in case the whole cluster is stopping.
    pub(crate) async fn finish(mut self) {
        if timeout(FLUSH_TIMEOUT, self.flush()).await.is_err() {
            warn!("stopping before the archive has all committed entries");
        }
    }

    async fn flush(&mut self) {
        let Input { committed, cluster, .. } = self.link.next_input().await;
        if cluster.is_none() {
            return;
        }
        // The other nodes may have committed entries that this disk has not synced yet.
        while self.link.input().task.through.index < committed {
            self.link.next_input().await;
        }
        self.stop.send_replace(true);
        self.task.join_next().await;
    }
}
