//! The facts about one node from which `raftkv cluster promote-site` and `rejoin-site` decide.

use raftkv_storage::members::{ClusterStatus, MemberStatus};
use raftkv_storage::types::ClusterId;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The last entry of a log. The greater one belongs to the more recent log.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema,
)]
pub struct LogEnd {
    /// Its term.
    pub term: u64,
    /// Its index.
    pub index: u64,
    /// The log time of the last write, in Unix milliseconds.
    pub time_ms: u64,
}

/// A node's own state, for which it asks no other node.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct SiteState {
    /// The members as it sees them.
    pub view: ClusterStatus,
    /// The end of its log.
    pub log: LogEnd,
    /// The reason why no cluster can be created from its log.
    pub unfit: Option<String>,
    /// Whether another cluster has replaced its own.
    pub fenced: bool,
    /// Whether it has a leader and accepts clients.
    pub serving: bool,
    /// Whether it hears a leader, or enough voters to elect one.
    pub reaches_voters: bool,
    /// The node from whose log a promotion is in progress.
    pub candidate: Option<String>,
    /// The end of the log from which a promotion has created its cluster.
    pub promoted_from: Option<LogEnd>,
    /// The ids, sites and addresses of the members before that promotion.
    pub former: Vec<MemberStatus>,
}

impl SiteState {
    /// Returns the parent and the promoted cluster, if the node can return to the parent.
    ///
    /// # Errors
    ///
    /// The reason against that, and the next step.
    pub fn check_give_up(&self) -> Result<[ClusterId; 2], String> {
        let ClusterStatus { reported_by: node, members, cluster, timeline, .. } = &self.view;
        let parse = |hex: &Option<String>| u128::from_str_radix(hex.as_ref()?, 16).ok();
        let parent = self.promoted_from.and(timeline.as_ref()).and_then(|it| parse(&it.parent));
        let Some((parent, promoted)) = parent.zip(parse(cluster)) else {
            return Err(format!("node {node} was not promoted"));
        };
        if !self.fenced && members.iter().any(|member| member.site != members[0].site) {
            return Err("another site has joined it; use 'raftkv cluster switch-site'".to_owned());
        }
        Ok([parent, promoted].map(ClusterId))
    }

    /// Checks that the node has lost its voters, and that no other cluster has replaced them.
    ///
    /// # Errors
    ///
    /// The reason against a promotion, and the next step.
    pub fn check_orphaned(&self) -> Result<(), String> {
        let node = &self.view.reported_by;
        if self.fenced {
            return Err(format!(
                "node {node} is fenced, because another cluster has replaced its own; run 'raftkv \
                 cluster rejoin-site' there, or if that cluster is lost too, 'raftkv recover'"
            ));
        }
        if self.reaches_voters {
            let leader = self.view.leader.as_ref().map(|id| format!("the leader {id}"));
            return Err(format!(
                "node {node} still hears {}; use 'raftkv cluster switch-site', which loses \
                 nothing, or stop the voters first",
                leader.as_deref().unwrap_or("a majority of the voters")
            ));
        }
        Ok(())
    }
}
