//! Downloads the backup of one Raft group, and verifies its checksums on the way.

use std::path::{Path, PathBuf};

use raftkv_api_client::{Download, Endpoint, Error, ErrorCode};
use raftkv_replica::persist::backup::{Backup, Summary};

use super::download::{self, Destination};
use super::previous::{LOSS, Previous};
use super::{summary, token};
use crate::commands::remote;
use crate::output::Progress;

/// The parameters of `GET /backup`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Query {
    pub(super) allows_stale: bool,
    pub(super) shard: Option<u16>,
}

/// Returns the backup's summary and its stored size.
pub(super) async fn save(
    endpoint: &Endpoint,
    query: Query,
    destination: Destination<'_>,
) -> anyhow::Result<(Summary, u64)> {
    let name = PathBuf::from(format!("{endpoint}/backup"));
    let verify = move |input| {
        let backup = Backup::open(&name, input)?;
        let summary = backup.summary().clone();
        backup.verify_checksums()?;
        Ok(summary)
    };
    let request = Box::pin(request(endpoint, query));
    let save = download::save("backup", destination, endpoint, request, verify, check);
    Box::pin(save).await.inspect(|(found, _)| summary::warn_if_stale(found))
}

fn check(previous: &Previous<'_>, new: &Summary, bytes: u64) -> anyhow::Result<()> {
    // `bytes` is the size before any compression.
    if previous.check_backup(previous.plain_bytes(), &[(new.clone(), bytes)])? {
        previous.keep(LOSS)
    } else {
        Ok(())
    }
}

async fn request(endpoint: &Endpoint, query: Query) -> Result<Download, Error> {
    let Query { allows_stale, shard } = query;
    let path = &match shard {
        Some(shard) => format!("/backup?stale={allows_stale}&shard={shard}"),
        None if allows_stale => "/backup?stale=true".to_owned(),
        None => "/backup".to_owned(),
    };
    let call = remote::retry(endpoint, |node| async move {
        if allows_stale { request_stale(node, path).await } else { node.download(path).await }
    });
    let state = format!("waiting for {endpoint} to start the backup");
    let mut result = Progress::start().during(&state, call).await;
    if result.as_ref().is_err_and(|error| error.has_code(ErrorCode::NoLeader))
        && let Err(Error::Response { message, .. }) = &mut result
        && !allows_stale
    {
        *message += "; --stale backs up this node without a quorum";
    }
    result
}

/// Repeats the request with the node token, if the node asks for it and it can be read here.
async fn request_stale(node: Endpoint, route: &str) -> Result<Download, Error> {
    let result = node.download(route).await;
    if let Err(Error::Response { token_file: Some(path), .. }) = &result
        && let Some(token) = token::find(&node, Path::new(path)).await
    {
        return node.with_node_token(&token).download(route).await;
    }
    result
}
