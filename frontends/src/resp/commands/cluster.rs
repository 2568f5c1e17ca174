//! CLUSTER subcommands: present each Raft group as one shard of a Redis Cluster.
//!
//! The leader is the master of its slots, and the followers are its replicas. During an election
//! the previous leader is shown, because clients treat an error or a missing master as fatal, but
//! retry an unreachable one.

use std::fmt::Write;
use std::ops::RangeInclusive;

use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::keyspace::slots::Shard;
use raftkv_storage::keyspace::{Reply, slots};
use raftkv_storage::outcome::{Error, Unavailable};
use raftkv_storage::random::SplitMix64;
use raftkv_storage::types::NodeId;

use super::failover;
use super::help::help;
use super::slot_stats::Selection;
use crate::cluster::{Cluster, Member};
use crate::login::Login;
use crate::resp::codec::scanner;
use crate::resp::errors;
use crate::resp::shared::Shared;
use crate::resp::shared::registry::Client;
use crate::shards::Refusal;
use crate::status::Status;

/// The number of hash slots.
const SLOTS: u16 = 16_384;
/// The offset of Redis' cluster bus port. raftkv has no bus, but the reply format needs the port.
const BUS_OFFSET: u32 = 10_000;

/// Returns the cluster with the addresses at which `client` can reach its members.
pub(super) fn seen_by(shared: &Shared, client: &Client) -> Cluster {
    with_addresses_for(client, offered(shared, &shared.backend.cluster()))
}

/// Returns this node's cluster without the standby members of other sites.
pub(super) fn offered(shared: &Shared, cluster: &Cluster) -> Cluster {
    shared.backend.services.sites.borrow().offered(cluster)
}

fn with_addresses_for(client: &Client, mut cluster: Cluster) -> Cluster {
    // A member that has not reported its address is of no use to a client.
    cluster.members.retain(|member| member.resp_port != 0);
    if let Ok(local) = client.local.parse::<std::net::SocketAddr>() {
        let host = local.ip().to_canonical().to_string();
        cluster.members.iter_mut().for_each(|member| member.replace_wildcard(&host));
    }
    cluster
}

/// A Raft group and its slots. `cluster.node` is this node, also in another group.
struct GroupView {
    cluster: Cluster,
    slots: RangeInclusive<u16>,
}

/// Returns all groups in slot order, with an error for each that is not known yet.
fn groups(shared: &Shared, client: &Client, own: &Cluster) -> Vec<Result<GroupView, Reply>> {
    let Some(shards) = &shared.backend.services.shards else {
        return vec![Ok(GroupView { cluster: own.clone(), slots: own_slots(shared) })];
    };
    let site = shared.backend.services.sites.borrow().of(own.node);
    let other = |shard: Shard| {
        let group = shards.group(shard.index())?;
        let cluster = with_addresses_for(client, group.sites.offered_in(site, &group.cluster));
        Some(Cluster { node: own.node, ..cluster })
    };
    let view = |shard: Shard| {
        let cluster = if shard == shards.own { Some(own.clone()) } else { other(shard) };
        let cluster = cluster.filter(|cluster| !cluster.members.is_empty());
        let cluster = cluster.ok_or_else(|| errors::unknown_shard(shard.index()))?;
        Ok(GroupView { cluster, slots: shard.slots() })
    };
    shards.own.all().map(view).collect()
}

fn own_slots(shared: &Shared) -> RangeInclusive<u16> {
    shared.backend.services.shards.as_ref().map_or(0..=SLOTS - 1, |shards| shards.own.slots())
}

fn refusal(shared: &Shared) -> Option<Refusal> {
    shared.backend.services.shards.as_ref()?.refusal()
}

