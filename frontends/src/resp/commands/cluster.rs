//! CLUSTER subcommands: present each Raft group as one shard of a Redis Cluster.
//!
//! The leader is the master of its slots, and the followers are its replicas. [`Topology`] decides
//! which nodes are named.

use std::fmt::Write;
use std::ops::RangeInclusive;

use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::keyspace::{Reply, slots};
use raftkv_storage::outcome::{Error, Unavailable};
use raftkv_storage::random::SplitMix64;
use raftkv_storage::types::NodeId;

use super::failover;
use super::help::help;
use super::outcome::integer;
use super::slot_stats::Selection;
use crate::backend::topology::{GroupView, Obstacle, Topology};
use crate::cluster::availability::Hold;
use crate::cluster::shards::Refusal;
use crate::cluster::status::Status;
use crate::cluster::{Cluster, Member};
use crate::login::Login;
use crate::resp::codec::scanner;
use crate::resp::errors::{self, Failure};
use crate::resp::shared::ServerState;
use crate::resp::shared::registry::Client;

/// The number of hash slots.
const SLOTS: u16 = 16_384;
/// The offset of Redis' cluster bus port. raftkv has no bus, but the reply format needs the port.
const BUS_OFFSET: u32 = 10_000;

/// Returns the cluster with the addresses at which `client` can reach its members.
pub(super) fn seen_by(shared: &ServerState, client: &Client) -> Cluster {
    let (local, host) = (shared.backend.cluster(), client.local_host());
    Topology::new(&shared.backend.services, &local).seen_from(host.as_deref()).own().cluster
}

/// Returns all groups in slot order, with an error for each that is not known yet.
fn groups(shared: &ServerState, topology: &Topology<'_>) -> Vec<Result<GroupView, Reply>> {
    if let Some(groups) = topology.successors() {
        return groups.into_iter().map(Ok).collect();
    }
    let Some(shards) = &shared.backend.services.shards else { return vec![Ok(topology.own())] };
    let view = |shard| match shard == shards.own {
        true => Ok(topology.own()),
        false => topology.other(shard).ok_or_else(|| errors::unknown_shard(shard.index())),
    };
    shards.own.all().map(view).collect()
}

pub(super) async fn run(
    shared: &ServerState,
    client: &Client,
    login: &Login,
    subcommand: &str,
    args: &[&[u8]],
) -> Result<Reply, Failure> {
    let (cluster, host) = (shared.backend.cluster(), client.local_host());
    let topology = Topology::new(&shared.backend.services, &cluster).seen_from(host.as_deref());
    Ok(match subcommand {
        // A loading node knows neither the leader nor the live members. Clients then ask another
        // node.
        "slots" | "nodes" | "shards" | "replicas" | "slaves" if cluster.loading => {
            return Err(Failure::Local(Error::Unavailable(Unavailable::Loading)));
        }
        "slots" | "nodes" | "shards" | "replicas" | "slaves" => {
            describe(shared, &topology, subcommand, args).await?
        }
        "info" => Reply::Verbatim(info(shared, &topology).into()),
        "myid" if let Some([new, ..]) = topology.successors().as_deref() => {
            Reply::bulk(node_id(new.cluster.node))
        }
        "myid" => Reply::bulk(node_id(cluster.node)),
        "myshardid" => Reply::bulk(shard_id(&cluster)),
        "keyslot" => Reply::Integer(errors::slot(args[0]).into()),
        "countkeysinslot" => match slot(args[0])? {
            Some(slot) => query_slot(shared, login, slot, slots::count(slot)).await?,
            None => Reply::error("ERR Invalid slot"),
        },
        "getkeysinslot" => match (slot(args[0])?, scanner::integer(args[1])) {
            (Some(slot), Some(count @ 0..)) => {
                let limit = usize::try_from(count).unwrap_or(usize::MAX);
                query_slot(shared, login, slot, slots::keys(slot, limit)).await?
            }
            (_, Some(_)) => Reply::error("ERR Invalid slot or number of keys"),
            (_, None) => errors::not_an_integer(),
        },
        "slot-stats" => {
            let slots = Selection::parse(args)?;
            slots.reply(query_slot(shared, login, 0, slots::counts()).await?, &topology.own().slots)
        }
        "failover" => failover::to_this_node(shared, &cluster, args).await?,
        "links" => Reply::Array(Vec::new()),
        "help" => help(HELP),
        _ => Reply::unknown_subcommand("cluster", subcommand.as_bytes()),
    })
}

