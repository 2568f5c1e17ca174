//! Reduces the members' problems to their causes: each cause once, and the worst first.
//!
//! Several nodes usually report one fault, and one node may report it both as an alarm and as its
//! reason against readiness. A problem that only follows from another one is left out.

use std::cmp::Reverse;

use raftkv_storage::health::Problem;
use raftkv_storage::members::{ClusterStatus, MemberStatus};

use super::merge::{answers, is_unreachable};
use super::{kinds, list};

/// The code of the cause for a member that does not answer. No node reports it.
const UNREACHABLE: &str = "unreachable";
/// The faults of a whole cluster, which each node describes from its own point of view.
const SHARED_CODES: [&str; 3] = ["no_quorum", "no_leader", "shard_unreachable"];

/// One fault, and the nodes that have it.
#[derive(Clone, Debug)]
pub struct Cause {
    /// The code and the message of the first node that reports it.
    pub problem: Problem,
    nodes: Vec<String>,
    /// Whether it makes all those nodes unready.
    is_unready: bool,
}

impl Cause {
    fn new(member: &MemberStatus, problem: Problem, is_unready: bool) -> Self {
        Self { problem, nodes: vec![member.id.clone()], is_unready }
    }

    /// Returns the nodes and their state, as in `node A has an alarm (slow_disk)`.
    #[must_use]
    pub fn heading(&self) -> String {
        let (nodes, code) = (self.subject(), &self.problem.code);
        let (is, has) = self.verbs();
        match self.is_unready {
            _ if code == UNREACHABLE => format!("node{nodes} {is} unreachable"),
            true => format!("node{nodes} {is} not ready ({code})"),
            false => format!("node{nodes} {has} an alarm ({code})"),
        }
    }

    /// Returns what the fault puts at risk.
    #[must_use]
    pub fn risk(&self) -> &'static str {
        kinds::find(&self.problem).1.risk
    }

    /// Returns the operator's next command, and where to run it.
    #[must_use]
    pub fn next_command(&self) -> String {
        kinds::find(&self.problem).1.next.replace("NODE", &self.nodes[0])
    }

    pub(super) fn sentence(&self) -> String {
        let (nodes, (is, _), message) = (self.subject(), self.verbs(), &self.problem.message);
        match self.is_unready {
            _ if self.problem.code == UNREACHABLE => {
                format!("Node{nodes} {is} unreachable; {message}.")
            }
            true => format!("Node{nodes} {is} not ready: {message}."),
            false => format!("Node{nodes}: {message}."),
        }
    }

    /// Returns the text that follows the word "node": a plural ending if needed, and the IDs.
    fn subject(&self) -> String {
        let ids = list(&Vec::from_iter(self.nodes.iter().map(String::as_str)));
        if self.nodes.len() == 1 { format!(" {ids}") } else { format!("s {ids}") }
    }

    fn verbs(&self) -> (&'static str, &'static str) {
        if self.nodes.len() == 1 { ("is", "has") } else { ("are", "have") }
    }

    /// Returns whether two reports differ only in their measurements or their point of view.
    fn is_same_as(&self, other: &Self) -> bool {
        let (ours, theirs) = (&self.problem, &other.problem);
        let words = |problem: &Problem| problem.message.replace(|it: char| it.is_numeric(), "");
        ours.message == theirs.message
            || ours.code == theirs.code
                && (SHARED_CODES.contains(&&*ours.code)
                    || ours.peer == theirs.peer
                        && (ours.peer.is_some() || words(ours) == words(theirs)))
    }

    /// Returns whether `other` is the same fault, as the peer that this cause blames sees it.
    fn is_mirrored_by(&self, other: &Self) -> bool {
        self.problem.code == other.problem.code
            && self.problem.peer.as_ref() == other.nodes.first()
            && other.problem.peer.as_ref().is_none_or(|it| self.nodes.contains(it))
    }

    /// Returns whether `effect`, which one node reports, follows from this report.
    fn explains(&self, effect: &Self, leader: Option<&String>) -> bool {
        match (&*self.problem.code, &*effect.problem.code) {
            ("no_quorum", "no_leader" | "leader_not_ready") => true,
            ("split_cluster" | "version_too_old" | "peer_unreachable", UNREACHABLE) => {
                self.problem.peer.as_ref() == effect.nodes.first()
            }
            (code, "leader_not_ready") => {
                code != "leader_not_ready" && self.is_unready && leader == self.nodes.first()
            }
            _ => false,
        }
    }
}

