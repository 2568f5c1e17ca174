//! The verdict on a cluster, from the views of all members that answer: whether it serves, the
//! failures that it tolerates, and the next step. The console and `raftkv cluster status` show it.
//!
//! A minority cannot tell a partition from a stopped majority. So silence never leads to the advice
//! to run `raftkv recover`, which would start a second cluster beside one that serves.

mod causes;
mod kinds;
mod merge;

use std::collections::BTreeSet;

use raftkv_storage::health::Problem;
use raftkv_storage::members::{ClusterStatus, MemberStatus};
use serde::Serialize;

pub use causes::Cause;
use merge::{answers, is_unreachable, merge};

const NOT_SERVING: &str = "Not serving.";

/// The state of a cluster, in sentences.
#[derive(Clone, Debug, Serialize)]
pub struct Verdict {
    /// The members' views, merged. A figure that none of them knows is `None`.
    pub cluster: ClusterStatus,
    /// `good`, `warn` or `error`.
    pub tone: &'static str,
    /// Whether the cluster serves.
    pub title: String,
    /// The cause and the next step.
    pub advice: String,
    /// The members' problems: each cause once, and the worst first.
    #[serde(skip)]
    pub causes: Vec<Cause>,
    /// A sentence for each cause.
    troubles: Vec<String>,
    #[serde(skip)]
    is_outage: bool,
}

enum Tone {
    Good,
    Warn,
    Error,
}

/// A tone, a title and advice.
type Finding = (Tone, String, String);

impl Verdict {
    /// Returns the verdict on the first cluster that the views name, or `None` if there is no view.
    #[must_use]
    pub fn of(views: Vec<ClusterStatus>) -> Option<Self> {
        // A member's address may have passed to a node of another cluster.
        let id = views.iter().find_map(|view| view.cluster.clone());
        let (views, foreign): (Vec<_>, Vec<_>) =
            views.into_iter().partition(|view| view.cluster.is_none() || view.cluster == id);
        let cluster = merge(&views)?;
        let causes = causes::find(&cluster, &views, &foreign);
        let troubles = Vec::from_iter(causes.iter().map(Cause::sentence));
        let (tone, title, advice) = superseded(&cluster)
            .or_else(|| (cluster.quorum == Some(false)).then(|| without_quorum(&cluster, &views)))
            .or_else(|| without_leader(&cluster))
            .unwrap_or_else(|| serving(&cluster, &troubles));
        let (tone, is_outage) = match tone {
            Tone::Good => ("good", false),
            Tone::Warn => ("warn", false),
            Tone::Error => ("error", true),
        };
        Some(Self { cluster, tone, title, advice, causes, troubles, is_outage })
    }

    /// Returns the title and the advice for a text that has already listed the causes. It refers to
    /// that list in place of repeating a message.
    #[must_use]
    pub fn conclusion(&self) -> String {
        let listed = self.causes.iter().map(|cause| &cause.problem);
        let messages = listed.chain(self.cluster.members.iter().flat_map(problems));
        let advice = self.advice.to_ascii_lowercase();
        let quotes = messages.filter_map(|Problem { message, .. }| {
            let start = advice.find(&message.to_ascii_lowercase())?;
            Some(start..start + message.len()).filter(|it| !it.is_empty())
        });
        let mut advice = self.advice.clone();
        if let Some(quote) = quotes.max_by_key(ExactSizeIterator::len) {
            let reference = if quote.start == 0 { "See above" } else { "see above" };
            advice.replace_range(quote, reference);
        }
        format!("{} {advice}", self.title)
    }

    /// Returns whether the cluster is out of service.
    #[must_use]
    pub fn is_outage(&self) -> bool {
        self.is_outage
    }
}

fn problems(member: &MemberStatus) -> impl Iterator<Item = &Problem> {
    member.not_ready.iter().chain(&member.alarms)
}

