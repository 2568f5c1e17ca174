//! The start-up decision: whether a node serves, founds a cluster, joins one, restores, waits or
//! refuses to start. `docs/internals/disk-loss.md` has the table, whose row numbers appear below.
//!
//! [`decide`] is pure. The node gathers [`Facts`] and calls it again until it has a log. It weighs
//! the flags and the directory; the choice between clusters comes from [`Heard`].

use std::collections::BTreeSet;

use raftkv_storage::keyspace::slots::Shard;
use raftkv_storage::members::{Incarnation, Site};
use raftkv_storage::types::{ClusterId, NodeId};

use super::empty::{Heard, SEEDS_TIMEOUT_MS};
use super::peer::{Standing, State};
use super::shards;

/// How long an empty founder listens for an existing cluster: three poll intervals.
pub const LISTENING_MS: u64 = 300;
/// How long `--repair` waits for a member, if the flags name none.
const REPAIR_TIMEOUT_MS: u64 = 3_000;
/// How long an empty founder with `--site` listens. Its site may have become the standby, and a
/// poll from another region takes several round trips.
const SITE_LISTENING_MS: u64 = 6 * LISTENING_MS;
/// The operator's next step for a removed node.
pub const REMOVED_ADVICE: &str = "to add it again, start it with an empty --data-dir";
/// The operator's override for every wait for a missing node.
pub const FORCE_ADVICE: &str = "to go on without them and lose any writes that only they have, run \
    'raftkv force-start --data-dir DIR' for each waiting node";

#[derive(Clone, Debug, Default)]
pub struct Facts {
    pub flags: Flags,
    pub directory: Directory,
    pub archive: Archive,
    pub listened_ms: u64,
    pub heard: Heard,
    /// Whether a replacement that lists this node has called, even if it had no leader then.
    pub is_listed_by_replacement: bool,
    /// The `--join` nodes, if all have answered that they are empty. A silent one may hold data.
    pub seeds: Option<Seeds>,
    /// The results of probing the `--grpc-peers`; `None` until Raft runs.
    pub founders: Option<Outlook>,
}

#[derive(Clone, Debug, Default)]
pub struct Flags {
    /// The other nodes in `--grpc-peers`, and whether it names this one too.
    pub peers: BTreeSet<NodeId>,
    pub is_listed: bool,
    pub join: bool,
    pub auto_join: bool,
    pub site: Option<Site>,
    pub repair: bool,
    pub archive_restore: bool,
    pub shard: Option<Shard>,
}

#[derive(Clone, Debug, Default)]
pub struct Directory {
    pub cluster: Option<ClusterId>,
    /// Whether the directory is intact, and has neither a cluster id nor a term.
    pub is_new: bool,
    pub has_lost_log: bool,
    pub data: shards::Data,
    /// The incarnation that was removed.
    pub removed: Option<Incarnation>,
    /// The members, if this node is a founder and they have never changed.
    pub founders: Option<BTreeSet<NodeId>>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Archive {
    /// The archive is empty, or none is configured.
    #[default]
    Empty,
    Unchecked,
    Unreadable,
    HasData,
    RestoreFailed,
}

/// The state of the nodes in its flags, as seen by a node without a log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outlook {
    /// It has neither taken part in founding a cluster nor found one.
    pub is_blank: bool,
    /// Only a hold can keep these nodes from founding a cluster, and this one has the least id.
    pub(crate) is_first_founder: bool,
    /// The nodes whose cluster does not list this node.
    pub hosts: BTreeSet<NodeId>,
    /// The nodes that do not answer polls.
    pub silent: BTreeSet<NodeId>,
    /// The guard's reason against founding a cluster.
    pub(crate) hold: Option<&'static str>,
}

