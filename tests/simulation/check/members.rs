//! Membership checks (§6). Configurations and rosters are taken from the mirrored logs, and quorums
//! are counted here, so that no check relies on the code that it tests.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use raftkv_replica::Replica;
use raftkv_storage::keyspace::admin::decode_roster;
use raftkv_storage::members::{Incarnation, Roster};
use raftkv_storage::types::{Configuration, Entry, EntryId, Index, NodeId, Payload};

use super::logs::Logs;
use super::violation;

/// Returns the voters of a configuration and, if it is joint, its outgoing voters.
pub(crate) fn voter_sets(configuration: &Configuration) -> impl Iterator<Item = &BTreeSet<NodeId>> {
    [&configuration.voters, &configuration.outgoing].into_iter().filter(|set| !set.is_empty())
}

/// Returns whether `counts` accepts a majority of each set of voters.
pub(crate) fn is_quorum(configuration: &Configuration, counts: impl Fn(NodeId) -> bool) -> bool {
    voter_sets(configuration)
        .all(|set| set.iter().filter(|id| counts(**id)).count() * 2 > set.len())
}

pub(crate) fn is_member(configuration: &Configuration, id: NodeId) -> bool {
    configuration.is_voter(id) || configuration.learners.contains(&id)
}

/// Returns the last value whose entry matches, or else the initial one.
fn last<T>(values: &BTreeMap<EntryId, T>, matches: impl Fn(EntryId) -> bool) -> (EntryId, &T) {
    let (id, value) = values.iter().rfind(|(id, _)| id.index == 0 || matches(**id)).unwrap();
    (*id, value)
}

/// Every configuration and roster that was ever logged. Index zero holds those of a new cluster.
#[derive(Debug, Default)]
pub(crate) struct Members {
    configurations: BTreeMap<EntryId, Rc<Configuration>>,
    rosters: BTreeMap<EntryId, Roster>,
    /// Each server's configuration at the end of its last turn.
    in_force: BTreeMap<NodeId, EntryId>,
    reuses_ids: bool,
}

impl Members {
    pub(crate) fn new(founders: &[NodeId], reuses_ids: bool) -> Self {
        let bootstrap = Rc::new(Configuration::bootstrap(founders.iter().copied()));
        Self {
            configurations: [(EntryId::default(), bootstrap)].into(),
            rosters: [(EntryId::default(), Roster::default())].into(),
            in_force: BTreeMap::new(),
            reuses_ids,
        }
    }

