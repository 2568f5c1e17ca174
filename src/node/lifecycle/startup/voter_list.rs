//! Checks that a node's flags list enough of the voters.
//!
//! An empty node founds a cluster once all nodes in its flags are empty. If those are a minority of
//! the voters, the loss of their disks would put an empty cluster beside the real one.

use raftkv_config::{Config, ConfigError, invalid};
use raftkv_replica::persist::old_members;
use raftkv_replica::timeline::startup::lists_too_few;

use crate::peers::advertise;

/// Returns how many nodes the flags list as those to ask before founding a cluster. Returns `None`
/// if the flags never found one, or if the list need not cover the voters.
pub(super) fn listed_nodes(config: &Config) -> Option<usize> {
    let (membership, own) = (config.membership(), advertise::own(config).http);
    let is_own = |url: &String| {
        let is_local = |host| url.ends_with(&format!("//{host}:{}", config.http_port));
        *url == own || ["localhost", "127.0.0.1", "[::1]"].into_iter().any(is_local)
    };
    let (is_listed, join) = (membership.own_grpc.is_some(), &membership.join);
    let may_found =
        !membership.stays_learner && (join.is_empty() || is_listed || join.iter().any(is_own));
    // No list can name a node whose port the system chooses.
    let is_exempt = membership.allows_unlisted_voters || config.grpc_port == 0;
    let in_peers = config.peers.len() + usize::from(is_listed || !config.peers.is_empty());
    (may_found && !is_exempt).then(|| in_peers.max(join.len()))
}

/// Fails if `listed` nodes are too few for a cluster with this many voters.
pub(super) fn check(listed: Option<usize>, voters: usize) -> Result<(), ConfigError> {
    if !listed.is_some_and(|listed| lists_too_few(listed, voters)) {
        return Ok(());
    }
    let reason = format!(
        "names too few of the cluster's {voters} voters, so this node could found an empty cluster \
         after losing its disk; list all voters in it, or accept that risk with \
         --allow-unlisted-voters"
    );
    Err(invalid("--grpc-peers", reason))
}

/// Fails if the node would refuse to start because its flags list too few of the voters in its data
/// directory. It changes no file, and accepts a directory that it cannot read.
pub fn check_voter_list(config: &Config) -> Result<(), ConfigError> {
    let Some(listed) = listed_nodes(config) else { return Ok(()) };
    let voters = old_members::count_voters(&(&config.data_dir).into(), config.node);
    check(Some(listed), voters.unwrap_or(0))
}
