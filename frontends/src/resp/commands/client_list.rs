//! CLIENT LIST for the whole cluster: this node's clients, and then those of each other member.

use bytes::Bytes;
use raftkv_storage::keyspace::Reply;

use super::client;
use crate::resp::shared::ServerState;
use crate::resp::shared::registry::Client;

pub(super) async fn run(shared: &ServerState, me: &Client, filters: &[&[u8]]) -> Reply {
    let mut text = match list_here(shared, me, filters) {
        Ok(text) => text,
        Err(error) => return error,
    };
    let has_all_ids = matches!(filters, [option, ids @ ..]
        if option.eq_ignore_ascii_case(b"id") && ids.len() == text.lines().count());
    if !has_all_ids {
        let query = ("client-list", filters);
        for part in shared.peers.gather(&shared.backend, me, query, decode).await {
            text.push_str(&String::from_utf8_lossy(&part));
        }
    }
    Reply::Verbatim(text.into())
}

/// Returns this node's part of another member's list.
pub(super) fn run_for_peer(shared: &ServerState, filters: &[&[u8]]) -> Reply {
    let nobody = Client::new(0, String::new(), String::new());
    list_here(shared, &nobody, filters).map_or_else(|error| error, |text| Reply::Bulk(text.into()))
}

fn list_here(shared: &ServerState, me: &Client, filters: &[&[u8]]) -> Result<String, Reply> {
    client::list(shared, me, filters, &format!(" node={}\n", shared.backend.cluster().node))
}

fn decode(reply: Reply) -> Option<Bytes> {
    if let Reply::Bulk(text) = reply { Some(text) } else { None }
}
