//! Carries out the start-up decision while Raft runs without a log.

use std::time::Duration;

use raftkv_archive::Replayed;
use raftkv_config::Config;
use raftkv_config::addresses::{parse_host_port, url_host, with_https};
use raftkv_frontends::backend::Store;
use raftkv_replica::timeline::startup::{Archive, Decision, Outlook};
use tokio::time::{sleep, timeout};
use tracing::error;

use super::join::Joiner;
use super::survey::Survey;
use crate::handle::Handle;
use crate::shared::NodeShared;

const INTERVAL: Duration = Duration::from_millis(250);
pub(super) const RESTORE_RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Runs until the node has a log or has been accepted, or returns the state that it must restore.
/// Fails if the cluster refuses it.
pub(crate) async fn run(
    mut survey: Survey,
    config: &Config,
    handle: &Handle,
    shared: &NodeShared,
) -> anyhow::Result<Option<Replayed>> {
    let mut joiner = Joiner::without_endpoints(config, shared.tls.clone());
    let (gate, mut replayed) = (&shared.founding, None);
    let (mut outlooks, mut listings) = (gate.outlook.subscribe(), survey.archive.subscribe());
    loop {
        let Some(outlook) = outlooks.borrow().clone() else { return Ok(None) };
        survey.facts.founders = Some(outlook.clone());
        let decision = survey.decide(config)?;
        gate.hold.send_replace(survey.hold(gate).map(str::to_owned));
        if let (Decision::Restore, Some(archive)) = (decision, config.archive.as_ref()) {
            // Restore only on the second pass, when the decision was confirmed after the replay.
            if replayed.is_some() {
                return Ok(replayed);
            }
            let result = tokio::select! {
                result = super::archive::prepare(archive, shared) => result,
                _ = outlooks.wait_for(|it| !it.as_ref().is_some_and(|it| it.is_blank)) => continue,
            };
            if let Err(cause) = result.map(|state| replayed = Some(state)) {
                error!(location = %archive.location, "founding no cluster: {cause:#}");
                survey.facts.archive = Archive::RestoreFailed;
                gate.hold.send_replace(survey.hold(gate).map(str::to_owned));
                sleep(RESTORE_RETRY_INTERVAL).await;
            }
            continue;
        }
        // The archive may grow before the founders agree again.
        replayed = None;
        let local = handle.cluster().borrow().clone();
        if local.leader.is_none()
            && joiner.set_endpoints(&join_urls(config, &outlook, &local, shared)).is_ok()
            && joiner.join_if_absent(local.cluster).await?
        {
            return Ok(None);
        }
        let _ = timeout(INTERVAL, listings.changed()).await;
    }
}

/// Returns the HTTP addresses of the peers that may have a cluster without this node.
fn join_urls(
    config: &Config,
    outlook: &Outlook,
    local: &raftkv_frontends::Cluster,
    shared: &NodeShared,
) -> Vec<String> {
    let known = |id| Some(local.member(id)?.http_url.clone()).filter(|url| !url.is_empty());
    let mut urls: Vec<_> = outlook.hosts.iter().filter_map(|id| known(*id)).collect();
    let requires_tls = config.security.tls.as_ref().is_some_and(|tls| !tls.allows_plaintext);
    // Peers refuse polls from a non-member whose certificate does not declare a node, so their HTTP
    // addresses must be guessed. The server's certificate is verified before the password is sent.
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
