//! One `--grpc-peers` list for all nodes: an empty node joins the cluster of the nodes in the list,
//! if that cluster does not have it. It calls their HTTP API as `--join` does.

use std::time::Duration;

use raftkv_frontends::backend::Store;
use raftkv_ops::config::Config;
use raftkv_ops::config::addresses::{parse_host_port, url_host, with_https};
use tokio::time::sleep;

use super::join::Joiner;
use crate::node::handle::Handle;
use crate::node::shared::Shared;
use crate::replica::Outlook;

const INTERVAL: Duration = Duration::from_millis(250);

/// Runs until the node has a log or has been accepted. Fails if the cluster refuses it.
pub(crate) async fn run(config: &Config, handle: &Handle, shared: &Shared) -> anyhow::Result<()> {
    let mut joiner = Joiner::without_endpoints(config, shared.tls.clone());
    while let Some(outlook) = shared.founding.outlook().await {
        let local = handle.cluster().borrow().clone();
        if local.leader.is_none() {
            let is_valid = joiner.set_endpoints(&urls(config, &outlook, &local, shared)).is_ok();
            if is_valid && joiner.join_if_absent(local.cluster).await? {
                break;
            }
        }
        sleep(INTERVAL).await;
    }
    Ok(())
}

/// Returns the HTTP addresses of the peers that may have a cluster without this node.
fn urls(
    config: &Config,
    outlook: &Outlook,
    local: &raftkv_frontends::Cluster,
    shared: &Shared,
) -> Vec<String> {
    let known = |id| Some(local.member(id)?.http_url.clone()).filter(|url| !url.is_empty());
    let mut urls: Vec<_> = outlook.hosts.iter().filter_map(|id| known(*id)).collect();
    let requires_tls = config.tls().is_some_and(|tls| !tls.allows_plaintext);
    // Peers answer no poll of a stranger whose certificate does not declare a node, and so give no
    // address. The certificate of a guessed one is verified before the password is sent.
    if requires_tls
        && shared.tls.as_ref().is_some_and(|tls| !tls.current().certificate.declares_node)
    {
        let guessed = |id| {
            let (host, _) = parse_host_port(config.peers.get(&id)?).ok()?;
            Some(format!("https://{}:{}", url_host(&host), config.http_port))
        };
        urls.extend(outlook.silent.iter().filter_map(|id| known(*id).or_else(|| guessed(*id))));
    }
    urls.iter().map(|url| with_https(url, requires_tls)).collect()
}
