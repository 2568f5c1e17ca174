//! A client's change to the users: shard 0 commits it, and then every other shard copies it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use raftkv_frontends::Error;
use raftkv_storage::keyspace::acl::{Caller, Change};
use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::keyspace::{Reply, reply_codec};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::{Code, Status};

use super::copy;
use super::links::proto::{ChangeUsersRequest, ChangeUsersResponse, RefreshUsersRequest};
use super::links::{Links, RETRY_INTERVAL, call, refused};

/// How long shard 0 may be unavailable, and how long the others may then take to copy a change.
const SHARD_TIMEOUT: Duration = Duration::from_secs(5);

/// Changes the users on all shards. Returns an error unless every shard has applied the change.
pub(crate) async fn change_users(
    links: &Links,
    change: &Change,
    caller: Caller,
) -> Result<Reply, Error> {
    let is_decided = || !links.shards.is_serving() || links.check_seeded().is_ok();
    let _ = timeout(SHARD_TIMEOUT, links.wait_until(is_decided)).await;
    let reply = match links.check_serving().and_then(|()| links.check_seeded()) {
        Err(status) => Reply::error(format!("CLUSTERDOWN {}", status.message())),
        Ok(()) if links.decides_users() => commit(links, change, caller).await?,
        Ok(()) => Box::pin(forward(links, change, &caller)).await?,
    };
    if matches!(reply, Reply::Error(_)) {
        return Ok(reply);
    }
    let missing = Vec::from_iter(refresh_all(links).await.iter().map(u16::to_string));
    if missing.is_empty() {
        return Ok(reply);
    }
    Ok(Reply::error(format!(
        "TIMEOUT Shard 0 has changed the users, but these shards have not confirmed it yet: {}",
        missing.join(", ")
    )))
}

async fn commit(links: &Links, change: &Change, caller: Caller) -> Result<Reply, Error> {
    let mut batch = Batch::changing_users(change);
    batch.set_caller(Arc::new(caller));
    links.commit(batch).await
}

/// Sends a change to shard 0. It is repeated only if it has certainly had no effect.
async fn forward(links: &Links, change: &Change, caller: &Caller) -> Result<Reply, Error> {
    let (deadline, mut attempt) = (Instant::now() + SHARD_TIMEOUT, 0);
    loop {
        match send(links, change, caller, attempt).await {
            Ok(ChangeUsersResponse { reply }) => {
                return reply_codec::decode(&reply)
                    .and_then(|mut it| it.pop())
                    .ok_or(Error::Unknown);
            }
            Err(status) if status.code() != Code::FailedPrecondition => return Err(Error::Unknown),
            Err(status) if Instant::now() >= deadline => {
                return Ok(Reply::error(format!(
                    "CLUSTERDOWN Shard 0 cannot change the users, nothing was done: {}",
                    status.message()
                )));
            }
            Err(_) => sleep(RETRY_INTERVAL).await,
        }
        attempt += 1;
    }
}

async fn send(
    links: &Links,
    change: &Change,
    caller: &Caller,
    attempt: usize,
) -> Result<ChangeUsersResponse, Status> {
    let (to, mut client) = links.connect(0, attempt).await?;
    // Shard 0 rechecks the caller's permissions if it has a newer revision of the caller's user.
    let users = links.shared.access.applied();
    let source = users.source().filter(|it| it.group == to.group && !caller.is_outdated(&users));
    let caller = caller.at_revision(source.map_or(0, |it| it.revision)).to_wire(false).into();
    let (header, change) = (Some(links.header(&to)), change.to_wire().into());
    call(client.change_users(ChangeUsersRequest { header, change, caller })).await
}

/// Commits a change that another shard has forwarded.
pub(super) async fn serve(
    links: &Links,
    request: &ChangeUsersRequest,
) -> Result<ChangeUsersResponse, Status> {
    if !links.decides_users() {
        return Err(refused("the recipient is not in shard 0"));
    }
    links.check_seeded()?;
    let decoded = Change::from_wire(&request.change).zip(Caller::from_wire(&request.caller));
    let (change, caller) = decoded.ok_or_else(|| refused("unknown or malformed change"))?;
    // A member without a quorum refuses here, so that the sender can try another.
    links.pass_barrier().await?;
    match commit(links, &change, caller).await {
        Ok(reply) => Ok(ChangeUsersResponse { reply: reply_codec::encode(&[reply]).into() }),
        Err(error @ Error::Unknown) => Err(Status::unknown(error.to_string())),
        Err(error) => Err(refused(error)),
    }
}

/// Asks all shards to copy the users now. Returns those that have not done so in time.
async fn refresh_all(links: &Links) -> BTreeSet<u16> {
    let deadline = Instant::now() + SHARD_TIMEOUT;
    let mut missing = BTreeSet::from_iter(1..links.shards.own.count());
    let mut calls: JoinSet<_> = missing.iter().map(|it| refresh(links.clone(), *it)).collect();
    while let Ok(Some(Ok(shard))) = timeout_at(deadline, calls.join_next()).await {
        missing.remove(&shard);
    }
    missing
}

async fn refresh(links: Links, shard: u16) -> u16 {
    for attempt in 0.. {
        let refreshed = async {
            if shard == links.shards.own.index() {
                return Box::pin(copy::refresh_once(&links, attempt)).await;
            }
            let (to, mut client) = links.connect(shard, attempt).await?;
            let request = RefreshUsersRequest { header: Some(links.header(&to)) };
            call(client.refresh_users(request)).await.map(drop)
        };
        if refreshed.await.is_ok() {
            break;
        }
        sleep(RETRY_INTERVAL).await;
    }
    shard
}