fn has(member: &MemberStatus, code: &str) -> bool {
    problems(member).any(|problem| problem.code == code)
}

fn has_detail(problem: &Problem, detail: &str) -> bool {
    problem.detail.as_deref() == Some(detail)
}

fn voters(cluster: &ClusterStatus, holds: impl Fn(&MemberStatus) -> bool) -> Vec<&str> {
    cluster.members.iter().filter(|it| it.voter && holds(it)).map(|it| &*it.id).collect()
}

fn list(ids: &[&str]) -> String {
    match ids {
        [others @ .., last] if !others.is_empty() => format!("{} and {last}", others.join(", ")),
        _ => ids.concat(),
    }
}

fn superseded(cluster: &ClusterStatus) -> Option<Finding> {
    let MemberStatus { id, site, .. } = cluster.members.iter().find(|it| has(it, "superseded"))?;
    let rejoin = if site.is_some() { " or run 'raftkv cluster rejoin-site' there" } else { "" };
    let advice = format!(
        "Node {id} belongs to a cluster that another one has replaced. Send clients to that \
         cluster, and stop the replaced nodes{rejoin}."
    );
    Some((Tone::Error, "Superseded.".to_owned(), advice))
}

fn without_quorum(cluster: &ClusterStatus, views: &[ClusterStatus]) -> Finding {
    let (node, count) = (&cluster.reported_by, voters(cluster, |_| true).len());
    let (down, majority) = (voters(cluster, is_unreachable), count / 2 + 1);
    let silent = voters(cluster, |it| !answers(it, views));
    let empty = voters(cluster, |it| has(it, "recovering"));
    let cause = format!("There is no quorum: node {node} cannot reach {}.", list(&down));
    let promotion = if cluster.members.iter().any(|it| it.standby && answers(it, views)) {
        " Only if the main site is lost, see 'raftkv cluster promote-site --help'."
    } else {
        ""
    };
    let mut title = NOT_SERVING.to_owned();
    let mut alarms = cluster.members.iter().flat_map(|member| &member.alarms);
    // A voter that is refused for its release looks unreachable, but it runs.
    let too_old = alarms.clone().find(|it| {
        it.code == "version_too_old" && it.peer.as_deref().is_some_and(|id| down.contains(&id))
    });
    let is_leftover =
        |it: &&Problem| it.code == "split_cluster" && has_detail(it, Problem::OTHER_SERVES);
    // With a quorum, this cluster could supersede the one that serves.
    let advice = if let Some(split) = alarms.find(is_leftover) {
        format!("There is no quorum, and there is a second cluster: {}.", split.message)
    } else if let Some(too_old) = too_old {
        format!("There is no quorum: {}.", too_old.message)
    } else if silent.len() >= majority {
        title = format!("Not serving on node {node}.");
        format!(
            "{cause} If node {node} is only cut off, the others may still be serving. Check its \
             network, and whether they run.{promotion}"
        )
    } else if count - silent.len() < majority {
        format!("{cause} Start or reconnect {}.", list(&silent))
    } else if count - down.len() < majority {
        format!("{cause} A majority runs; check the network and certificates between the nodes.")
    } else if silent.is_empty() && empty.len() < count && count - empty.len() < majority {
        format!(
            "There is no quorum: the data of {} is lost. If it cannot be brought back, see 'raftkv \
             recover --help'.{promotion}",
            list(&empty)
        )
    } else {
        let unready = cluster.members.iter().filter(|member| member.voter);
        let unready = unready.filter_map(|it| Some((&it.id, it.not_ready.as_ref()?)));
        let is_effect = |code: &str| code.starts_with("no_") || code.starts_with("leader_");
        let cause = unready.min_by_key(|(_, reason)| is_effect(&reason.code));
        if cluster.leader.is_some() && cause.is_some_and(|(_, it)| it.code == "disk_full") {
            "Not serving writes.".clone_into(&mut title);
        }
        let advice = cause.map(|(id, reason)| format!("Node {id}: {}.", reason.message));
        advice.unwrap_or_else(|| "There is no quorum. Check the voters.".to_owned())
    };
    (Tone::Error, title, advice)
}

