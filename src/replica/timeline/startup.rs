//! The start-up decision: whether a node serves, founds a cluster, joins one, restores, waits or
//! refuses to start. `docs/internals/disk-loss.md` has the table, whose row numbers appear below.
//!
//! [`decide`] is pure. The node gathers [`Facts`] and calls it again until it has a log.

use std::collections::BTreeSet;

use raftkv_storage::keyspace::slots::Shard;
use raftkv_storage::members::{Incarnation, Site};
use raftkv_storage::types::{ClusterId, NodeId};

use super::peer::Standing;
use super::shards;

/// How long an empty founder listens for an existing cluster: three poll intervals.
pub const LISTENING_MS: u64 = 300;
/// How long `--repair` waits for a member, if the flags name none.
const REPAIR_TIMEOUT_MS: u64 = 3_000;
/// How long an empty founder with `--site` listens. Its site may have become the standby, and a
/// poll from another region takes several round trips.
const SITE_LISTENING_MS: u64 = 6 * LISTENING_MS;
/// How long the `--join` nodes have to accept a node that a serving cluster lists.
const SEEDS_TIMEOUT_MS: u64 = 6_000;
const CALLERS_MAX: usize = 64;
/// The operator's next step for a removed node.
pub const REMOVED_ADVICE: &str = "to add it again, start it with an empty --data-dir";

#[derive(Clone, Debug, Default)]
pub struct Facts {
    pub flags: Flags,
    pub directory: Directory,
    pub archive: Archive,
    pub listened_ms: u64,
    /// The clusters whose polls list this node, with its incarnation there.
    pub callers: Vec<(ClusterId, Incarnation)>,
    /// Whether a fenced cluster lists this node. It is never joined.
    pub has_fenced_caller: bool,
    /// The newest caller that serves, with the time of its request if it is a replacement.
    pub serving: Option<(Option<u64>, ClusterId)>,
    /// Whether a cluster has called this node as a member of the timeline that it has replaced.
    pub has_seat: bool,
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
    let callers = facts.callers.iter().map(|(cluster, _)| *cluster);
    let caller = facts.serving.map(|it| it.1).into_iter().chain(callers).find(is_ours);
    let is_alone = flags.peers.is_empty() && !flags.join;
    let found = || facts.hold().map_or(Found, |it| Decision::Wait(Wait::Held(it)));

    // Rows 1 to 3. A removed node never asks to join: a supervisor restarts it until it is deleted,
    // which would leave a dead voter. Polls for the old incarnation come from lagging members.
    if let Some(own) = directory.removed {
        return match facts.callers.iter().find(|(id, theirs)| *theirs > own || !is_ours(id)) {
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
        let restores =
            flags.archive_restore && facts.archive == Archive::HasData && !facts.has_seat;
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
        // The seeds may be lost for good.
        _ if let Some((requested_ms, cluster)) = facts.serving
            && (requested_ms.is_some() || facts.listened_ms >= SEEDS_TIMEOUT_MS) =>
        {
            Join(Via::Caller(cluster))
        }
        (_, None) if flags.join => Join(Via::Seeds),
        // Row 10.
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
    /// Takes a poll of node `id`, which has no log (rule 5). `listing` is set if the caller's
    /// cluster has changed its members and lists the node. Returns whether the node may join that
    /// cluster.
    pub fn hear(
        &mut self,
        id: NodeId,
        caller: &Standing,
        listing: Option<(ClusterId, Incarnation)>,
    ) -> bool {
        let Some(listing) = listing else {
            self.has_seat |=
                caller.seats_of(id, self.flags.site, self.flags.shard).next().is_some();
            return false;
        };
        // An empty node cannot tell whether a promotion was given up.
        if caller.state.is_replaced() || caller.invitation.is_some() {
            self.has_fenced_caller = true;
            return false;
        }
        if let Some(theirs) = caller.timeline.as_ref().filter(|_| caller.is_serving) {
            let requested_ms = theirs.replaces.first().map(|_| theirs.requested_ms);
            let is_known = requested_ms.is_some() || !caller.is_assumed;
            self.serving = self.serving.max(is_known.then_some((requested_ms, listing.0)));
        }
        if !self.callers.contains(&listing) && self.callers.len() < CALLERS_MAX {
            self.callers.push(listing);
        }
        self.callers.contains(&listing)
    }

    /// Returns whether this node knows of no cluster that it has belonged to.
    pub fn may_found(&self) -> bool {
        !self.directory.has_lost_log
            && self.callers.is_empty()
            && !self.has_fenced_caller
            && !self.has_seat
    }

    /// Returns the reason, if any, why this node must not found a cluster.
    pub fn hold(&self) -> Option<&'static str> {
        Some(match self.archive {
            _ if self.has_seat => {
                "this node belonged to a cluster that a running one has replaced; start it with \
                 --join, or after a promotion run 'raftkv cluster rejoin-site'; for a new \
                 deployment, choose another --node-id"
            }
            _ if self.has_fenced_caller => {
                "a cluster that has been replaced lists this node; start the node with the flags \
                 of the new cluster"
            }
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
                 empty, the one with the lowest id restores it"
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

impl Flags {
    /// Returns whether founding needs all founders. A majority may miss the only node with data.
    pub fn needs_all_founders(&self) -> bool {
        self.auto_join || self.join
    }
}
