//! Reads the node token, which a backup needs from a node that has no quorum.

use std::path::Path;

use anyhow::{Context, ensure};
use raftkv_api_client::Endpoint;
use raftkv_frontends::access::{TOKEN_FILE, token_port};
use raftkv_support::text::{decode, read_at_most, shown_path};

const BYTES_MAX: u64 = 256;

pub(super) fn read(path: &Path) -> anyhow::Result<String> {
    let bytes = read_at_most(path, BYTES_MAX)
        .with_context(|| format!("cannot read {}", shown_path(path)))?;
    let text = String::from_utf8_lossy(&decode(&bytes)).into_owned();
    let token = text.trim();
    ensure!(
        token_port(token).is_some(),
        "{} is not the {TOKEN_FILE} file of a node's data directory",
        path.display()
    );
    Ok(token.to_owned())
}

/// Reads the token at the path that a server has named, if that server is on this machine and has
/// the token's port. Any other server could be asking for the token of another node.
pub(super) async fn find(endpoint: &Endpoint, path: &Path) -> Option<String> {
    if !path.ends_with(TOKEN_FILE) || !path.is_file() {
        return None;
    }
    let socket = endpoint.connect().await.ok()?;
    let (local, server) = (socket.local_addr().ok()?, socket.peer_addr().ok()?);
    let is_local = server.ip().is_loopback() || server.ip() == local.ip();
    read(path).ok().filter(|token| is_local && token_port(token) == Some(server.port()))
}
