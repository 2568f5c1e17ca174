//! The members of the cluster that a restore or a recovery replaces, stored in the file `PEERS`.
//!
//! `--grpc-peers` is not updated when members change. The command therefore records the last known
//! voters, and the node waits for those unless its list describes a new set of nodes.

use std::collections::{BTreeMap, BTreeSet};

use raftkv_storage::data_dir::Marker;
use raftkv_storage::fs::Place;
use raftkv_storage::keyspace::acl::users_after;
use raftkv_storage::keyspace::admin::decode_roster;
use raftkv_storage::keyspace::{ClusterState, Preamble};
use raftkv_storage::members::Roster;
use raftkv_storage::snapshot::{self, SnapshotReader};
use raftkv_storage::types::{ClusterId, Entry, Index, NodeId, Payload, SnapshotMeta};
use raftkv_storage::{Error, wal};

use super::replay::read_pieces;
use crate::timeline::{Electorate, parse_cluster_id, root_of};

/// The log entries that are held in memory at once.
const LOG_MEMORY_BYTES: usize = 16 << 20;

/// The members of a cluster at one log index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OldMembers {
    deployment: ClusterId,
    index: Index,
    /// Whether the cluster began with a restore, and so has forgotten the earlier removals.
    is_restored: bool,
    /// The voters, with their gRPC addresses.
    voters: BTreeMap<NodeId, String>,
    /// The voters that have founded the cluster, and have not moved since.
    founders: BTreeSet<NodeId>,
    /// The learners and the removed nodes.
    others: BTreeSet<NodeId>,
}

/// The flags of a starting node that concern its peers.
#[derive(Clone, Debug)]
pub struct PeerFlags {
    /// The node's id.
    pub node: NodeId,
    /// Its advertised gRPC address, which is empty if it is unknown.
    pub address: String,
    /// The nodes in `--grpc-peers`, which may or may not name this one.
    pub listed: BTreeSet<NodeId>,
    /// Whether it has `--join`.
    pub joins: bool,
    /// Whether the list comes from `--shard-peers`.
    pub is_shard: bool,
}

impl OldMembers {
    /// Returns the members in a backup or a log, if that belongs to a cluster.
    #[must_use]
    pub fn of(meta: &SnapshotMeta, roster: &Roster) -> Option<Self> {
        let ids = &meta.configuration.voters;
        let address = |id| roster.members.get(id).map(|it| it.addresses.grpc.clone());
        let is_founder = |id: &NodeId| {
            roster.members.get(id).is_some_and(|it| it.founding.grpc == it.addresses.grpc)
        };
        let mut others = meta.configuration.members();
        others.extend(roster.incarnations().into_keys());
        Some(Self {
            deployment: root_of(meta.configuration.cluster?, roster),
            index: meta.last.index,
            is_restored: roster.lineage.is_some() || !roster.fenced.is_empty(),
            voters: ids.iter().map(|id| (*id, address(id).unwrap_or_default())).collect(),
            founders: ids.iter().copied().filter(is_founder).collect(),
            others: &others - ids,
        })
    }

    /// Returns the latest of these members and those in the directory that a restore replaces. A
    /// damaged directory is ignored, because it is a usual reason for a restore.
    #[must_use]
    pub fn or_later_in(self, dir: &Place, node: NodeId) -> Self {
        let logged = || {
            let (meta, ClusterState { roster, .. }) = read_log(dir, node).ok()??;
            Self::of(&meta, &roster).filter(|_| roster.members.contains_key(&node))
        };
        let found = Self::load(dir).ok().flatten().or_else(logged);
        found.filter(|it| it.deployment == self.deployment && it.index > self.index).unwrap_or(self)
    }

    /// Reads the file, which exists until the new cluster serves. A damaged one counts as missing.
    pub fn load(dir: &Place) -> Result<Option<Self>, Error> {
        Ok(Marker::Peers.read(dir)?.and_then(|text| Self::parse(&text)))
    }