/// Returns a member's problems. An alarm stands for the reason against readiness that it repeats.
fn reports_of(member: &MemberStatus) -> Vec<Cause> {
    let reason = member.not_ready.as_ref();
    let repeats = |alarm: &Problem| {
        reason.is_some_and(|it| it.code == alarm.code || it.message.ends_with(&alarm.message))
    };
    let alarms = member.alarms.iter().map(|it| Cause::new(member, it.clone(), repeats(it)));
    let reason = reason.filter(|_| !member.alarms.iter().any(repeats));
    reason.map(|it| Cause::new(member, it.clone(), true)).into_iter().chain(alarms).collect()
}

fn silence_of(
    member: &MemberStatus,
    cluster: &ClusterStatus,
    views: &[ClusterStatus],
    foreign: &[ClusterStatus],
) -> Cause {
    let node = &cluster.reported_by;
    let message = if foreign.iter().any(|view| view.reported_by == member.id) {
        "it runs with the data of another cluster; check its data directory".to_owned()
    } else if answers(member, views) {
        format!("other nodes reach it, so check the network to node {node}")
    } else if cluster.quorum == Some(false) {
        format!("its state is unknown, because node {node} may itself be cut off")
    } else {
        "start it, or check its network".to_owned()
    };
    Cause::new(
        member,
        Problem { code: UNREACHABLE.to_owned(), message, ..Problem::default() },
        true,
    )
}

/// `foreign` has the views of the nodes that have answered for another cluster.
pub(super) fn find(
    cluster: &ClusterStatus,
    views: &[ClusterStatus],
    foreign: &[ClusterStatus],
) -> Vec<Cause> {
    let mut reports = Vec::from_iter(cluster.members.iter().flat_map(reports_of));
    // Without a quorum, the report of that fault lists the silent voters.
    let lacks_quorum = (cluster.quorum == Some(false) || cluster.cluster.is_none())
        && reports
            .iter()
            .any(|it| matches!(&*it.problem.code, "no_quorum" | "no_leader" | "founding_held"));
    let silent = cluster.members.iter().filter(|it| is_unreachable(it) && it.not_ready.is_none());
    let silent = silent.filter(|it| !(lacks_quorum && it.voter));
    reports.extend(silent.map(|member| silence_of(member, cluster, views, foreign)));
    let all = reports.clone();
    reports.retain(|effect| !all.iter().any(|it| it.explains(effect, cluster.leader.as_ref())));
    // If two nodes blame each other, the fault is more likely with the one that more nodes blame.
    reports.sort_by_key(|Cause { problem, .. }| {
        let blames = |it: &&Cause| {
            it.problem.code == problem.code
                && problem.peer.is_some()
                && it.problem.peer == problem.peer
        };
        (kinds::find(problem).0, Reverse(all.iter().filter(blames).count()))
    });
    let mut causes: Vec<Cause> = Vec::new();
    for report in reports {
        if causes.iter().any(|it| it.is_mirrored_by(&report)) {
            continue;
        }
        match causes.iter_mut().find(|it| it.is_same_as(&report)) {
            Some(cause) if cause.nodes.contains(&report.nodes[0]) => {
                cause.is_unready |= report.is_unready && cause.nodes.len() == 1;
            }
            Some(cause) => {
                cause.nodes.extend(report.nodes);
                cause.is_unready &= report.is_unready;
            }
            None => causes.push(report),
        }
    }
    causes
}
