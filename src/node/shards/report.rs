//! A node's description of its group: its wire form, and the `SHARDS` file.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use prost::Message;
use raftkv_frontends::shards::Group;
use raftkv_frontends::sites::Sites;
use raftkv_frontends::{Cluster, Member, Role};
use raftkv_replica::timeline::owners::{Owner, Owners};
use raftkv_replica::timeline::shards::GroupInfo;
use raftkv_storage::Error;
use raftkv_storage::data_dir::Marker;
use raftkv_storage::keyspace::slots::{Shard, ShardRecord};
use raftkv_storage::members::{Addresses, MEMBERS_MAX, Site};
use raftkv_storage::types::{ClusterId, NodeId};

use crate::peers::advertise::{from_member, to_member};
use crate::peers::reports::checked_addresses;
pub(super) use raftkv_proto::shards::v1 as proto;

#[derive(Clone, Debug)]
pub(super) struct Report {
    pub(super) shard: Shard,
    pub(super) record: Option<ShardRecord>,
    pub(super) cluster: Cluster,
    pub(super) grpc: BTreeMap<NodeId, String>,
    pub(super) sites: Sites,
    pub(super) unfit: BTreeSet<NodeId>,
}

impl Report {
    pub(super) fn of(group: &Group) -> Self {
        let Group { record, cluster, grpc, sites, unfit } = group.clone();
        Self { shard: record.shard, record: Some(record), cluster, grpc, sites, unfit }
    }

    /// Returns `None` unless the group has claimed its shard.
    pub(super) fn into_group(self) -> Option<Group> {
        let Self { shard, record, cluster, grpc, sites, unfit } = self;
        let record = record?;
        let is_owner = record.shard == shard && record.owner? == cluster.cluster?;
        is_owner.then_some(Group { record, cluster, grpc, sites, unfit })
    }

    pub(super) fn group_info(&self) -> GroupInfo {
        let members = self.cluster.members.iter().map(|member| member.id).collect();
        GroupInfo { shard: self.shard, cluster: self.cluster.cluster, record: self.record, members }
    }

    pub(super) fn encode(&self) -> proto::Report {
        let Self { shard, record, cluster, grpc, sites, unfit } = self;
        let name = |id: Option<NodeId>| id.map(|id| id.to_string()).unwrap_or_default();
        let member = |member: &Member| {
            let at = from_member(member, grpc.get(&member.id).cloned().unwrap_or_default());
            let (id, live) = (member.id.to_string(), member.live);
            let (site, standby) = (name(sites.of(member.id)), sites.standby.contains(&member.id));
            let (Addresses { grpc, http, resp }, unfit) = (at, unfit.contains(&member.id));
            proto::Member { id, grpc, http, resp, live, site, standby, unfit }
        };
        let mut record = *record;
        let founded_ms = record.as_mut().map_or(0, |it| std::mem::take(&mut it.founded_ms));
        proto::Report {
            node: cluster.node.to_string(),
            shard: shard.index().into(),
            shards: shard.count().into(),
            record: record.iter().flat_map(ShardRecord::encode).collect(),
            cluster: cluster.cluster.iter().flat_map(|id| id.0.to_le_bytes()).collect(),
            term: cluster.term,
            leader: name(cluster.leader),
            last_leader: name(cluster.last_leader),
            members: cluster.members.iter().map(member).collect(),
            founded_ms,
        }
    }

    pub(super) fn decode(wire: &proto::Report) -> Option<Self> {
        let (mut members, mut grpc) = (BTreeMap::new(), BTreeMap::new());
        let (mut sites, mut unfit) = (Sites::default(), BTreeSet::new());
        for member in wire.members.iter().take(MEMBERS_MAX) {
            let id = member.id.parse().ok()?;
            let addresses = checked_addresses(&member.grpc, &member.http, &member.resp);
            members.insert(id, Member { live: member.live, ..to_member(id, &addresses) });
            grpc.extend((!addresses.grpc.is_empty()).then_some((id, addresses.grpc)));
            sites.labels.extend(member.site.parse().ok().map(|site: Site| (id, site)));
            sites.standby.extend(member.standby.then_some(id));
            unfit.extend(member.unfit.then_some(id));
        }
        let cluster = Cluster {
            node: wire.node.parse().ok()?,
            role: if wire.leader == wire.node { Role::Leader } else { Role::Follower },
            term: wire.term,
            leader: wire.leader.parse().ok(),
            last_leader: wire.last_leader.parse().ok(),
            loading: false,
            cluster: wire.cluster[..].try_into().ok().map(u128::from_le_bytes).map(ClusterId),
            members: members.into_values().collect(),
        };
        let shard = Shard::new(wire.shard.try_into().ok()?, wire.shards.try_into().ok()?)?;
        let mut record = ShardRecord::decode(&wire.record);
        record.iter_mut().for_each(|it| it.founded_ms = wire.founded_ms);
        Some(Self { shard, record, cluster, grpc, sites, unfit })
    }
}

