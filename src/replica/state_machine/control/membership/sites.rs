//! Site policy: which learners are a standby, and which members vote after a switch of sites.
//!
//! A switch is one change by joint consensus. Any later leader completes it or overwrites it, so it
//! has no progress of its own to store.

use std::collections::BTreeSet;

use raftkv_storage::members::Site;
use raftkv_storage::types::NodeId;

use super::plan::Obstacle::{self, Permanent, Temporary};
use super::plan::{MemberStep, Planner, names};
use crate::state_machine::peers::Peer;

/// A site of this size tolerates a failure, and may take over from any number of voters.
const SITE_SIZE_SUFFICIENT: usize = 3;

impl Planner<'_> {
    /// Returns a member's site: from its report if possible, as an old roster has none.
    fn site(&self, id: NodeId) -> Option<Site> {
        self.peers.site_of(id, self.raft).or(self.roster.site(id))
    }

    fn voter_sites(&self) -> BTreeSet<Option<Site>> {
        self.raft.configuration().voters.iter().map(|id| self.site(*id)).collect()
    }

    pub(super) fn is_standby(&self, id: NodeId) -> bool {
        self.site(id).is_some_and(|site| !self.voter_sites().contains(&Some(site)))
    }

    /// Returns whether a node that has joined without `--learner` gets no vote. It does get one if
    /// the voters span sites already, or if the leader's flags name it and no switch demoted it.
    pub(super) fn stays_standby(&self, id: NodeId) -> bool {
        self.is_standby(id)
            && self.voter_sites().iter().flatten().count() <= 1
            && (!self.named.contains(&id) || self.has_voted(id))
    }

    /// Returns whether a standby's request to become a voter is dropped. It stays pending while no
    /// voter has a site, because the voters may yet turn out to be in the same site.
    pub(super) fn denies_vote(&self, id: NodeId) -> bool {
        self.stays_standby(id) && self.voter_sites() != [None].into()
    }

    fn has_voted(&self, id: NodeId) -> bool {
        self.roster.members.get(&id).is_some_and(|record| record.has_voted)
    }

    pub(super) fn switch(&self, site: Site) -> Result<MemberStep, Obstacle> {
        if self.voter_sites() == [Some(site)].into() {
            return Ok(MemberStep::Nothing);
        }
        let action = format!("switch to site {site}");
        // A node that has just started may not have reported its site yet.
        let mut members = self.raft.configuration().members().into_iter();
        let obstacle = if members.all(|id| self.has_answered(id)) { Permanent } else { Temporary };
        let voters =
            self.choose_voters(site).map_err(|it| obstacle(format!("cannot {action}: {it}")))?;
        voters.iter().try_for_each(|id| self.check_memory(*id))?;
        let behind = voters.iter().filter(|id| !self.can_vote(**id));
        let behind = Vec::from_iter(behind.map(|id| match self.has_answered(*id) {
            true => format!("node {id} has not caught up"),
            false => format!("node {id} is unreachable"),
        }));
        if !behind.is_empty() {
            return Err(Temporary(format!(
                "cannot {action}: it is behind ({}); retry when 'raftkv cluster status' shows it \
                 as healthy",
                behind.join(", ")
            )));
        }
        self.check_quorum(&voters, &action)?;
        Ok(MemberStep::Switch(voters))
    }

    /// Chooses the voters after a switch to `site`: its former voters if there are enough of them,
    /// or else as many of its members as the cluster has voters now.
    fn choose_voters(&self, site: Site) -> Result<BTreeSet<NodeId>, String> {
        let (old, all) = (&self.raft.configuration().voters, self.raft.configuration().members());
        let in_site = |ids: &BTreeSet<NodeId>, site| {
            BTreeSet::from_iter(ids.iter().copied().filter(|id| self.site(*id) == site))
        };
        let (members, unlabelled) = (in_site(&all, Some(site)), in_site(old, None));
        if members.is_empty() {
            let known = BTreeSet::from_iter(all.iter().filter_map(|id| self.site(*id)));
            return Err(match known.is_empty() {
                true => "it is unknown, because no member has --site".to_owned(),
                false => format!("it is unknown (the sites are {})", names(&known)),
            });
        }
        if !unlabelled.is_empty() {
            return Err(format!(
                "these voters have no site, and could not become the standby: {}; restart them \
                 with --site",
                names(&unlabelled)
            ));
        }
        let needed = old.len().min(SITE_SIZE_SUFFICIENT);
        if members.len() < needed {
            return Err(format!(
                "it is too small, with {} of the {needed} nodes that it needs; add nodes with \
                 --site {site} --learner",
                members.len()
            ));
        }
        let former = members.iter().filter(|id| self.has_voted(**id)).count();
        let is_spare = |id| {
            let report = self.peers.get(id).map(Peer::report);
            report.is_some_and(|report| report.settings.replace_after_ms > 0)
        };
        let mut ranked = Vec::from_iter(members);
        ranked.sort_by_key(|&id| (!self.has_voted(id), is_spare(id), !self.can_vote(id)));
        Ok(ranked.into_iter().take(if former >= needed { former } else { old.len() }).collect())
    }
}
