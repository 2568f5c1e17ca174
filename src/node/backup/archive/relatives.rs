//! Watches the archive for other serving clusters of this deployment.

use std::time::Duration;

use raftkv_archive::Relatives;
use raftkv_storage::log::debug;
use tokio::time::sleep;

use super::link::{ArchiveContext, Source, offload};
use super::ownership::SILENCE;

/// A serving cluster stores at least an idle marker in this time.
const INTERVAL: Duration = SILENCE;

pub(super) async fn run(cx: &ArchiveContext<impl Source>) -> ! {
    let mut known = Relatives::default();
    loop {
        sleep(INTERVAL).await;
        if cx.maintained_end().is_none() {
            (known, cx.status().relatives) = Default::default();
            continue;
        }
        let (config, own, mut next) = (cx.config.clone(), cx.folder.clone(), known.clone());
        match offload(move || next.check(&config.archive, &own).map(|ids| (next, ids))).await {
            Ok(Ok(found)) => (known, cx.status().relatives) = found,
            // The other activities report an outage of the store.
            failure => debug!(?failure, "cannot list the other clusters in the archive"),
        }
    }
}