pub(super) fn own_report(map: &proto::Map) -> Option<Report> {
    Report::decode(map.own.as_ref()?)
}

pub(super) fn groups(map: &proto::Map) -> impl Iterator<Item = Group> {
    map.owners.iter().filter_map(|owner| Report::decode(owner)?.into_group())
}

pub(super) fn as_owner(group: &Group) -> Owner {
    Owner { record: group.record, term: group.cluster.term, grpc: group.grpc.clone() }
}

pub(super) fn history(map: &proto::Map) -> Vec<Owner> {
    let node =
        |it: &proto::Member| Some((it.id.parse().ok()?, checked_addresses(&it.grpc, "", "").grpc));
    let owner = |wire: &proto::Report| {
        let grpc = wire.members.iter().take(MEMBERS_MAX).filter_map(node).collect();
        Some(Owner { record: ShardRecord::decode(&wire.record)?, term: wire.term, grpc })
    };
    map.history.iter().filter_map(owner).collect()
}

/// Returns the history and the present owners. The history may lack an owner that has only called
/// the sender, and a `SHARDS` file of version 0.1.1 has no history.
pub(super) fn all_owners(map: &proto::Map) -> Vec<Owner> {
    history(map).into_iter().chain(groups(map).map(|it| as_owner(&it))).collect()
}

pub(super) fn encode_history(
    owners: &Owners,
    shards: impl Iterator<Item = u16>,
) -> Vec<proto::Report> {
    let member = |(id, grpc): (&NodeId, &String)| proto::Member {
        id: id.to_string(),
        grpc: grpc.clone(),
        ..Default::default()
    };
    let report = |owner: &Owner| proto::Report {
        record: owner.record.encode().into(),
        term: owner.term,
        members: owner.grpc.iter().map(member).collect(),
        ..Default::default()
    };
    shards.flat_map(|index| owners.of(index)).map(report).collect()
}

pub(super) fn disputing(map: &proto::Map) -> impl Iterator<Item = ShardRecord> {
    map.disputing.iter().filter_map(|it| ShardRecord::decode(it))
}

pub(super) fn encode_disputing(owners: &Owners) -> Vec<bytes::Bytes> {
    owners.disputing.values().map(|it| it.encode().into()).collect()
}

pub(super) fn checksum(map: &proto::Map) -> u32 {
    crc32fast::hash(&map.encode_to_vec())
}

/// Reads the `SHARDS` file. A missing or damaged one is rebuilt from the log and from polls.
pub(super) fn load(dir: &Path) -> Result<proto::Map, Error> {
    let parse = |text: String| {
        let (checksum, hex) = text.trim_end().split_once(' ')?;
        let byte = |at| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok();
        let bytes: Vec<u8> = (0..hex.len()).step_by(2).map(byte).collect::<Option<_>>()?;
        let is_intact = checksum.parse() == Ok(crc32fast::hash(&bytes));
        proto::Map::decode(&bytes[..]).ok().filter(|_| is_intact)
    };
    Ok(Marker::Shards.read(dir)?.and_then(parse).unwrap_or_default())
}

pub(super) fn store(map: &proto::Map, dir: &Path) -> Result<(), Error> {
    let hex = Vec::from_iter(map.encode_to_vec().iter().map(|byte| format!("{byte:02x}")));
    Marker::Shards.write(dir, Some(&format!("{} {}\n", checksum(map), hex.concat())))
}
