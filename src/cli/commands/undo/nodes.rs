//! Asks all members for the flushes that they know, and downloads the backup from before one.

use std::io::{self, Read};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use bytes::{Buf, Bytes};
use futures_util::future::join_all;
use raftkv_api_client::{Download, Endpoint, Error};
use raftkv_replica::persist::backup::Backup;
use raftkv_storage::keyspace::import::DbSet;
use raftkv_storage::keyspace::slots::Shard;
use raftkv_storage::types::Index;
use serde::Deserialize;
use tokio::runtime::Runtime;

use super::flushes::{Flush, Flushes, Place};
use crate::commands::backup::source::Content;
use crate::commands::backup::transfer::block_on;
use crate::commands::stored::to_rdb;
use crate::import::input::Input;
use crate::import::patterns::Patterns;
use crate::output::{Progress, print_note, with_causes};
use crate::runtime;

/// How long the command waits for a node that is storing the state before the flush.
const STORE_TIMEOUT: Duration = Duration::from_mins(30);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The answer to `GET /backup/flushes`.
#[derive(Deserialize)]
struct Listing {
    flushes: Vec<Flush>,
    pending: Vec<Flush>,
    latest: Vec<Flush>,
}

/// Returns the flushes that any member knows, and the errors of the members that do not answer.
pub(super) fn list(groups: &[Vec<Endpoint>]) -> anyhow::Result<(Flushes, Vec<Error>)> {
    let (mut flushes, mut failures) = (Vec::new(), Vec::new());
    for answer in block_on(async { Ok(join_all(groups.iter().map(|it| ask_group(it))).await) })? {
        let (known, errors) = answer?;
        flushes.extend(known);
        failures.extend(errors);
    }
    Ok((Flushes::new(flushes), failures))
}

/// As [`list`], but waits while the nodes are storing the state before the wanted flush.
pub(super) fn list_when_stored(
    groups: &[Vec<Endpoint>],
    index: Option<Index>,
    dbs: Option<DbSet>,
) -> anyhow::Result<Flushes> {
    let (started, mut progress, mut until_ms) = (Instant::now(), Progress::start(), None);
    let mut awaited: Option<Flush> = None;
    loop {
        let (mut flushes, failures) = list(groups)?;
        // An application may flush so often that the newest flush is always pending.
        let newest_ms = *until_ms.get_or_insert(flushes.0.first().map_or(0, |it| it.time_ms));
        flushes.0.retain(|flush| flush.time_ms <= newest_ms);
        // If the nodes give a backup up, an older flush must not take its place.
        if let Some(flush) = awaited.filter(|it| !flushes.0.iter().any(|other| other.is_same(it))) {
            flushes.0.push(Flush { is_pending: false, ..flush });
            flushes = Flushes::new(flushes.0);
        }
        let is_awaited = |flush: &&Flush| flush.is_pending && !flush.is_stored();
        awaited = flushes.find(index, dbs).into_iter().find(is_awaited).cloned();
        let Some(flush) = awaited.as_ref().filter(|_| started.elapsed() < STORE_TIMEOUT) else {
            failures.iter().for_each(|error| print_note(format_args!("warning: {error}")));
            return Ok(flushes);
        };
        progress.update(format_args!("waiting for the backup from before the {flush}"));
        block_on(async {
            tokio::time::sleep(POLL_INTERVAL).await;
            Ok(())
        })?;
    }
}

/// Returns the flushes of a group, and the errors of its members. Fails if none answers.
async fn ask_group(members: &[Endpoint]) -> Result<(Vec<Flush>, Vec<Error>), Error> {
    let ask = async |node: &Endpoint| {
        let listing = Listing::deserialize(node.get("/backup/flushes").await?);
        listing.map_err(|error| node.no_answer(error.into()))
    };
    let (mut flushes, mut errors) = (Vec::<Flush>::new(), Vec::new());
    for (node, answer) in members.iter().zip(join_all(members.iter().map(ask)).await) {
        let listing = match answer {
            Ok(listing) => listing,
            Err(error) => {
                errors.push(error);
                continue;
            }
        };
        let stored = listing.flushes.into_iter().map(|flush| (flush, Some(node.clone())));
        let pending = listing.pending.into_iter().map(|it| Flush { is_pending: true, ..it });
        for (mut flush, holder) in stored.chain(pending.chain(listing.latest).map(|it| (it, None)))
        {
            flush.shard = node.shard().map(Shard::index);
            let at = flushes.iter().position(|it| it.is_same(&flush)).unwrap_or_else(|| {
                flushes.push(flush.clone());
                flushes.len() - 1
            });
            // Only the leader of that time knows who has sent the command.
            let known = &mut flushes[at];
            known.user = known.user.take().or(flush.user);
            known.client = known.client.take().or(flush.client);
            known.is_pending |= flush.is_pending;
            if let Place::Nodes(holders) = &mut known.place {
                holders.extend(holder);
            }
        }
    }
    if errors.len() == members.len() { Err(errors.swap_remove(0)) } else { Ok((flushes, errors)) }
}

/// Returns the state before a flush, from the first node whose copy is intact.
pub(super) fn read(
    holders: &[Endpoint],
    flush: &Flush,
    patterns: &Patterns,
) -> anyhow::Result<Input> {
    let mut result = Err(anyhow!("no node has stored it"));
    for (at, node) in holders.iter().enumerate() {
        result = download(node, flush, patterns);
        match &result {
            Err(error) if at + 1 < holders.len() => {
                print_note(format_args!("warning: {}; trying another node", with_causes(error)));
            }
            _ => break,
        }
    }
    result.with_context(|| format!("cannot read the state before the {flush}"))
}

fn download(node: &Endpoint, flush: &Flush, patterns: &Patterns) -> anyhow::Result<Input> {
    let (runtime, name) = (runtime::start()?, format!("the backup on {node}"));
    let db = flush.db.map(|db| format!("&db={db}")).unwrap_or_default();
    let path = format!("/backup?before_flush={}{db}", flush.index);
    let download = runtime.block_on(node.download(&path))?;
    let backup = Backup::open(name.as_ref(), Body { download, chunk: Bytes::new(), runtime })?;
    to_rdb(name, Content::Stream(backup.into()), patterns)
}

/// A blocking reader of a download.
struct Body {
    download: Download,
    chunk: Bytes,
    runtime: Runtime,
}

impl Read for Body {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() {
            let next = self.runtime.block_on(self.download.chunk()).map_err(io::Error::other)?;
            let Some(next) = next else { return Ok(0) };
            self.chunk = next;
        }
        (&mut self.chunk).reader().read(bytes)
    }
}
