//! Answers another member's query for this node's part of a reply that covers the cluster.
//!
//! The member that asks has checked its client's permissions.

use raftkv_storage::keyspace::Reply;
use raftkv_storage::types::NodeId;

use super::{client_list, hotkeys, slowlog};
use crate::backend::activity;
use crate::resp::codec::scanner;
use crate::resp::errors;
use crate::resp::shared::ServerState;

/// See `SessionCalls::answer_query`.
pub(in crate::resp) async fn answer(shared: &ServerState, words: &[&[u8]]) -> Reply {
    match words {
        [b"slowlog", args @ ..] => slowlog::run_for_peer(shared, args),
        [b"hotkeys", args @ ..] => hotkeys::run_here(shared, args),
        [b"activity", args @ ..] => activity::answer(&shared.backend, args).await,
        [b"client-list", filters @ ..] => client_list::run_for_peer(shared, filters),
        [b"monitor", reader, next] => match member(shared, reader).zip(scanner::integer(next)) {
            Some((reader, next)) => shared.monitors.answer_poll(reader, next).await,
            None => errors::syntax(),
        },
        _ => errors::syntax(),
    }
}

fn member(shared: &ServerState, name: &[u8]) -> Option<NodeId> {
    let id = str::from_utf8(name).ok()?.parse().ok()?;
    shared.backend.cluster().member(id).map(|member| member.id)
}
