//! Chooses the shards that a `raftkv cluster` command acts on. The shard of `--endpoint` never
//! decides that, because the flag may list nodes of several shards, or name a load balancer.

use anyhow::{Context, bail, ensure};
use raftkv_api_client::Endpoint;
use raftkv_api_client::shards::Deployment;
use raftkv_storage::keyspace::slots::Shard;

pub(super) enum Scope {
    /// An unsharded cluster, or the one shard that the command names.
    Group(Box<Endpoint>),
    All(Box<Deployment>),
}

impl Scope {
    /// `flag` is `--shard`, and `ids` are the nodes that the command names.
    pub(super) async fn find(
        node: &Endpoint,
        flag: Option<u16>,
        ids: &[&str],
    ) -> anyhow::Result<Self> {
        let Some(deployment) = Deployment::of(node).await? else {
            ensure!(flag.unwrap_or(0) == 0, "--shard: the cluster at {node} is not sharded");
            return Ok(Self::Group(node.clone().into()));
        };
        Ok(match named_shard(&deployment, flag, ids)? {
            Some(shard) => Self::Group(deployment.endpoint(shard).await?.into()),
            None => Self::All(deployment.into()),
        })
    }

    /// Returns a node of each group. Fails if a group is unreachable.
    pub(super) async fn groups(self) -> anyhow::Result<Vec<Endpoint>> {
        match self {
            Self::Group(node) => Ok(vec![*node]),
            Self::All(deployment) => Ok(deployment.endpoints().await?),
        }
    }

    pub(super) fn single(self) -> anyhow::Result<Endpoint> {
        match self {
            Self::Group(node) => Ok(*node),
            Self::All(deployment) => bail!(
                "this command acts on one shard: give --shard, from 0 to {}",
                deployment.own.count() - 1
            ),
        }
    }
}

fn named_shard(
    deployment: &Deployment,
    flag: Option<u16>,
    ids: &[&str],
) -> anyhow::Result<Option<Shard>> {
    let count = deployment.own.count();
    let range = || format!("--shard: expected a number from 0 to {}", count - 1);
    let mut named = flag.map(|index| Shard::new(index, count).with_context(range)).transpose()?;
    for id in ids {
        let has_node = |it: &Shard| deployment.group(*it).members.iter().any(|it| it.id == *id);
        if named.as_ref().is_some_and(has_node) {
            continue;
        }
        let owners = deployment.own.all().filter(has_node);
        for owner in owners {
            if let Some(other) = named.replace(owner) {
                bail!("node {id} is in {owner}, but the command is for {other}; nothing changed");
            }
        }
    }
    ensure!(
        named.is_some() || ids.is_empty(),
        "no shard lists node {}; check 'raftkv cluster status', or give --shard",
        ids.join(" or ")
    );
    Ok(named)
}
