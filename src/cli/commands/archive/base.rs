//! `raftkv archive base`: asks the uploading node for a new base, through the archive itself.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use raftkv_archive::{Catalog, timestamp};
use serde_json::json;

use super::Findings;
use crate::output::{Report, print_note};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) fn run(catalogs: &[Catalog], timeout: Duration) -> anyhow::Result<Findings> {
    // The running cluster is the last to have written: even when idle, it stores markers.
    let running = catalogs.iter().max_by_key(|catalog| catalog.lifetime_ms().1);
    let folder = running.context("the archive holds no cluster")?.folder();
    let (cluster, old, started) = (folder.id(), folder.request_base()?, Instant::now());
    print_note(format_args!("waiting for the leader of cluster {cluster} to store a base"));
    let base = loop {
        if let Some(base) = folder.bases()?.pop().filter(|base| Some(*base) > old) {
            break base;
        }
        ensure!(
            started.elapsed() < timeout,
            "no new base has appeared in {timeout:?}, but the request stays in the archive; check \
             that cluster {cluster} runs with this --archive, and see its leader's alarms"
        );
        sleep(POLL_INTERVAL);
    };
    let text = format!("stored a base of {} bytes at {}", base.bytes, base.point());
    let json = json!({
        "cluster": cluster.to_string(),
        "index": base.index,
        "time": timestamp(base.time_ms),
        "bytes": base.bytes,
    });
    Ok(Findings { report: Report { text, json }, problems: Vec::new() })
}