/// Runs a CLUSTER subcommand.
pub(super) async fn run(
    shared: &Shared,
    client: &Client,
    login: &Login,
    subcommand: &str,
    args: &[&[u8]],
) -> Reply {
    let cluster = seen_by(shared, client);
    match subcommand {
        // A loading node knows neither the leader nor the live members. Clients then ask another
        // node.
        "slots" | "nodes" | "shards" | "replicas" | "slaves" if cluster.loading => {
            errors::reply(&Error::Unavailable(Unavailable::Loading), &cluster, errors::NO_KEY_SLOT)
        }
        "slots" | "nodes" | "shards" | "replicas" | "slaves" => {
            topology(shared, client, &cluster, subcommand, args).await.unwrap_or_else(|error| error)
        }
        "info" => Reply::Verbatim(info(shared, client, &cluster).into()),
        "myid" => Reply::bulk(node_id(cluster.node)),
        "myshardid" => Reply::bulk(shard_id(&cluster)),
        "keyslot" => Reply::Integer(errors::slot(args[0]).into()),
        "countkeysinslot" => match slot(args[0]) {
            Ok(Some(slot)) => query_slot(shared, login, slot, slots::count(slot)).await,
            Ok(None) => Reply::error("ERR Invalid slot"),
            Err(error) => error,
        },
        "getkeysinslot" => match (slot(args[0]), scanner::integer(args[1])) {
            (Ok(Some(slot)), Some(count @ 0..)) => {
                let limit = usize::try_from(count).unwrap_or(usize::MAX);
                query_slot(shared, login, slot, slots::keys(slot, limit)).await
            }
            (Ok(_), Some(_)) => Reply::error("ERR Invalid slot or number of keys"),
            (Err(error), _) => error,
            (_, None) => errors::not_an_integer(),
        },
        "slot-stats" => match Selection::parse(args) {
            Ok(slots) => {
                slots.reply(query_slot(shared, login, 0, slots::counts()).await, &own_slots(shared))
            }
            Err(error) => error,
        },
        "failover" => failover::to_this_node(shared, &cluster, args).await,
        "links" => Reply::Array(Vec::new()),
        "help" => help(HELP),
        _ => Reply::unknown_subcommand("cluster", subcommand.as_bytes()),
    }
}

/// Runs a subcommand that describes the groups. It never gives a partial or disputed map.
async fn topology(
    shared: &Shared,
    client: &Client,
    own: &Cluster,
    subcommand: &str,
    args: &[&[u8]],
) -> Result<Reply, Reply> {
    if let Some(conflict @ Refusal::Conflict(_)) = refusal(shared) {
        return Err(errors::not_serving(&conflict));
    }
    let groups = groups(shared, client, own).into_iter().collect::<Result<Vec<_>, _>>()?;
    Ok(match subcommand {
        "slots" => Reply::Array(groups.iter().filter_map(slot_range).collect()),
        "nodes" => Reply::Verbatim(groups.iter().map(all_nodes).collect::<String>().into()),
        "shards" => {
            let status = shared.backend.admin.status(false).await.ok().map(|node| node.status);
            let of =
                |group: &GroupView| status.as_ref().filter(|_| group.slots == own_slots(shared));
            Reply::Array(groups.iter().filter_map(|group| shard(group, of(group))).collect())
        }
        _ => replicas(&groups, args[0]),
    })
}

fn slot(text: &[u8]) -> Result<Option<u16>, Reply> {
    let number = scanner::integer(text).ok_or_else(errors::not_an_integer)?;
    Ok(u16::try_from(number).ok().filter(|slot| *slot < SLOTS))
}

/// Runs a query on the keys of a slot. The keyspace has no slot index, so this scans all keys.
async fn query_slot(shared: &Shared, login: &Login, slot: u16, mut batch: Batch) -> Reply {
    if let Some(refusal) = refusal(shared) {
        return errors::not_serving(&refusal);
    }
    login.attach_caller(&mut batch);
    batch.allow_follower_read();
    match shared.backend.store.execute(batch).await {
        Ok(mut replies) => replies.pop().unwrap_or(Reply::Null),
        Err(error) => shared.error_reply(&error, &shared.backend.cluster(), slot),
    }
}

/// Returns the 40 hexadecimal digits that stand for a node: the same on every node, and for ever.
pub(crate) fn node_id(node: NodeId) -> String {
    digits("node", node.as_str().as_bytes())
}

/// Returns the digits that stand for a group's shard.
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

/// Returns the master: the leader, or else the last leader. Before the first election it is the
/// same fixed member on every node.
pub(super) fn master(cluster: &Cluster) -> Option<&Member> {
    let leader = cluster.leader.or(cluster.last_leader);
    leader.and_then(|leader| cluster.member(leader)).or(cluster.members.first())
}

/// Returns the members that are not the master.
fn others<'a>(cluster: &'a Cluster, master: &Member) -> impl Iterator<Item = &'a Member> {
    let master = master.id;
    cluster.members.iter().filter(move |member| member.id != master)
}

fn is_live(cluster: &Cluster, member: &Member) -> bool {
    member.live || member.id == cluster.node
}

