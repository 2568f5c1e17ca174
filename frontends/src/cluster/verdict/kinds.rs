//! The kinds of problems, worst first: what each puts at risk, and the operator's next command.
//!
//! No command here changes or deletes data, because a code alone does not say which node is right.

use raftkv_storage::health::Problem;

/// The problems that share a risk and a next command.
#[derive(Debug)]
pub(super) struct Kind {
    /// The codes of alarms and of reasons against readiness, separated by spaces. `CODE:DETAIL`
    /// takes precedence for a problem with that detail.
    codes: &'static str,
    pub(super) risk: &'static str,
    /// `NODE` stands for the first node that has the problem.
    pub(super) next: &'static str,
}

const fn kind(codes: &'static str, risk: &'static str, next: &'static str) -> Kind {
    Kind { codes, risk, next }
}

const READ_LOG: &str = "read the log of node NODE: journalctl -u raftkv";
const SEE_MEMORY: &str = "see what fills the memory: raftkv cluster top --config admin.toml";
const WAIT: &str = "wait, and then repeat: raftkv cluster status";

/// A cause precedes its effects: a full disk comes before the quorum that it costs.
const KINDS: &[Kind] = &[
    kind(
        "superseded",
        "writes that only the replaced cluster has acknowledged, so keep its data directories",
        "check the cluster that serves: raftkv cluster status --endpoint URL",
    ),
    kind(
        "split_cluster shard_conflict",
        "acknowledged writes that only one of the two clusters has",
        "back up each cluster that serves: raftkv backup FILE --config admin.toml --endpoint URL",
    ),
    kind(
        "diverged digest_mismatch",
        "the data on one of the nodes is wrong",
        "take a backup before you replace that node's data: raftkv backup FILE --config admin.toml",
    ),
    kind("apply_halted", "all requests, until the log entry is applied or skipped", READ_LOG),
    kind(
        "disk_full disk_overloaded",
        "all writes, once a majority of the voters cannot store them",
        "check the free space on node NODE: df -h",
    ),
    kind(
        "disk_hung",
        "all writes, once a majority of the voters cannot sync",
        "look for disk errors on node NODE: dmesg",
    ),
    kind(
        "version_too_old",
        "the cluster has fewer copies of new writes, and may lack a quorum",
        "check the release on the node that the alarm names: raftkv --version",
    ),
    kind(
        "founding_held",
        "the data in the backups, if the nodes start a new cluster without it",
        "on node NODE: raftkv restore --config /etc/raftkv/raftkv.toml --replace --dry-run",
    ),
    kind("awaiting_peers:checking", "nothing; the check takes at most half a minute", WAIT),
    kind(
        "members_mismatch awaiting_peers awaiting_shards",
        "the cluster may not start to serve",
        READ_LOG,
    ),
    kind(
        "no_quorum",
        "all requests to these nodes; no acknowledged write is lost by waiting",
        "check the service on each missing voter: systemctl status raftkv",
    ),
    kind("no_leader commit_stalled leader_not_ready", "requests wait or fail", READ_LOG),
    kind("out_of_memory", "writes that need memory are refused", SEE_MEMORY),
    kind(
        "long_script",
        "all writes wait for the script",
        "to end it, in a Redis client: SCRIPT KILL",
    ),
    kind(
        "resharded awaiting_switch",
        "clients that still use these nodes",
        "check the other deployment: raftkv cluster status --endpoint URL",
    ),
    kind(
        "unreachable",
        "the cluster has fewer copies of new writes, and may tolerate fewer failures",
        "check the service on node NODE: systemctl status raftkv",
    ),
    kind(
        "leader_unreachable peer_unreachable",
        "requests that need this connection, and the next election",
        READ_LOG,
    ),
    kind(
        "shard_unreachable",
        "requests for the keys of the other shard",
        "check the service on that shard's nodes: systemctl status raftkv",
    ),
    kind("stalled stopping removed", "requests to this node", READ_LOG),
    kind(
        "recovering catching_up loading awaiting_promotion",
        "the cluster has one current copy of the data fewer",
        WAIT,
    ),
    kind(
        "memory_high learner_too_small",
        "the node may run out of memory, or fall behind",
        SEE_MEMORY,
    ),
    kind(
        "backup_failed archive_failed archive_gap archive_lagging",
        "a restore would lack recent writes",
        "take a backup by hand: raftkv backup FILE --config admin.toml",
    ),
    kind("standby_lag", "a promotion of the standby would lose recent writes", READ_LOG),
    kind(
        "replace_shard_armed",
        "the shard's data, if its nodes start empty",
        "after you have removed the flag on node NODE: systemctl restart raftkv",
    ),
    kind(
        "certificate_expiry",
        "all connections, once the certificate has expired",
        "see how to renew it: raftkv certs --help",
    ),
    kind("command_panicked", "that request fails each time", READ_LOG),
    kind(
        "clock_skew log_time_ahead",
        "keys and locks may expire at the wrong time",
        "check the clock of each node: timedatectl",
    ),
    kind(
        "max_value_bytes_mismatch cache_flags_mismatch",
        "a feature or a setting is not in force on all nodes",
        "after you have corrected a node: systemctl restart raftkv",
    ),
    kind("slow_disk", "writes that wait for this disk are slow", "on node NODE: iostat -x 1"),
    kind(
        "slow_cpu",
        "requests that wait for this node are slow",
        "see which clients cause the load: raftkv cluster top --config admin.toml",
    ),
    kind(
        "slow_network",
        "requests through this node are slow",
        "on node NODE, check the links to the other nodes: ping",
    ),
    kind(
        "slow_network:distant",
        "nothing, but this node does not become the leader",
        "if its distance is intended, lower its --priority",
    ),
    kind("resharding", "clients pause briefly at the switch", WAIT),
];

/// The kind of a code that only a newer release knows.
const UNKNOWN: Kind = kind("", "unknown to this version of raftkv", READ_LOG);

/// Returns the kind of a problem, and its position in the order of severity.
pub(super) fn find(Problem { code, detail, .. }: &Problem) -> (usize, &'static Kind) {
    let detailed = detail.as_ref().and_then(|detail| find_code(&format!("{code}:{detail}")));
    detailed.or_else(|| find_code(code)).unwrap_or((KINDS.len(), &UNKNOWN))
}

fn find_code(code: &str) -> Option<(usize, &'static Kind)> {
    KINDS.iter().enumerate().find(|(_, kind)| kind.codes.split(' ').any(|it| it == code))
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftkv_storage::health::Alarm;

    #[test]
    fn every_alarm_has_a_risk_and_a_next_command() {
        for code in Alarm::CODES {
            assert!(find_code(code).is_some(), "add {code} to KINDS");
        }
    }
}