/// Runs a subcommand that describes the groups. It never gives a partial or disputed map.
async fn describe(
    shared: &ServerState,
    topology: &Topology<'_>,
    subcommand: &str,
    args: &[&[u8]],
) -> Result<Reply, Reply> {
    if let Some(obstacle) = topology.obstacle().filter(|_| topology.successors().is_none()) {
        return Err(ask_another_node(&obstacle, subcommand));
    }
    let groups = groups(shared, topology).into_iter().collect::<Result<Vec<_>, _>>()?;
    if groups.iter().any(|group| group.master().is_none()) {
        return Err(ask_another_node(&Obstacle::CutOff, subcommand));
    }
    Ok(match subcommand {
        "slots" => Reply::Array(groups.iter().filter_map(slot_range).collect()),
        "nodes" => {
            let lines = groups.iter().map(all_nodes).chain(moved_node_line(topology));
            Reply::Verbatim(lines.collect::<String>().into())
        }
        "shards" => {
            let status = shared.backend.admin.status(false).await.ok().map(|node| node.status);
            let own_slots = topology.own().slots;
            let of = |group: &GroupView| status.as_ref().filter(|_| group.slots == own_slots);
            Reply::Array(groups.iter().filter_map(|group| shard(group, of(group))).collect())
        }
        _ => replicas(&groups, args[0]),
    })
}

/// Returns the error that replaces the slot map. Clients believe the first map that they get, but
/// go on to their next node after an error.
///
/// Clients probe a server with SLOTS or SHARDS, and some take an error with the word "cluster" for
/// a standalone server. Libraries retry after MASTERDOWN as they do after CLUSTERDOWN.
fn ask_another_node(obstacle: &Obstacle, subcommand: &str) -> Reply {
    let is_probe = matches!(subcommand, "slots" | "shards");
    let down = if is_probe { "MASTERDOWN" } else { "CLUSTERDOWN" };
    let (code, reason) = match obstacle {
        Obstacle::Shard(refusal) if !is_probe => return errors::not_serving(refusal),
        Obstacle::Shard(Refusal::Waiting(_)) => ("LOADING", "does not serve its shard yet"),
        Obstacle::Shard(Refusal::Conflict(_)) => (down, "does not serve its shard"),
        Obstacle::Held(Hold::Fenced) => (down, "is fenced: its group has been replaced"),
        Obstacle::Held(Hold::Suspended) => {
            (down, "is checking that no other group serves its data")
        }
        Obstacle::CutOff => (down, "has no leader, and may be cut off"),
    };
    Reply::error(format!("{code} This node {reason}; ask another node, or see /readyz"))
}

fn slot(text: &[u8]) -> Result<Option<u16>, Reply> {
    let number = scanner::integer(text).ok_or_else(errors::not_an_integer)?;
    Ok(u16::try_from(number).ok().filter(|slot| *slot < SLOTS))
}

/// Runs a query on the keys of a slot. The keyspace has no slot index, so this scans all keys.
async fn query_slot(
    shared: &ServerState,
    login: &Login,
    slot: u16,
    mut batch: Batch,
) -> Result<Reply, Failure> {
    if let Some(refusal) = shared.backend.services.shards.as_ref().and_then(|it| it.refusal()) {
        return Err(Failure::Shard(refusal));
    }
    login.attach_caller(&mut batch);
    batch.allow_follower_read();
    let outcome = shared.backend.store.execute(batch).await;
    Ok(outcome.map_err(|error| Failure::Store(error, slot))?.pop().unwrap_or(Reply::Null))
}

/// Returns the 40 hexadecimal digits that stand for a node: the same on every node, and for ever.
pub(crate) fn node_id(node: NodeId) -> String {
    digits("node", node.as_str().as_bytes())
}

/// Returns a group's shard ID, in the 40 hexadecimal digits that Redis Cluster uses.
pub(super) fn shard_id(cluster: &Cluster) -> String {
    let identity = cluster.cluster.map_or(0, |identity| identity.0);
    digits("shard", &identity.to_be_bytes())
}

