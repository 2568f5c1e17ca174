//! WAIT and WAITAOF: count the followers that have this connection's writes.
//!
//! A write is acknowledged only when a majority has it on disk, so WAIT is never needed for safety.
//! It returns the number of live followers that have every entry committed before the call. A
//! follower reports an entry only after syncing it, so WAITAOF has the same count. In redirect mode
//! only the leader knows it; other nodes do not wait.
//!
//! With several voters, the count is at least 1, because no entry commits without a follower. A
//! node may know of no such follower during a change of leader, but 0 would tell the client that
//! its write may be lost. Redisson then releases a permit, even if it has acquired none.
//!
//! The wait is capped at `Options::max_wait`, even with timeout 0. It also ends when all followers
//! have caught up or the node stops. In every case the reply is the count at that moment.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use raftkv_storage::keyspace::Reply;
use tokio::time::{Instant, timeout_at};

use crate::cluster::status::{Follower, Followers};
use crate::resp::codec::scanner;
use crate::resp::errors;
use crate::resp::shared::ServerState;
use crate::resp::shared::registry::Client;

/// Runs WAIT. Without `may_block`, as inside a transaction, it returns the current count.
pub(super) async fn run(
    shared: &ServerState,
    client: &Client,
    args: &[&[u8]],
    may_block: bool,
) -> Reply {
    let Some(wanted) = scanner::integer(args[0]) else { return errors::not_an_integer() };
    match timeout(shared, args[1], may_block) {
        Ok(timeout) => {
            Reply::Integer(match count_followers(shared, client, wanted, timeout).await {
                0 => has_several_voters(shared).into(),
                count => count,
            })
        }
        Err(error) => error,
    }
}

/// Runs WAITAOF. The local count is always 1: every acknowledged write is synced on a majority.
pub(super) async fn run_aof(
    shared: &ServerState,
    client: &Client,
    args: &[&[u8]],
    may_block: bool,
) -> Reply {
    match scanner::integer(args[0]) {
        None => return errors::not_an_integer(),
        Some(0 | 1) => {}
        Some(_) => return Reply::error("ERR value is out of range, value must between 0 and 1"),
    }
    if scanner::integer(args[1]).is_none_or(|wanted| wanted < 0) {
        return Reply::error("ERR value is out of range, must be positive");
    }
    match run(shared, client, &args[1..], may_block).await {
        error @ Reply::Error(_) => error,
        followers => Reply::Array(vec![Reply::Integer(1), followers]),
    }
}

/// Parses a timeout in milliseconds. Returns `None` for a call that must not wait.
fn timeout(shared: &ServerState, text: &[u8], may_block: bool) -> Result<Option<Duration>, Reply> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let timeout = match scanner::integer(text) {
        None => return Err(Reply::error("ERR timeout is not an integer or out of range")),
        Some(..0) => return Err(Reply::error("ERR timeout is negative")),
        Some(0) => shared.options.max_wait,
        Some(ms) if ms.checked_add(now.as_millis() as i64).is_none() => {
            return Err(Reply::error("ERR timeout is out of range"));
        }
        Some(ms) => Duration::from_millis(ms.unsigned_abs()).min(shared.options.max_wait),
    };
    Ok(may_block.then_some(timeout))
}

fn has_several_voters(shared: &ServerState) -> bool {
    let cluster = shared.backend.cluster();
    cluster.members.iter().filter(|member| !shared.directory.is_learner(member.id)).count() > 1
}

async fn count_followers(
    shared: &ServerState,
    client: &Client,
    wanted: i64,
    timeout: Option<Duration>,
) -> i64 {
    let deadline = Instant::now() + timeout.unwrap_or_default();
    let Ok(Followers { commit_index, mut followers }) = shared.backend.store.followers().await
    else {
        return 0;
    };
    let holds = |follower: &&Follower| follower.live && follower.match_index >= commit_index;
    let count = |followers: &[Follower]| followers.iter().filter(holds).count() as i64;
    let enough = |followers: &Vec<Follower>| {
        timeout.is_none() || count(followers) >= wanted.min(followers.len() as i64)
    };
    // In every case the reply is the current count.
    tokio::select! {
        _ = timeout_at(deadline, followers.wait_for(enough)) => {}
        () = client.asked_to_stop() => {}
    }
    count(&followers.borrow())
}