fn slot_range(GroupView { cluster, slots }: &GroupView) -> Option<Reply> {
    let master = master(cluster)?;
    let node = |member: &Member| {
        Reply::Array(vec![
            Reply::bulk(&member.resp_host),
            Reply::Integer(member.resp_port.into()),
            Reply::bulk(node_id(member.id)),
            Reply::Map(Vec::new()),
        ])
    };
    let mut range = bounds(slots);
    range.push(node(master));
    range.extend(others(cluster, master).filter(|member| is_live(cluster, member)).map(node));
    Some(Reply::Array(range))
}

fn bounds(slots: &RangeInclusive<u16>) -> Vec<Reply> {
    [*slots.start(), *slots.end()].map(|slot| Reply::Integer(slot.into())).into()
}

fn all_nodes(group: &GroupView) -> String {
    let Some(master) = master(&group.cluster) else { return String::new() };
    let members = std::iter::once(master).chain(others(&group.cluster, master));
    members.map(|member| nodes_line(group, master, member) + "\n").collect()
}

/// Returns a node's line in CLUSTER NODES, without its end.
fn nodes_line(
    GroupView { cluster, slots }: &GroupView,
    master: &Member,
    member: &Member,
) -> String {
    let is_master = member.id == master.id;
    let myself = if member.id == cluster.node { "myself," } else { "" };
    let (role, of, slots) = if is_master {
        ("master", "-".to_owned(), format!(" {}-{}", slots.start(), slots.end()))
    } else {
        ("slave", node_id(master.id), String::new())
    };
    // Some clients check the flag, others the link state. The master's line is unchanged: it keeps
    // the slots until there is a new one.
    let (fail, link) = match is_live(cluster, member) {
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

fn shard(GroupView { cluster, slots }: &GroupView, status: Option<&Status>) -> Option<Reply> {
    let master = master(cluster)?;
    let nodes = std::iter::once(master).chain(others(cluster, master));
    let nodes = nodes.map(|member| shard_node(cluster, status, master, member)).collect();
    Some(Reply::Map(vec![
        (Reply::bulk("slots"), Reply::Array(bounds(slots))),
        (Reply::bulk("nodes"), Reply::Array(nodes)),
    ]))
}

fn shard_node(
    cluster: &Cluster,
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
    let is_lost = member.id == master.id && cluster.leader.is_none();
    let health = if is_live(cluster, member) && !is_lost { "online" } else { "fail" };
    let role = if member.id == master.id { "master" } else { "replica" };
    Reply::Map(vec![
        (Reply::bulk("id"), Reply::bulk(node_id(member.id))),
        (Reply::bulk("port"), Reply::Integer(member.resp_port.into())),
        (Reply::bulk("ip"), Reply::bulk(&member.resp_host)),
        (Reply::bulk("endpoint"), Reply::bulk(&member.resp_host)),
        (Reply::bulk("role"), Reply::bulk(role)),
        (
            Reply::bulk("replication-offset"),
            Reply::Integer(i64::try_from(offset).unwrap_or(i64::MAX)),
        ),
        (Reply::bulk("health"), Reply::bulk(health)),
    ])
}

fn replicas(groups: &[GroupView], wanted: &[u8]) -> Reply {
    let is_wanted = |member: &&Member| node_id(member.id).as_bytes().eq_ignore_ascii_case(wanted);
    let found = groups.iter().find_map(|it| Some((it, it.cluster.members.iter().find(is_wanted)?)));
    let Some((group @ GroupView { cluster, .. }, found)) = found else {
        return Reply::error_quoting("ERR Unknown node ", wanted, "");
    };
    let Some(master) = master(cluster).filter(|master| master.id == found.id) else {
        return Reply::error("ERR The specified node is not a master");
    };
    let line = |member| Reply::bulk(nodes_line(group, master, member));
    Reply::Array(others(cluster, master).map(line).collect())
}

/// The state concerns only this node's group, which serves its slots while others are down.
fn info(shared: &Shared, client: &Client, cluster: &Cluster) -> String {
    let is_serving = cluster.leader.is_some() && !cluster.loading && refusal(shared).is_none();
    let (state, term) = (if is_serving { "ok" } else { "fail" }, cluster.term);
    let (mut assigned, mut slots_ok, mut members, mut size, mut epoch) = (0, 0, 0, 0, term);
    for GroupView { cluster, slots } in groups(shared, client, cluster).into_iter().flatten() {
        assigned += slots.len();
        slots_ok += if cluster.leader.is_some() { slots.len() } else { 0 };
        members += cluster.members.len();
        size += 1;
        epoch = epoch.max(cluster.term);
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
