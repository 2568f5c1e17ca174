//! Completes the `--grpc-peers` of a restored or recovered node with the old cluster's voters.

use std::collections::BTreeMap;

use raftkv_config::Config;
use raftkv_replica::persist::old_members::{OldMembers, PeerFlags};
use raftkv_replica::timeline::Electorate;
use raftkv_storage::members::Addresses;
use raftkv_storage::types::NodeId;
use tracing::info;

use crate::peers::advertise;

/// What the old cluster's members add to the flags. It is empty once the new cluster has served.
#[derive(Debug, Default)]
pub(crate) struct OldPeers {
    pub(super) electorate: Electorate,
    /// The gRPC addresses to try for peers that do not answer at those in the flags.
    pub(super) fallbacks: BTreeMap<NodeId, String>,
}

impl OldPeers {
    /// Adds the voters that the flags lack to `config`, if the node is to wait for them.
    pub(crate) fn load(config: &mut Config) -> Self {
        // Opening the data directory reports why it cannot be read.
        let Ok(Some(old)) = OldMembers::load(&(&config.data_dir).into()) else {
            return Self::default();
        };
        let (node, membership) = (config.node, &config.membership);
        let own_entry = membership.own_grpc.as_ref().map(|_| node);
        let electorate = old.electorate(&PeerFlags {
            node,
            address: advertise::own(config).grpc,
            listed: config.peers.keys().copied().chain(own_entry).collect(),
            joins: !membership.join.is_empty(),
            is_shard: config.shards.is_some(),
        });
        let mut fallbacks = BTreeMap::new();
        if electorate.overrides_flags() {
            let voters = Vec::from_iter(old.voters().keys().map(NodeId::as_str)).join(",");
            info!(voters, "waiting for a majority of the old cluster's voters");
            for (id, address) in old.voters().iter().filter(|(id, _)| **id != node) {
                fallbacks.extend(old.address(*id).map(|address| (*id, address.clone())));
                if !config.peers.contains_key(id) {
                    config.peers.insert(*id, address.clone());
                    config.members.push(advertise::to_member(*id, &Addresses::default()));
                }
            }
            config.members.sort_by_key(|member| member.id);
        }
        Self { electorate, fallbacks }
    }
}
