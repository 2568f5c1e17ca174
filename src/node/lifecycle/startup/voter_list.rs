//! Checks that a node's flags list enough of the voters.
//!
//! An empty node founds a cluster once all nodes in its flags are empty. If those are a minority of
//! the voters, the loss of their disks would put an empty cluster beside the real one.

use raftkv_config::addresses::url_host;
use raftkv_config::{Config, ConfigError, invalid};
use raftkv_replica::persist::old_members;
use raftkv_replica::timeline::startup::voters_covered_by;
use raftkv_support::address::is_wildcard;

use crate::peers::advertise;

/// Returns the most voters for which the flags list enough nodes. Returns `None` if the flags
/// never found a cluster, or if the list need not cover the voters.
pub(super) fn voters_max(config: &Config) -> Option<u64> {
    const LOOPBACK: [&str; 3] = ["localhost", "127.0.0.1", "[::1]"];
    let (membership, own) = (&config.membership, advertise::own(config).http);
    let has_loopback = is_wildcard(&config.host) || LOOPBACK.contains(&&*url_host(&config.host));
    let is_own = |url: &&String| {
        let is_local = |host| url.ends_with(&format!("//{host}:{}", config.http_port));
        **url == own || has_loopback && LOOPBACK.into_iter().any(is_local)
    };
    let (is_listed, join) = (membership.own_grpc.is_some(), &membership.join);
    let other_seeds = join.iter().filter(|url| !is_own(url)).count();
    let may_found =
        !membership.stays_learner && (join.is_empty() || is_listed || other_seeds < join.len());
    let others = config.peers.len().max(other_seeds);
    let listed = others + usize::from(is_listed || others > 0);
    (may_found && !membership.allows_unlisted_voters).then(|| voters_covered_by(listed) as u64)
}

/// Fails if the cluster has more voters than the flags cover.
pub(super) fn check(voters_max: Option<u64>, voters: usize) -> Result<(), ConfigError> {
    if voters_max.is_none_or(|most| voters as u64 <= most) {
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
    let Some(most) = voters_max(config) else { return Ok(()) };
    let voters = old_members::count_voters(&(&config.data_dir).into(), config.node);
    check(Some(most), voters.unwrap_or(0))
}
