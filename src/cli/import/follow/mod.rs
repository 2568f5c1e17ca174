//! `raftkv import --follow`: copies a running source, applies its later writes, and says when it is
//! safe to switch.
//!
//! | Module | Job |
//! |---|---|
//! | `replica`, `applier`, `position` | Connect to each shard with PSYNC, and apply the streams |
//! | `monitor`, `lag`, `expiry` | Decide meanwhile whether it is safe to switch |
//! | `scan` | Do both for a source that forbids PSYNC, or has an unknown RDB format |
//! | `link` | What the threads share |

mod applier;
mod expiry;
mod lag;
mod link;
mod monitor;
mod position;
mod replica;
mod scan;

use std::sync::Arc;

use anyhow::ensure;
use backon::{BlockingRetryable, ConstantBuilder};
use serde_json::json;

use super::identity;
use super::inventory::Inventory;
use super::source::{Layout, Refused, Source};
use super::state::is_finished;
use super::steps::Steps;
use crate::output::{Progress, Report, print_note, with_causes};
use link::{Link, RECONNECT_INTERVAL};
use position::Position;

pub(super) fn run(
    source: Source,
    mut steps: Steps,
    verifies: bool,
    is_json: bool,
) -> anyhow::Result<Report> {
    let layout = first_layout(&source)?;
    steps.id = identity::find_import(&mut steps.cluster, &layout)?;
    let link = Link::start(source, steps.cluster.endpoint(), is_json)?;
    steps.cluster.retry_forever();
    let report = follow(&link, &mut steps, &layout, verifies)?;
    // Either side may have gained indexes since the copy.
    let inventory = link.source.locate().map(|layout| link.source.inventory(&layout));
    Ok(inventory.unwrap_or_else(|_| Inventory::unknown()).complete(report, &mut steps.cluster))
}

fn follow(
    link: &Arc<Link>,
    steps: &mut Steps,
    layout: &Layout,
    verifies: bool,
) -> anyhow::Result<Report> {
    if link.source.scans() {
        resume(steps)?;
        return scan::run(link, steps);
    }
    if layout.shards.iter().any(|shard| shard.info.field("min_slaves_good_slaves").is_some()) {
        print_note(
            "warning: the source counts the importer for min-replicas-to-write; raise that setting \
             by one while the importer runs, or use --scan",
        );
    }
    monitor::start(Arc::clone(link), verifies)?;
    let followed = steps.attempt(|steps| {
        let position = resume(steps)?;
        if position.is_some() {
            let report = Report { text: "continuing an earlier run".to_owned(), json: json!({}) };
            print_note(link.source.inventory(layout).complete(report, &mut steps.cluster).text);
        }
        replica::run(link, steps, position)
    });
    followed?.map_or_else(|| scan::run(link, steps), Ok)
}

/// Waits for a source that is loading. One that is unreachable at the start is a mistake.
fn first_layout(source: &Source) -> anyhow::Result<Layout> {
    let mut progress = Progress::start();
    (|| source.locate())
        .retry(ConstantBuilder::new().with_delay(RECONNECT_INTERVAL).without_max_times())
        .when(|error| error.downcast_ref().is_some_and(Refused::is_transient))
        .notify(|error, _| {
            progress.update(format_args!("waiting for the source ({})", with_causes(error)));
        })
        .call()
}

/// Takes over an earlier run, and returns its position if the data in the cluster still matches it.
fn resume(steps: &mut Steps) -> anyhow::Result<Option<Position>> {
    let state = steps.take_over()?;
    let record = state.record.as_ref().filter(|record| !is_finished(record));
    let Some(record) = record.filter(|_| !steps.replaces_all) else { return Ok(None) };
    if record.has_client_writes && (steps.replaces || !record.shared_dbs.is_empty()) {
        ensure!(
            steps.replaces,
            "clients have written to keys of an earlier import from this source, and its data \
             would overwrite theirs; --replace copies the source again anyway"
        );
        return Ok(None);
    }
    Ok(state.positions(Position::decode).and_then(Position::earliest))
}
