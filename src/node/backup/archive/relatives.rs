//! Watches the archive for other serving clusters of this deployment.

use std::time::Duration;

use raftkv_archive::Relatives;
use tokio::time::sleep;
use tracing::debug;

use super::link::{ArchiveContext, Source, offload};
use super::ownership::SILENCE;

/// A serving cluster stores at least an idle marker in this time.
const INTERVAL: Duration = SILENCE;

pub(super) async fn run(cx: &ArchiveContext<impl Source>) -> ! {
    let mut known = Relatives::default();
    loop {
        sleep(INTERVAL).await;
        let Some(end) = cx.maintained_end() else {
            (known, cx.status().relatives) = Default::default();
            continue;
        };
        let (config, own, mut next) = (cx.config.clone(), cx.folder.clone(), known.clone());
        let check = move || {
            let writing = next.check(&config.archive, &own);
            writing.map(|ids| (ids, next.restored_index(&config.archive, &own, end), next))
        };
        match offload(check).await {
            Ok(Ok(found)) => {
                let mut status = cx.status();
                (status.relatives, status.restored_index, known) = found;
            }
            // The other activities report an outage of the store.
            failure => debug!(?failure, "cannot list the other clusters in the archive"),
        }
    }
}