/// Hashes a name to 40 hexadecimal digits, with three differently prefixed FNV-1a hashes.
fn digits(domain: &str, name: &[u8]) -> String {
    let mut text = String::with_capacity(48);
    for part in 0..3_u8 {
        let mut hash = 0xcbf2_9ce4_8422_2325_u64;
        for byte in domain.bytes().chain([part]).chain(name.iter().copied()) {
            hash = (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3);
        }
        let _ = write!(text, "{:016x}", SplitMix64::mix(hash));
    }
    text.truncate(40);
    text
}

fn slot_range(group: &GroupView) -> Option<Reply> {
    let master = group.master()?;
    let node = |member: &Member| {
        Reply::Array(vec![
            Reply::bulk(&member.resp_host),
            Reply::Integer(member.resp_port.into()),
            Reply::bulk(node_id(member.id)),
            Reply::Map(Vec::new()),
        ])
    };
    let mut range = bounds(&group.slots);
    range.push(node(master));
    range.extend(group.replicas_of(master.id).filter(|member| group.serves(member)).map(node));
    Some(Reply::Array(range))
}

fn bounds(slots: &RangeInclusive<u16>) -> Vec<Reply> {
    [*slots.start(), *slots.end()].map(|slot| Reply::Integer(slot.into())).into()
}

fn all_nodes(group: &GroupView) -> String {
    let Some(master) = group.master() else { return String::new() };
    let members = std::iter::once(master).chain(group.replicas_of(master.id));
    members.map(|member| nodes_line(group, master, member) + "\n").collect()
}

/// Lists a node whose slots have moved as a master without slots. Some clients need `myself`.
fn moved_node_line(topology: &Topology<'_>) -> Option<String> {
    let (id, own) = (node_id(topology.successors()?.first()?.cluster.node), topology.own().cluster);
    let Member { resp_host, resp_port, .. } = own.member(own.node)?;
    let bus = u32::from(*resp_port) + BUS_OFFSET;
    Some(format!("{id} {resp_host}:{resp_port}@{bus} myself,master - 0 0 0 connected\n"))
}

/// Returns a node's line in CLUSTER NODES, without its end.
fn nodes_line(group: &GroupView, master: &Member, member: &Member) -> String {
    let GroupView { cluster, slots, .. } = group;
    let is_master = member.id == master.id;
    let myself = if member.id == cluster.node { "myself," } else { "" };
    let (role, of, slots) = if is_master {
        ("master", "-".to_owned(), format!(" {}-{}", slots.start(), slots.end()))
    } else {
        ("slave", node_id(master.id), String::new())
    };
    // Some clients check the flag, others the link state. The master's line is unchanged: it keeps
    // the slots until there is a new one.
    let (fail, link) = match group.serves(member) {
        true => ("", "connected"),
        false if is_master => ("", "disconnected"),
        false => (",fail", "disconnected"),
    };
    let (host, port) = (&member.resp_host, u32::from(member.resp_port));
    format!(
        "{} {host}:{port}@{} {myself}{role}{fail} {of} 0 0 {} {link}{slots}",
        node_id(member.id),
        port + BUS_OFFSET,
        cluster.term,
    )
}

fn shard(group: &GroupView, status: Option<&Status>) -> Option<Reply> {
    let master = group.master()?;
    let nodes = std::iter::once(master).chain(group.replicas_of(master.id));
    let nodes = nodes.map(|member| shard_node(group, status, master, member)).collect();
    Some(Reply::Map(vec![
        (Reply::bulk("slots"), Reply::Array(bounds(&group.slots))),
        (Reply::bulk("nodes"), Reply::Array(nodes)),
    ]))
}

