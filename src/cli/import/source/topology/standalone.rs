//! Follows a server's role through failovers, when no Sentinel or Redis Cluster names the master.
//!
//! The replicas and the master in a server's INFO are its *peers*. A peer takes the server's place
//! only if it is a master that continues the same replication history.

use std::collections::BTreeSet;

use super::layout::{Layout, Shard};
use super::probes::{Probes, SERVERS_MAX};
use crate::import::source::server::{Address, Info};

const IDS_MAX: usize = 64;

pub(super) struct Standalone {
    import_id: u64,
    current: Address,
    was_master: bool,
    peers: BTreeSet<Address>,
    /// The replication IDs that the source has had, oldest first.
    ids: Vec<String>,
}

fn master_of(address: &Address, info: &Info) -> Option<Address> {
    address.reported(info.field("master_host")?, info.field("master_port")?)
}

/// Returns the servers that are connected to this one now.
fn neighbours(address: &Address, info: &Info) -> BTreeSet<Address> {
    let replicas = info.numbered("slave").filter_map(|(_, line)| {
        let value = |name| line.split(',').find_map(|pair| pair.strip_prefix(name));
        address.reported(value("ip=")?, value("port=")?)
    });
    replicas.chain(master_of(address, info)).collect()
}

impl Standalone {
    pub(super) fn new(current: Address) -> Self {
        let (import_id, peers) = (current.import_id(), BTreeSet::new());
        Self { import_id, current, was_master: false, peers, ids: Vec::new() }
    }

    pub(super) fn locate(&mut self, probes: &mut Probes) -> anyhow::Result<Layout> {
        let mut found = probes.info(&self.current);
        if let Ok(info) = &found {
            self.add_peers(neighbours(&self.current, info));
        }
        let is_demoted = |info: &Info| self.was_master && info.is_replica();
        if !found.as_ref().is_ok_and(|info| self.is_related(info) && !is_demoted(info))
            && let Some((address, info)) =
                self.other_master(probes, found.as_ref().ok(), &BTreeSet::new())
        {
            let former = std::mem::replace(&mut self.current, address);
            self.add_peers([former]);
            found = Ok(info);
        }
        let mut shard = Shard::new(self.current.clone(), found?);
        let Shard { address, info, .. } = &shard;
        for id in info.replication_ids() {
            self.ids.retain(|known| known != id);
            self.ids.push(id.to_owned());
        }
        self.ids.drain(..self.ids.len().saturating_sub(IDS_MAX));
        self.was_master |= !info.is_replica();
        let doubt = if self.was_master && info.is_replica() {
            probes.disconnect(address);
            Some(format!("{address} is no longer the master, and its successor was not found"))
        } else {
            self.other_master(probes, Some(info), &neighbours(address, info)).map(|(other, _)| {
                format!(
                    "{other} is also a master of this data; start again with the address that \
                     the clients write to"
                )
            })
        };
        let upstream = master_of(address, info)
            .and_then(|master| probes.unless_failing(&master).ok()?.info(&master).ok());
        let id = info.field("master_replid");
        shard.upstream = upstream.filter(|it| !it.is_replica() && it.field("master_replid") == id);
        Ok(Layout::of(shard, doubt, self.import_id))
    }

    fn add_peers(&mut self, peers: impl IntoIterator<Item = Address>) {
        let capacity = SERVERS_MAX.saturating_sub(self.peers.len());
        self.peers.extend(peers.into_iter().take(capacity));
    }

    fn is_related(&self, info: &Info) -> bool {
        self.ids.is_empty() || info.replication_ids().any(|id| self.ids.iter().any(|it| it == id))
    }

    /// Returns a peer that is a master with the source's history. `own` is the current server's.
    fn other_master(
        &self,
        probes: &mut Probes,
        own: Option<&Info>,
        except: &BTreeSet<Address>,
    ) -> Option<(Address, Info)> {
        let own_run = own.and_then(|info| info.field("run_id"));
        let mut others = self.peers.difference(except).filter(|peer| **peer != self.current);
        others.find_map(|peer| {
            let info = probes.unless_failing(peer).ok()?.info(peer).ok()?;
            // A server can have several addresses.
            let is_other = info.field("run_id") != own_run && !self.ids.is_empty();
            (is_other && !info.is_replica() && self.is_related(&info)).then(|| (peer.clone(), info))
        })
    }
}