    /// Returns the content of the file.
    #[must_use]
    pub fn text(&self) -> String {
        let kind = if self.is_restored { "restored" } else { "original" };
        let voters = self.voters.iter().map(|(id, address)| {
            let role = if self.founders.contains(id) { "founder" } else { "voter" };
            format!("{role} {id} {address}\n")
        });
        let others = self.others.iter().map(|id| format!("other {id}\n"));
        let first = format!("{} {} {kind}\n", self.deployment, self.index);
        [first].into_iter().chain(voters).chain(others).collect()
    }

    fn parse(text: &str) -> Option<Self> {
        let mut lines = text.lines().map(|line| Vec::from_iter(line.splitn(3, ' ')));
        let [deployment, index, kind] = lines.next()?[..] else { return None };
        let (voters, founders, others) = Default::default();
        let (deployment, index) = (parse_cluster_id(deployment)?, index.parse().ok()?);
        let mut old =
            Self { deployment, index, is_restored: kind == "restored", voters, founders, others };
        for words in lines {
            let id = words.get(1)?.parse().ok()?;
            match words[..] {
                ["other", _] => _ = old.others.insert(id),
                [role @ ("voter" | "founder"), _, address] => {
                    old.voters.insert(id, address.to_owned());
                    old.founders.extend((role == "founder").then_some(id));
                }
                _ => return None,
            }
        }
        Some(old)
    }

    /// Returns the address at which to try a voter, if `--grpc-peers` lacks it or may have an old
    /// one. The flag for a founder that has never moved is right, and may name a proxy.
    #[must_use]
    pub fn address(&self, id: NodeId) -> Option<&String> {
        self.voters.get(&id).filter(|it| !it.is_empty() && !self.founders.contains(&id))
    }

    /// Returns the nodes of which a node with these flags needs a majority.
    #[must_use]
    pub fn electorate(&self, flags: &PeerFlags) -> Electorate {
        let listed = &flags.listed | &[flags.node].into();
        let voters = BTreeSet::from_iter(self.voters.keys().copied());
        let has_unknown = listed.iter().any(|id| !voters.contains(id) && !self.others.contains(id));
        let is_in_place = (self.voters.get(&flags.node))
            .is_some_and(|address| *address == flags.address || flags.address.is_empty());
        let may_be_outdated = match flags.listed.is_empty() {
            // A node without peer flags serves alone, and a founder has not needed `--join`.
            true => flags.joins && !self.founders.contains(&flags.node),
            // A shard cannot drop its flags, so only a former node in them shows their age.
            false if flags.is_shard && listed.is_disjoint(&self.others) => false,
            // Only an edit takes a founder out of the list.
            false => self.founders.is_subset(&listed),
        };
        let is_reachable = |id: &NodeId| listed.contains(id) || !self.voters[id].is_empty();
        let groups = match has_unknown {
            _ if !is_in_place || !may_be_outdated || !voters.iter().all(is_reachable) => vec![],
            false => vec![voters],
            // An unknown node is new, or was removed before an earlier restore.
            true if self.is_restored && voters.len() > 1 => vec![voters, listed],
            true => vec![],
        };
        Electorate::new(groups, self.others.clone())
    }

    /// Returns the voters, with their last gRPC addresses.
    #[must_use]
    pub fn voters(&self) -> &BTreeMap<NodeId, String> {
        &self.voters
    }
}

/// Returns the number of voters at the end of a node's log, if that can be read.
#[must_use]
pub fn count_voters(dir: &Place, node: NodeId) -> Option<usize> {
    Some(read_log(dir, node).ok()??.0.configuration.voters.len())
}

