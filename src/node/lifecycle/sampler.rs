//! Samples the metrics that no event updates: disk space and the certificates' expiry.
//!
//! A scrape reads the last sample, so a hung file system cannot hold it up.

use std::sync::Arc;
use std::time::Duration;

use raftkv_support::task;
use tokio::task::JoinSet;

use crate::shared::NodeShared;

const INTERVAL: Duration = Duration::from_secs(1);

/// Takes a sample now, and further ones until the result is dropped.
pub(crate) fn start(shared: &Arc<NodeShared>) -> JoinSet<()> {
    sample(shared);
    let shared = Arc::clone(shared);
    JoinSet::from_iter([async move {
        loop {
            tokio::time::sleep(INTERVAL).await;
            let shared = Arc::clone(&shared);
            let _ = task::spawn_blocking(move || sample(&shared)).await;
        }
    }])
}

fn sample(NodeShared { metrics, tls, data_dir, .. }: &NodeShared) {
    if let Some(tls) = tls {
        metrics.certificate_expiry_s.set_time(tls.current().not_after());
    }
    // The disk thread reports a directory that is gone.
    if let Ok(disk) = rustix::fs::statvfs(data_dir) {
        metrics.disk_available_bytes.set(disk.f_bavail.saturating_mul(disk.f_frsize));
        metrics.disk_total_bytes.set(disk.f_blocks.saturating_mul(disk.f_frsize));
    }
}
