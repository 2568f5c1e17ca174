//! Finds the servers that hold a source's data now: a standalone server or its successor, the
//! master that Sentinels name, or the masters of a Redis Cluster.

mod layout;
mod probes;
mod redis_cluster;
mod sentinel;
mod standalone;

use super::connection::is_permanent;
use super::server::{Access, Address};
pub(crate) use layout::{Layout, Shard};
use probes::Probes;
use redis_cluster::RedisCluster;
use sentinel::Sentinels;
use standalone::Standalone;

enum SourceKind {
    /// The server at the URL has not answered yet.
    Unknown(Address),
    Standalone(Standalone),
    Sentinel(Box<Sentinels>),
    RedisCluster(RedisCluster),
}

pub(super) struct Topology {
    access: Access,
    probes: Probes,
    kind: SourceKind,
}

impl Topology {
    /// Starts from a server of any kind.
    pub(super) fn at(access: &Access, seed: Address) -> Self {
        let probes = Probes::new(access.clone(), false);
        Self { access: access.clone(), probes, kind: SourceKind::Unknown(seed) }
    }

    /// Starts from at least one Sentinel.
    pub(super) fn of_sentinels(access: &Access, given: Vec<Address>, name: Option<String>) -> Self {
        let sentinels = Sentinels::new(Probes::new(access.clone(), true), given, name);
        let (probes, kind) =
            (Probes::new(access.clone(), false), SourceKind::Sentinel(sentinels.into()));
        Self { access: access.clone(), probes, kind }
    }

    pub(super) fn has_sentinels(&self) -> bool {
        matches!(self.kind, SourceKind::Sentinel(_))
    }

    /// Asks the servers. It fails unless every shard answers.
    pub(super) fn locate(&mut self) -> anyhow::Result<Layout> {
        let mut layout = loop {
            match &mut self.kind {
                SourceKind::Unknown(seed) => {
                    let seed = seed.clone();
                    self.kind = self.detect(seed)?;
                }
                SourceKind::Standalone(server) => break server.locate(&mut self.probes)?,
                SourceKind::Sentinel(sentinels) => break sentinels.locate(&mut self.probes)?,
                SourceKind::RedisCluster(cluster) => break cluster.locate(&mut self.probes)?,
            }
        };
        for Shard { address, info, .. } in &layout.shards {
            if info.field("master_failover_state").is_some_and(|state| state != "no-failover") {
                layout.doubt = Some(format!("{address} is handing over to a replica"));
            } else if info.is_shutting_down() {
                layout.doubt = Some(format!("{address} is shutting down"));
            }
        }
        Ok(layout)
    }

    fn detect(&mut self, seed: Address) -> anyhow::Result<SourceKind> {
        let mut sentinels = Probes::new(self.access.clone(), true);
        let info = match self.probes.info(&seed) {
            // A Sentinel need not know the password of its master.
            Err(error) if is_permanent(&error) => {
                let info = sentinels.info(&seed).ok();
                info.filter(|info| info.mode() == Some("sentinel")).ok_or(error)?
            }
            info => info?,
        };
        let is_cluster = match info.mode() {
            Some("sentinel") => {
                self.probes.disconnect(&seed);
                return Ok(SourceKind::Sentinel(
                    Sentinels::new(sentinels, vec![seed], None).into(),
                ));
            }
            Some(mode) => mode == "cluster",
            None => self.probes.call(&seed, &[b"CLUSTER", b"NODES"]).is_ok(),
        };
        Ok(match is_cluster {
            true => SourceKind::RedisCluster(RedisCluster::new(seed)),
            false => SourceKind::Standalone(Standalone::new(seed)),
        })
    }
}