/// Finds the last members and users in a stopped node's directory. The rest of the state is that of
/// its snapshot. It applies no entry, because one of them may abort the process, and reads no key.
pub(super) fn read_log(
    dir: &Place,
    node: NodeId,
) -> Result<Option<(SnapshotMeta, ClusterState)>, Error> {
    let (mut meta, mut state) = (None, ClusterState::default());
    if let Some(newest) = snapshot::latest(dir.join("snapshots"))? {
        let preamble = Preamble::read_from(&mut SnapshotReader::open(&newest.place)?);
        state = preamble.map_err(Error::reading(&newest.place))?.cluster;
        meta = Some(newest.meta);
    }
    let first = meta.as_ref().map(|it| it.last).unwrap_or_default();
    let mut visit = |entries: Vec<Entry>| {
        for Entry { id, payload } in entries.into_iter().filter(|it| it.id > first) {
            meta.iter_mut().for_each(|meta| meta.last = id);
            match payload {
                Payload::Configuration(configuration) => {
                    meta = Some(SnapshotMeta { last: id, configuration });
                }
                Payload::Command(bytes) => {
                    if let Some(roster) = decode_roster(&bytes) {
                        state.roster = roster.into();
                    } else if let Some(users) = users_after(&state.users, [&*bytes].into_iter()) {
                        state.users = users.into();
                    }
                }
                Payload::Noop => {}
            }
        }
        Ok::<(), Error>(())
    };
    let (log, _, reader) = wal::read_within(&dir.join("wal"), node, LOG_MEMORY_BYTES)?;
    read_pieces(&reader, first, log.base.index, &mut visit)?;
    visit(log.entries)?;
    Ok(meta.map(|meta| (meta, state)))
}

#[cfg(test)]
mod tests {
    use raftkv_storage::types::{Configuration, EntryId};

    use super::*;

    fn ids(names: &str) -> BTreeSet<NodeId> {
        names.chars().map(|name| name.to_string().parse().unwrap()).collect()
    }

    /// Returns a cluster that A, B and C have founded, and in which D has replaced C.
    fn members() -> OldMembers {
        let mut roster = Roster::default();
        for id in ids("ABCD") {
            let member = roster.members.entry(id).or_default();
            member.addresses.grpc = format!("{id}:9001");
            member.founding =
                if id.as_str() == "D" { Default::default() } else { member.addresses.clone() };
        }
        ids("C").into_iter().for_each(|id| roster.remove(id));
        let configuration =
            Configuration { cluster: Some(ClusterId(1)), ..Configuration::bootstrap(ids("ABD")) };
        OldMembers::of(&SnapshotMeta { last: EntryId::default(), configuration }, &roster).unwrap()
    }

    fn flags(node: &str, listed: &str) -> PeerFlags {
        let (address, node) = (format!("{node}:9001"), node.parse().unwrap());
        PeerFlags { node, address, listed: ids(listed), joins: false, is_shard: false }
    }

    #[test]
    fn voters_take_the_place_of_a_list_unless_it_describes_new_nodes() {
        let (old, restored) = (members(), OldMembers { is_restored: true, ..members() });
        for (case, old, flags, groups) in [
            ("a removed node", &old, flags("A", "ABCD"), &["ABD"][..]),
            ("a missing member", &old, flags("A", "ABC"), &["ABD"]),
            ("only --join", &old, PeerFlags { joins: true, ..flags("D", "") }, &["ABD"]),
            ("an old shard", &old, PeerFlags { is_shard: true, ..flags("A", "ABC") }, &["ABD"]),
            ("a smaller shard", &old, PeerFlags { is_shard: true, ..flags("A", "AB") }, &[]),
            ("no flags", &old, flags("D", ""), &[]),
            ("a deleted founder", &old, flags("A", "AD"), &[]),
            ("a new peer", &old, flags("A", "ABX"), &[]),
            ("a former member", &old, flags("C", "ABC"), &[]),
            (
                "another machine",
                &old,
                PeerFlags { address: "x:1".into(), ..flags("A", "ABC") },
                &[],
            ),
            ("a forgotten peer", &restored, flags("A", "ABX"), &["ABD", "ABX"]),
        ] {
            let expected = Electorate::new(groups.iter().map(|it| ids(it)).collect(), ids("C"));
            assert_eq!(old.electorate(&flags), expected, "{case}");
        }
    }

    #[test]
    fn file_keeps_every_field() {
        let mut old = OldMembers { is_restored: true, index: 7, ..members() };
        old.voters.extend(ids("E").into_iter().map(|id| (id, String::new())));
        assert_eq!(OldMembers::parse(&old.text()), Some(old));
        assert_eq!(OldMembers::parse("1 7 original\nvoter"), None);
    }
}