#[derive(Clone, Debug)]
pub struct Seeds {
    pub ids: BTreeSet<NodeId>,
    /// Whether all of them [may found](Facts::may_found) a cluster.
    pub agree: bool,
    /// Whether only one node has answered, at addresses that could also lead to others.
    pub may_hide_others: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Run Raft in the directory's cluster. The guard may still refuse clients.
    Serve,
    /// Hold a first election, once Raft's probes have found the other founders empty.
    Found,
    Join(Via),
    /// Create a cluster from the end of the archive.
    Restore,
    Wait(Wait),
    Refuse(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Via {
    /// This cluster lists the node already. A removed node discards its data.
    Caller(ClusterId),
    /// Ask the `--join` nodes.
    Seeds,
    /// Recover from the cluster of the `--grpc-peers`, and ask to join if it lacks this node.
    Peers,
}

/// Why start-up waits. `/readyz` shows the texts to anyone, so they name no address or path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Wait {
    #[error("listening for the members of an existing cluster")]
    Listening,
    #[error(
        "this node was removed from the cluster, and waits; to add it again, run 'raftkv cluster \
         set-members', or start it with an empty --data-dir"
    )]
    Removed,
    #[error("{0}")]
    Held(&'static str),
}

pub fn decide(node: NodeId, facts: &Facts) -> Decision {
    use Decision::{Found, Join, Refuse, Restore, Serve};
    let Facts { flags, directory, .. } = facts;
    let is_ours = |cluster: &ClusterId| directory.cluster.is_none_or(|ours| ours == *cluster);
    let caller = facts.heard.clusters().find(is_ours);
    let is_alone = flags.peers.is_empty() && !flags.join;
    let found = || facts.hold().map_or(Found, |it| Decision::Wait(Wait::Held(it)));

    // Rows 1 to 3. A removed node never asks to join: a supervisor restarts it until it is deleted,
    // which would leave a dead voter. Polls for the old incarnation come from lagging members.
    if let Some(own) = directory.removed {
        return match facts.heard.callers.iter().find(|(id, theirs)| *theirs > own || !is_ours(id)) {
            _ if !flags.auto_join => {
                Refuse(format!("node {node} was removed from its cluster; {REMOVED_ADVICE}"))
            }
            Some((cluster, _)) => Join(Via::Caller(*cluster)),
            None => Decision::Wait(Wait::Removed),
        };
    }
    // Row 4.
    if flags.repair && is_alone && caller.is_none() {
        let reason = "--repair: needs another node to recover from, but --grpc-peers names none \
                      and no member has called; start the other members, or add --join";
        let is_over = facts.listened_ms >= REPAIR_TIMEOUT_MS;
        return if is_over { Refuse(reason.into()) } else { Decision::Wait(Wait::Listening) };
    }
    // Rows 5 and 6.
    if directory.cluster.is_some() {
        let mismatch = directory.data.check(flags.shard).err();
        return mismatch.or_else(|| facts.check_founders(node)).map_or(Serve, Refuse);
    }
    // Rows 7 and 8. Once Raft runs, rows 9 and later have already been checked.
    if let Some(founders) = &facts.founders {
        let restores = flags.archive_restore
            && facts.archive == Archive::HasData
            && facts.timeline_hold().is_none();
        return match founders.is_blank && founders.hosts.is_empty() {
            false => Join(Via::Peers),
            true if restores && founders.is_first_founder => Restore,
            true => found(),
        };
    }
    // Row 9. After a restore, a caller may be a remnant of the old cluster, so seeds come first.
    let seeds = facts.seeds.as_ref().filter(|seeds| match flags.peers.is_empty() {
        true => seeds.ids.contains(&node) && !seeds.may_hide_others,
        false => seeds.ids.contains(&node) || flags.is_listed,
    });
    let is_founder = |it: &Seeds| !flags.peers.is_empty() || it.ids.first() == Some(&node);
    let listening_ms = match flags.peers.len() {
        _ if flags.site.is_some() => SITE_LISTENING_MS,
        0 | 1 => LISTENING_MS,
        // No separate wait: the replica listens for a cluster while it probes the peers.
        _ => 0,
    };
    match (caller, seeds) {
        _ if let Some(cluster) = facts.heard.outranking_seeds(facts.listened_ms) => {
            Join(Via::Caller(cluster))
        }
        (_, None) if flags.join => Join(Via::Seeds),
        // Row 10. A caller without a quorum may be a remnant of the recovered cluster's parent.
        (Some(_), None) if facts.heard.is_awaited && facts.heard.serving.is_none() && !is_alone => {
            Join(Via::Peers)
        }
        (Some(cluster), _) => Join(Via::Caller(cluster)),
        // Row 11.
        (_, Some(it)) if !(it.agree && facts.may_found() && is_founder(it)) => Join(Via::Seeds),
        // Row 12.
        _ if directory.is_new && facts.listened_ms < listening_ms => {
            Decision::Wait(Wait::Listening)
        }
        // Row 13.
        _ if directory.has_lost_log && is_alone => {
            Refuse("this node has no log and knows no other member: start it with --join".into())
        }
        // Rows 14 and 15.
        _ => found(),
    }
}