fn shard_node(
    group: &GroupView,
    status: Option<&Status>,
    master: &Member,
    member: &Member,
) -> Reply {
    // Only the leader knows the other members' offsets. A follower reports its own for them.
    let known = |status: &Status| {
        let peer = status.peers.iter().find(|peer| peer.id == member.id);
        peer.and_then(|peer| peer.match_index).unwrap_or(status.applied_index)
    };
    let offset = status.map_or(0, known);
    // Report a lost leader as failed. Some clients use this to decide whether to refresh the
    // topology.
    let is_lost = member.id == master.id && group.leader().is_none();
    let health = if group.serves(member) && !is_lost { "online" } else { "fail" };
    let role = if member.id == master.id { "master" } else { "replica" };
    Reply::Map(vec![
        (Reply::bulk("id"), Reply::bulk(node_id(member.id))),
        (Reply::bulk("port"), Reply::Integer(member.resp_port.into())),
        (Reply::bulk("ip"), Reply::bulk(&member.resp_host)),
        (Reply::bulk("endpoint"), Reply::bulk(&member.resp_host)),
        (Reply::bulk("role"), Reply::bulk(role)),
        (Reply::bulk("replication-offset"), integer(offset)),
        (Reply::bulk("health"), Reply::bulk(health)),
    ])
}

fn replicas(groups: &[GroupView], wanted: &[u8]) -> Reply {
    let is_wanted = |member: &&Member| node_id(member.id).as_bytes().eq_ignore_ascii_case(wanted);
    let found = groups.iter().find_map(|it| Some((it, it.members().find(is_wanted)?)));
    let Some((group, found)) = found else {
        return Reply::error_quoting("ERR Unknown node ", wanted, "");
    };
    let Some(master) = group.master().filter(|master| master.id == found.id) else {
        return Reply::error("ERR The specified node is not a master");
    };
    let line = |member| Reply::bulk(nodes_line(group, master, member));
    Reply::Array(group.replicas_of(master.id).map(line).collect())
}

/// Builds CLUSTER INFO. `cluster_state` covers only this group, which serves while others are down.
fn info(shared: &ServerState, topology: &Topology<'_>) -> String {
    let own = topology.own().cluster;
    let is_serving = own.leader.is_some() && !own.loading;
    let (state, term) = (if is_serving { "ok" } else { "fail" }, own.term);
    let (mut assigned, mut slots_ok, mut members, mut size, mut epoch) = (0, 0, 0, 0, term);
    for group in groups(shared, topology).into_iter().flatten() {
        assigned += group.slots.len();
        slots_ok += if group.cluster.leader.is_some() { group.slots.len() } else { 0 };
        members += group.members().count();
        size += 1;
        epoch = epoch.max(group.cluster.term);
    }
    format!(
        "cluster_state:{state}\r\n\
         cluster_slots_assigned:{assigned}\r\n\
         cluster_slots_ok:{slots_ok}\r\n\
         cluster_slots_pfail:{}\r\n\
         cluster_slots_fail:0\r\n\
         cluster_known_nodes:{members}\r\n\
         cluster_size:{size}\r\n\
         cluster_current_epoch:{epoch}\r\n\
         cluster_my_epoch:{term}\r\n\
         cluster_stats_messages_sent:0\r\n\
         cluster_stats_messages_received:0\r\n\
         total_cluster_links_buffer_limit_exceeded:0\r\n",
        assigned - slots_ok,
    )
}

const HELP: &[&str] = &[
    "CLUSTER <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "COUNTKEYSINSLOT <slot>",
    "    Return the number of keys in <slot>. Scans the whole keyspace.",
    "FAILOVER [FORCE|TAKEOVER]",
    "    Transfer leadership to this node.",
    "GETKEYSINSLOT <slot> <count>",
    "    Return up to <count> keys in <slot>. Scans the whole keyspace.",
    "INFO",
    "    Return information about the cluster.",
    "KEYSLOT <key>",
    "    Return the hash slot for <key>.",
    "LINKS",
    "    Return an empty list: there is no cluster bus.",
    "MYID",
    "    Return the node id.",
    "MYSHARDID",
    "    Return the shard id.",
    "NODES",
    "    Return cluster configuration seen by node. Output format:",
    "    <id> <ip:port> <flags> <master> <pings> <pongs> <epoch> <link> <slot> ...",
    "REPLICAS <node-id>",
    "    Return <node-id> replicas.",
    "SHARDS",
    "    Return information about slot range mappings and the nodes associated with them.",
    "SLOT-STATS (SLOTSRANGE <first> <last> | ORDERBY key-count [LIMIT <n>] [ASC|DESC])",
    "    Return the key counts of slots. Scans the whole keyspace.",
    "SLOTS",
    "    Return information about slots range mappings. Each range is made of:",
    "    start, end, master and replicas IP addresses, ports and ids",
    "HELP",
    "    Prints this help.",
];