    /// Notes the configuration of the snapshot with which all servers start.
    pub(crate) fn start_at(&mut self, last: EntryId, configuration: Configuration) {
        self.configurations.insert(last, Rc::new(configuration));
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &Rc<Configuration>> {
        self.configurations.values()
    }

    /// Returns the configuration that a server has used for quorums since its last turn.
    pub(crate) fn in_force(&self, node: NodeId) -> &Configuration {
        &self.configurations[&self.in_force[&node]]
    }

    /// Returns the last committed configuration and roster up to an index.
    pub(crate) fn at(&self, index: Index, logs: &Logs) -> (&Configuration, &Roster) {
        let matches = |id: EntryId| id.index <= index && logs.is_committed(id);
        (last(&self.configurations, matches).1, last(&self.rosters, matches).1)
    }

    /// Returns the last configuration before an index in a server's log.
    pub(crate) fn before(&self, node: NodeId, index: Index, logs: &Logs) -> &Configuration {
        last(&self.configurations, |id| id.index < index && logs.holds(node, id)).1
    }

    /// Returns the last committed configuration and its entry.
    pub(crate) fn committed(&self, logs: &Logs) -> (EntryId, &Rc<Configuration>) {
        last(&self.configurations, |id| logs.is_committed(id))
    }

    /// Returns the last committed configuration, and those that may still be committed.
    pub(crate) fn in_use(&self, logs: &Logs) -> impl Iterator<Item = &Rc<Configuration>> {
        let open = self.configurations.iter().filter(|(id, _)| logs.may_commit(**id));
        open.map(|(_, configuration)| configuration).chain([self.committed(logs).1])
    }

    /// Returns whether a node's removal is committed.
    pub(crate) fn is_removed(&self, node: NodeId, logs: &Logs) -> bool {
        let mut all = self.configurations.iter();
        !is_member(self.committed(logs).1, node)
            && all.any(|(id, earlier)| is_member(earlier, node) && logs.is_committed(*id))
    }

    /// Counts the committed removals of an id.
    pub(crate) fn removals(&self, node: NodeId, logs: &Logs) -> Incarnation {
        let committed = self.configurations.iter().filter(|(id, _)| logs.is_committed(**id));
        let listed: Vec<_> = committed.map(|(_, it)| is_member(it, node)).collect();
        listed.windows(2).map(|pair| Incarnation::from(pair == [true, false])).sum()
    }

    /// Checks a written entry. If it is a new change of members, returns the configuration before.
    pub(crate) fn record(
        &mut self,
        node: NodeId,
        entry: &Entry,
        logs: &Logs,
    ) -> Option<Rc<Configuration>> {
        match &entry.payload {
            Payload::Configuration(new) if !self.configurations.contains_key(&entry.id) => {
                let old = (entry.id.index > 1).then(|| self.check_change(node, new, logs));
                self.configurations.insert(entry.id, Rc::new(new.clone()));
                return old;
            }
            Payload::Command(payload) if !self.rosters.contains_key(&entry.id) => {
                let roster = decode_roster(payload)?;
                let is_early = |id: &NodeId| roster.incarnation(*id) > self.removals(*id, logs);
                if let Some(id) = self.all().flat_map(|logged| logged.members()).find(is_early) {
                    violation!("tombstone", "{node} logs one for {id} before its removal commits");
                }
                self.rosters.insert(entry.id, roster);
            }
            _ => {}
        }
        None
    }

    fn check_change(&self, node: NodeId, new: &Configuration, logs: &Logs) -> Rc<Configuration> {
        let (id, old) = last(&self.configurations, |id| logs.holds(node, id));
        if !logs.is_committed(id) {
            violation!("joint consensus", "{node} appends a configuration before {id} commits");
        }
        let is_legal = match (old.outgoing.is_empty(), new.outgoing.is_empty()) {
            (_, true) => new.voters == old.voters,
            (true, false) => new.outgoing == old.voters,
            (false, false) => false,
        };
        if !is_legal || !new.learners.is_disjoint(&new.voters) {
            violation!("joint consensus", "{node} goes from {old:?} to {new:?}");
        }
        // A deposed leader may have missed a node's whole membership. Its entry cannot commit.
        let was_member = |member| {
            let mut known = self.configurations.iter().filter(|(it, _)| it.index <= id.index);
            known.any(|(it, earlier)| is_member(earlier, member) && logs.is_committed(*it))
        };
        let (logged, roster) = last(&self.rosters, |id| logs.holds(node, id));
        let may_return = |id| self.reuses_ids && roster.is_removed(id) && logs.is_committed(logged);
        let is_wrong = |id: &NodeId| !is_member(old, *id) && was_member(*id) && !may_return(*id);
        if let Some(id) = new.members().into_iter().find(is_wrong) {
            violation!("tombstone", "{node} adds {id}, which was removed");
        }
        Rc::clone(old)
    }

    /// Checks that a replica uses the last configuration and roster of its log.
    pub(crate) fn check_in_force(&mut self, replica: &Replica, logs: &Logs) {
        let (node, used) = (replica.raft().id(), replica.raft().configuration());
        let (id, logged) = last(&self.configurations, |id| logs.holds(node, id));
        if id.index > 0 && *used != **logged {
            violation!("members", "{node} uses {used:?}, but its log has {logged:?}");
        }
        self.in_force.insert(node, id);
        let (id, logged) = last(&self.rosters, |id| logs.holds(node, id));
        if **replica.roster() != *logged {
            violation!("members", "{node} does not use the roster of {id}, the last in its log");
        }
    }

    /// Checks the configuration and roster that a snapshot at `index` would store.
    pub(crate) fn check_applied(
        &self,
        node: NodeId,
        index: Index,
        applied: (&Configuration, &Roster),
        logs: &Logs,
    ) {
        let committed = self.at(index, logs);
        if index > 0 && applied != committed {
            violation!("equal states", "at {index} {node} has {applied:?}, not {committed:?}");
        }
    }
}
