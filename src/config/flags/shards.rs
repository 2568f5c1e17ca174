//! The flags of `raftkv serve` for a sharded deployment.

use std::collections::BTreeMap;

use clap::builder::FalseyValueParser;
use raftkv_storage::keyspace::slots::Shard;
use raftkv_storage::types::{ClusterId, NodeId};

use crate::addresses::{check_distinct, parse_host_port, parse_peers};
use crate::error::{ConfigError, invalid};
use crate::sources::environment::unless_empty;

const PEERS: &str = "--shard-peers";

#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct ShardArgs {
    /// Number of shards in the deployment (1 to 256), the same on all nodes. To change it,
    /// see 'raftkv cluster reshard' [default: 1]
    #[arg(long, env = unless_empty("RAFTKV_SHARDS"), value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=i64::from(Shard::COUNT_MAX)))]
    shards: Option<u16>,
    /// With --shards: this node's shard, counted from 0
    #[arg(long, env = unless_empty("RAFTKV_SHARD"), value_name = "N")]
    shard: Option<u16>,
    /// With --shards: comma-separated gRPC addresses of every shard's nodes. Those of this node's
    /// shard are the default of --grpc-peers
    #[arg(long, env = unless_empty("RAFTKV_SHARD_PEERS"), value_name = "SHARD:ID=HOST:PORT,…")]
    #[arg(value_delimiter = ',')]
    shard_peers: Vec<String>,
    /// With --shards: let this group take the place of the shard's lost group, even if it is empty.
    /// Remove the flag afterwards, or use --replace-shard-group
    #[arg(long, env = "RAFTKV_REPLACE_SHARD", value_parser = FalseyValueParser::new())]
    replace_shard: bool,
    /// With --shards: as --replace-shard, but replace only the lost group with this cluster ID. The
    /// flag acts once, and can then stay
    #[arg(long, env = unless_empty("RAFTKV_REPLACE_SHARD_GROUP"), value_name = "ID")]
    #[arg(value_parser = cluster_id)]
    replace_shard_group: Option<ClusterId>,
}

fn cluster_id(text: &str) -> Result<ClusterId, &'static str> {
    raftkv_archive::parse_cluster(&text.to_ascii_lowercase())
        .ok_or("expected 32 hexadecimal digits, as the alarm shard_conflict prints them")
}

/// A node's place in a sharded deployment.
#[derive(Clone, Debug)]
pub struct ShardConfig {
    pub shard: Shard,
    /// The gRPC addresses of each shard's nodes. Only the map for this node's shard may be empty.
    pub peers: Vec<BTreeMap<NodeId, String>>,
    pub replaces: bool,
    pub replaced_group: Option<ClusterId>,
}

impl ShardConfig {
    /// Returns the nodes of this node's shard, in the format of `--grpc-peers`.
    pub(crate) fn own_peers(&self) -> String {
        let own = self.peers[usize::from(self.shard.index())].iter();
        Vec::from_iter(own.map(|(id, address)| format!("{id}={address}"))).join(",")
    }

    /// Fails if `--shard-peers` lists `id`, a member of this node's group, in another shard.
    pub(crate) fn check_member(&self, id: NodeId) -> Result<(), ConfigError> {
        let own = usize::from(self.shard.index());
        match self.peers.iter().position(|peers| peers.contains_key(&id)) {
            Some(listed) if listed != own => Err(invalid(
                PEERS,
                format!("lists node {id} in shard {listed}, but the other flags put it in {own}"),
            )),
            _ => Ok(()),
        }
    }
}

impl ShardArgs {
    pub(crate) fn check(&self) -> Result<Option<ShardConfig>, ConfigError> {
        let Some(count @ 2..) = self.shards else {
            let dependents = [
                ("--shard", self.shard.is_some()),
                (PEERS, !self.shard_peers.is_empty()),
                ("--replace-shard", self.replace_shard),
                ("--replace-shard-group", self.replace_shard_group.is_some()),
            ];
            let given = dependents.into_iter().find(|(_, is_given)| *is_given);
            return given.map_or(Ok(None), |it| Err(invalid(it.0, "needs --shards 2 or more")));
        };
        let range = format!("from 0 to {}", count - 1);
        let shard = self.shard.and_then(|index| Shard::new(index, count));
        let shard =
            shard.ok_or_else(|| invalid("--shard", format!("expected a number {range}")))?;
        let (mut peers, mut all) = (vec![BTreeMap::new(); count.into()], BTreeMap::new());
        for item in self.shard_peers.iter().map(|it| it.trim()).filter(|it| !it.is_empty()) {
            let (index, node) = item.split_once(':').unwrap_or_default();
            let Some(group) = index.parse().ok().and_then(|at: usize| peers.get_mut(at)) else {
                let reason = format!("{item:?} is not SHARD:ID=HOST:PORT with a shard {range}");
                return Err(invalid(PEERS, reason));
            };
            let checked = |text: &str| parse_host_port(text).map(|_| text.to_owned());
            for (id, address) in parse_peers(PEERS, node, checked)? {
                if all.insert(id, address.clone()).is_some() {
                    let reason = format!("names {id} twice; ids must differ across all shards");
                    return Err(invalid(PEERS, reason));
                }
                group.insert(id, address);
            }
        }
        check_distinct(PEERS, all.iter())?;
        match shard.all().zip(&peers).find(|(other, nodes)| *other != shard && nodes.is_empty()) {
            Some((other, _)) => Err(invalid(PEERS, format!("names no node of {other}"))),
            None => Ok(Some(ShardConfig {
                shard,
                peers,
                replaces: self.replace_shard,
                replaced_group: self.replace_shard_group,
            })),
        }
    }
}
