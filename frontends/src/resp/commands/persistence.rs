//! SAVE, BGSAVE, LASTSAVE and SHUTDOWN. Each acts on the node that receives it.
//!
//! Acknowledged writes are already durable in the log, so a snapshot only shortens the next start.

use raftkv_storage::keyspace::Reply;
use tracing::info;

use super::outcome::{Outcome, integer};
use crate::resp::errors::{self, Failure};
use crate::resp::shared::ServerState;
use crate::resp::shared::registry::Client;

pub(super) async fn save(shared: &ServerState) -> Result<Reply, Failure> {
    shared.backend.admin.save().await.map_err(Failure::Local)
}

/// `BGSAVE [SCHEDULE]`. A snapshot is always queued behind the one in progress.
pub(super) async fn save_in_background(
    shared: &ServerState,
    args: &[&[u8]],
) -> Result<Reply, Failure> {
    if args.len() > 1 || !args.iter().all(|option| option.eq_ignore_ascii_case(b"schedule")) {
        return Ok(errors::syntax());
    }
    shared.backend.admin.save_in_background().await.map_err(Failure::Local)
}

pub(super) fn last_save(shared: &ServerState) -> Reply {
    integer(shared.backend.admin.save_status().last_save_s)
}

/// `SHUTDOWN [NOSAVE | SAVE] [NOW] [FORCE] [ABORT]`. As in Redis, success has no reply.
pub(super) async fn shut_down(shared: &ServerState, client: &Client, args: &[&[u8]]) -> Outcome {
    const OPTIONS: [&str; 5] = ["nosave", "save", "now", "force", "abort"];
    let is = |arg: &[u8], option: &str| arg.eq_ignore_ascii_case(option.as_bytes());
    let [skips_save, saves, is_now, is_forced, aborts] =
        OPTIONS.map(|option| args.iter().any(|arg| is(arg, option)));
    if !args.iter().all(|arg| OPTIONS.iter().any(|option| is(arg, option)))
        || skips_save && saves
        || aborts && (skips_save || saves || is_now || is_forced)
    {
        return errors::syntax().into();
    }
    if aborts {
        return Reply::error("ERR No shutdown in progress.").into();
    }
    if saves
        && let failure @ (Ok(Reply::Error(_)) | Err(_)) = save(shared).await
        && !is_forced
    {
        return failure.into();
    }
    if !shared.backend.admin.shut_down() {
        return Reply::error("ERR this store cannot be shut down").into();
    }
    info!(client = %client.peer, "received SHUTDOWN");
    // Clients take the disconnect for the end of the process, so it follows the drain period.
    client.asked_to_stop().await;
    Outcome::Disconnect
}
