//! WAIT: counts the followers that have this connection's writes.
//!
//! A write is acknowledged only when a majority has it on disk, so WAIT is never needed for safety.
//! It returns the number of live followers that have every entry committed before the call. Only
//! the leader knows that; other nodes return 0 immediately.
//!
//! The wait is capped at `Options::max_wait`, even with timeout 0. It also ends when all followers
//! have caught up or the node stops. In every case the reply is the count at that moment.

use std::time::Duration;

use raftkv_storage::keyspace::Reply;
use tokio::time::{Instant, timeout_at};

use crate::resp::codec::scanner;
use crate::resp::errors;
use crate::resp::shared::Shared;
use crate::resp::shared::registry::Client;
use crate::status::{Follower, Followers};

/// Runs WAIT. Without `may_block`, as inside a transaction, it returns the current count.
pub(super) async fn run(
    shared: &Shared,
    client: &Client,
    args: &[&[u8]],
    may_block: bool,
) -> Reply {
    let Some(wanted) = scanner::integer(args[0]) else { return errors::not_an_integer() };
    let timeout = match scanner::integer(args[1]) {
        None => return Reply::error("ERR timeout is not an integer or out of range"),
        Some(..0) => return Reply::error("ERR timeout is negative"),
        Some(0) => shared.options.max_wait,
        Some(timeout @ 1..) => {
            Duration::from_millis(timeout.unsigned_abs()).min(shared.options.max_wait)
        }
    };
    let deadline = Instant::now() + timeout;
    let Ok(Followers { commit_index, mut followers }) = shared.kv.followers().await else {
        return Reply::Integer(0);
    };
    let holds = |follower: &&Follower| follower.live && follower.match_index >= commit_index;
    let count = |followers: &[Follower]| followers.iter().filter(holds).count() as i64;
    let enough = |followers: &Vec<Follower>| {
        !may_block || count(followers) >= wanted.min(followers.len() as i64)
    };
    let stopping = async {
        if !client.is_stopping() {
            client.asked_to_stop().await;
        }
    };
    // However it ends, the answer is how many there are by then.
    tokio::select! {
        _ = timeout_at(deadline, followers.wait_for(enough)) => {}
        () = stopping => {}
    }
    Reply::Integer(count(&followers.borrow()))
}