impl Facts {
    /// Returns whether this node knows of no cluster that it has belonged to.
    pub fn may_found(&self) -> bool {
        !self.directory.has_lost_log && self.heard.callers.is_empty() && self.heard.hold().is_none()
    }

    /// Takes a poll from a cluster that lists this node.
    pub fn note_listing(&mut self, caller: &Standing) {
        let is_replacement = caller.timeline.as_ref().is_some_and(|it| !it.replaces.is_empty());
        self.is_listed_by_replacement |= is_replacement && caller.state == State::Serving;
    }

    /// Returns whether the node must listen for longer before it asks the `--join` nodes (row 9).
    /// After a promotion they are the old site, where an unrelated cluster may run by now. The
    /// node's own cluster needs time to call, and to elect a leader if this node was its leader.
    pub fn defers_seeds(&self) -> bool {
        let wait_ms = if self.is_listed_by_replacement { SEEDS_TIMEOUT_MS } else { LISTENING_MS };
        self.flags.join
            && self.directory.cluster.is_none()
            && self.listened_ms < wait_ms
            && self.heard.outranking_seeds(self.listened_ms).is_none()
    }

    /// Returns the nodes with which this node would found a cluster.
    pub fn named_founders(&self) -> BTreeSet<NodeId> {
        let seeds = self.seeds.iter().flat_map(|seeds| &seeds.ids);
        self.flags.peers.iter().chain(seeds).copied().collect()
    }

    /// Once Raft runs, the guard hears the polls.
    fn timeline_hold(&self) -> Option<&'static str> {
        self.heard.hold().or_else(|| self.founders.as_ref()?.hold)
    }

    /// Returns the reason, if any, why this node must not found a cluster.
    pub fn hold(&self) -> Option<&'static str> {
        Some(match self.archive {
            _ if let Some(reason) = self.timeline_hold() => reason,
            Archive::Empty => return None,
            Archive::Unchecked => {
                "checking whether the archive holds the data of an earlier cluster"
            }
            Archive::Unreadable => {
                "the archive cannot be read, and may hold the data of an earlier cluster; see this \
                 node's log"
            }
            Archive::HasData if self.flags.archive_restore => {
                "the archive holds the data of an earlier cluster; once all nodes run and are \
                 empty, the one with the lowest id restores it; to go on without a missing node, \
                 run 'raftkv force-start --data-dir DIR' for the lowest id that runs"
            }
            Archive::HasData => {
                "the archive holds the data of an earlier cluster; start a node that has that \
                 data, restart all nodes with --archive-restore, run 'raftkv restore' for one \
                 node, or give --archive a new location to start empty"
            }
            Archive::RestoreFailed => "restoring the archive has failed; see this node's log",
        })
    }

    /// Returns an error unless the flags name the founders, or with `--auto-join` a superset.
    fn check_founders(&self, node: NodeId) -> Option<String> {
        let known = self.directory.founders.as_ref().filter(|_| !self.flags.join)?;
        let named = &self.flags.peers | &[node].into();
        let agree = *known == named || self.flags.auto_join && known.is_subset(&named);
        let [known, named] =
            [known, &named].map(|ids| Vec::from_iter(ids.iter().map(NodeId::as_str)).join(", "));
        (!agree).then(|| {
            format!(
                "this data directory belongs to a cluster of {known}, but the flags name {named}; \
                 check --grpc-peers and --data-dir"
            )
        })
    }
}

/// Returns the message of a node that waits for `missing`, which may have data that it lacks.
pub fn explain_wait(reason: &str, missing: impl IntoIterator<Item = NodeId>) -> String {
    let names = Vec::from_iter(missing.into_iter().map(|id| id.to_string())).join(", ");
    format!("{reason} (missing: {names}); start those nodes, or {FORCE_ADVICE}")
}

/// Returns the most voters among which flags that list this many nodes are safe. Among more, a
/// minority that has lost its disks would found a cluster. A node without a list asks nobody.
pub fn voters_covered_by(listed: usize) -> usize {
    (2 * listed).max(1)
}