/// Returns `None` if a leader serves.
fn without_leader(cluster: &ClusterStatus) -> Option<Finding> {
    let id = cluster.leader.as_ref().unwrap_or(&cluster.reported_by);
    let member = cluster.members.iter().find(|member| member.id == *id);
    let reason = member.and_then(|member| member.not_ready.as_ref());
    // A leader that has just stepped down may still be named as the leader.
    if cluster.leader.is_none() || reason.is_some_and(|it| it.code == "no_leader") {
        let mut advice = reason.map_or("wait for an election", |it| &it.message).to_owned() + ".";
        if let Some(first) = advice.get_mut(..1) {
            first.make_ascii_uppercase();
        }
        let mut alarms = cluster.members.iter().flat_map(|member| &member.alarms);
        let tone =
            if alarms.any(|alarm| alarm.code == "no_leader") { Tone::Error } else { Tone::Warn };
        return Some((tone, NOT_SERVING.to_owned(), advice));
    }
    // A group that has only missed another shard's owner serves its own slots.
    let serves_own_slots =
        |it: &Problem| it.code == "awaiting_shards" && has_detail(it, Problem::OWNER_UNKNOWN);
    let reason = match reason.filter(|it| !serves_own_slots(it)) {
        Some(reason) => &reason.message,
        None if member.is_none_or(is_unreachable) => "it is unreachable; wait for an election",
        None => return None,
    };
    let advice = format!("The leader, node {id}, is not ready: {reason}.");
    Some((Tone::Error, NOT_SERVING.to_owned(), advice))
}

fn serving(cluster: &ClusterStatus, troubles: &[String]) -> Finding {
    if cluster.members.iter().any(|member| has(member, "out_of_memory")) {
        let advice = "The data exceeds maxmemory; delete keys, or raise the limit.";
        return (Tone::Error, "Serving only reads and deletes.".to_owned(), advice.to_owned());
    }
    let mut alarms = cluster.members.iter().flat_map(|member| &member.alarms);
    if let Some(alarm) = alarms.find(|it| ["resharded", "awaiting_switch"].contains(&&*it.code)) {
        return (Tone::Error, NOT_SERVING.to_owned(), format!("Resharding: {}.", alarm.message));
    }
    let count = voters(cluster, |_| true).len();
    let expected = count.saturating_sub(1) / 2;
    let (tone, advice) = if let Some(trouble) = troubles.first() {
        (Tone::Warn, trouble.as_str())
    } else if cluster.failures_tolerated.is_some_and(|it| (it as usize) < expected) {
        (Tone::Warn, "A voter is behind or not fully connected; if this lasts, check the network.")
    } else if count < 3 {
        (Tone::Good, "To tolerate a failure, grow to 3 voters with raftkv serve --join.")
    } else {
        (Tone::Good, "No action is needed.")
    };
    (tone, "Serving.".to_owned(), advice.to_owned() + &standby_lag(cluster))
}

/// Returns a sentence for each standby site. A promotion uses the site's most current member.
fn standby_lag(cluster: &ClusterStatus) -> String {
    let standby = cluster.members.iter().filter(|member| member.standby);
    let sites: BTreeSet<_> = standby.clone().filter_map(|member| member.site.as_ref()).collect();
    let describe = |site| {
        let members = standby.clone().filter(|member| member.site.as_ref() == Some(site));
        match members.filter_map(|member| member.lag_seconds).min().map(|lag| lag.ms / 1_000) {
            None => format!(" The lag of standby site {site} is unknown."),
            Some(0) => format!(" Standby site {site} lags by less than 1 s."),
            Some(seconds) => format!(" Standby site {site} lags by {seconds} s."),
        }
    };
    sites.into_iter().map(describe).collect()
}
