//! The division of the nodes of `raftkv dev` into shards, and the file that records it.

use std::fs;
use std::ops::Range;
use std::path::Path;

use anyhow::{Context, bail};
use raftkv_storage::keyspace::slots::Shard;
use raftkv_storage::types::NodeId;

use super::preflight::Data;
use crate::output::CodedError;

/// Node ids are the letters A to Z.
const NODES_MAX: u16 = 26;
/// The file in `--data-dir` that records the `--shards` and `--nodes` of sharded data.
const FILE: &str = "SHARDS";

/// Equal groups of consecutive nodes. A node's position gives its id and its ports.
#[derive(Clone, Copy, Debug)]
pub(super) struct Layout {
    pub(super) shards: u16,
    group_size: u16,
}

pub(super) fn node_id(at: u16) -> NodeId {
    char::from(b'A' + at as u8).to_string().parse().expect("a letter is a valid id")
}

impl Layout {
    pub(super) fn new(shards: u16, nodes: u8) -> anyhow::Result<Self> {
        if shards.saturating_mul(nodes.into()) > NODES_MAX {
            bail!(CodedError::usage(format!(
                "--shards {shards} times --nodes {nodes} is more than the {NODES_MAX} nodes that \
                 'raftkv dev' runs; lower one of them"
            )));
        }
        Ok(Self { shards, group_size: nodes.into() })
    }

    /// Returns the number of nodes in all shards.
    pub(super) fn total(self) -> u16 {
        self.shards * self.group_size
    }

    pub(super) fn positions(self, shard: u16) -> Range<u16> {
        shard * self.group_size..(shard + 1) * self.group_size
    }

    /// Returns the shard flags for a shard's nodes. `grpc_port` is the port of node A.
    pub(super) fn flags_for(self, shard: Shard, grpc_port: u16) -> [(&'static str, String); 3] {
        let peer = |at: u16| {
            format!("{}:{}=127.0.0.1:{}", at / self.group_size, node_id(at), grpc_port + at)
        };
        [
            ("--shards", self.shards.to_string()),
            ("--shard", shard.index().to_string()),
            ("--shard-peers", Vec::from_iter((0..self.total()).map(peer)).join(",")),
        ]
    }

    fn as_flags(self) -> String {
        format!("--shards {} --nodes {}", self.shards, self.group_size)
    }

    /// Fails if `dir` has data of another layout. If `dir` has no data, records this layout.
    pub(super) fn check(self, dir: &Path) -> anyhow::Result<()> {
        let has_data = |at: &u16| Data::of(&dir.join(node_id(*at).as_str())) != Data::Absent;
        let stored = Vec::from_iter((0..NODES_MAX).filter(has_data));
        let Some(last) = stored.last() else { return self.record(dir) };
        // `raftkv restore` creates only the first node of each shard, and no `SHARDS` file.
        let firsts = Vec::from_iter((0..self.shards).map(|shard| self.positions(shard).start));
        let may_be_restored = *last < self.total() && firsts.iter().all(|at| stored.contains(at));
        let names = |all: &[u16]| Vec::from_iter(all.iter().map(|at| node_id(*at).to_string()));
        let (flags, shown) = (self.as_flags(), dir.display());
        match fs::read_to_string(dir.join(FILE)).unwrap_or_default().trim() {
            "" if self.shards == 1 || may_be_restored => Ok(()),
            "" => bail!(
                "{shown} has the data of {}, which was not created with {flags}; use another \
                 --data-dir, which is empty or has a backup restored to the nodes {}",
                names(&stored).join(", "),
                names(&firsts).join(", ")
            ),
            recorded if recorded == flags => Ok(()),
            recorded => bail!(
                "{shown} has data of another number of shards or nodes; pass {recorded} to keep \
                 it, or start a new cluster with another --data-dir"
            ),
        }
    }

    pub(super) fn record(self, dir: &Path) -> anyhow::Result<()> {
        let path = dir.join(FILE);
        let result = match self.shards {
            1 if path.exists() => fs::remove_file(&path),
            1 => Ok(()),
            _ => fs::create_dir_all(dir).and_then(|()| fs::write(&path, self.as_flags() + "\n")),
        };
        result.with_context(|| format!("--data-dir: cannot write {}", path.display()))
    }
}
