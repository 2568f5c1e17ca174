//! Restores shards: verifies the source, and then writes the data directories one by one.
//!
//! If the number of shards is unchanged, each shard is copied. Otherwise each new shard is built in
//! memory from the old shards whose slots overlap its own.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use anyhow::{Context, anyhow, bail, ensure};
use raftkv_archive::timestamp;
use raftkv_replica::persist::new_cluster::{NewCluster, inherit, mark_users};
use raftkv_replica::timeline::{self, Purpose};
use raftkv_storage::keyspace::reshard::Resharding;
use raftkv_storage::keyspace::slots::{Shard, ShardRecord};
use raftkv_storage::keyspace::{ClusterState, View};
use raftkv_storage::members::{MEMBERS_MAX, Roster};
use raftkv_storage::types::{ClusterId, EntryId, NodeId, SnapshotMeta};
use ring::digest::{self, SHA256};

use super::backup::source::{Content, SavedData};
use super::backup::summary::{self, advise};
use super::destination;
use super::timeline_plan::{Planner, Saved};
use crate::output::{CodedError, Progress, Report, print_note};

/// The flags that say which shards to write, and where.
pub(crate) struct RestoreRequest {
    pub(crate) count: Option<u16>,
    pub(crate) shard: Option<u16>,
    pub(crate) nodes: Vec<NodeId>,
    pub(crate) data_dir: PathBuf,
    pub(super) planner: Planner,
}

pub(crate) struct Created {
    pub(crate) shard: Option<Shard>,
    pub(crate) node: NodeId,
    pub(crate) dir: PathBuf,
    pub(crate) new: NewCluster,
    /// The new log begins after this entry.
    pub(crate) first: EntryId,
    pub(crate) keys: u64,
}

struct VerifiedPart {
    shard: Option<Shard>,
    meta: SnapshotMeta,
    roster: Arc<Roster>,
    keys: u64,
    time_ms: u64,
    /// For a replacement, the old nodes to fence: cluster, node id and gRPC address.
    fenced: Vec<(ClusterId, NodeId, String)>,
    report: Report,
}

/// Refuses the data of one shard where that of a whole cluster is expected.
pub(crate) fn refuse_shard(state: &ClusterState) -> anyhow::Result<()> {
    let Some(ShardRecord { shard, .. }) = state.shard else { return Ok(()) };
    bail!(
        "the source holds only {shard}; give the location of all shards, or restore this one with \
         --shards {} --shard {}",
        shard.count(),
        shard.index()
    )
}

impl RestoreRequest {
    /// Returns each node's data directory. Fails if one is in use.
    fn directories(&self) -> anyhow::Result<Vec<PathBuf>> {
        let mut dirs = vec![self.data_dir.clone()];
        if self.nodes.len() > 1 {
            let names = self.nodes.iter().filter(|id| !matches!(id.as_str(), "." | ".."));
            ensure!(
                BTreeSet::from_iter(names).len() == self.nodes.len(),
                CodedError::usage("--node-id: the ids must differ, and be names of directories")
            );
            dirs = self.nodes.iter().map(|id| self.data_dir.join(id.as_str())).collect();
        }
        dirs.iter().try_for_each(|dir| destination::check(dir, &self.planner.intent).map(drop))?;
        Ok(dirs)
    }

    fn shards(&self, count: u16) -> Result<Vec<Option<Shard>>, CodedError> {
        let message = match (self.shard, self.nodes.len()) {
            (Some(index), 1) if count > index.max(1) => return Ok(vec![Shard::new(index, count)]),
            (None, nodes) if nodes == usize::from(count) => {
                return Ok((0..count).map(|index| Shard::new(index, count)).collect());
            }
            _ if count == 1 => "--shard and several node ids need --shards 2 or more".to_owned(),
            _ => format!(
                "for {count} shards, give {count} comma-separated ids in --node-id, or one id and \
                 --shard from 0 to {}; --shards changes the number",
                count - 1
            ),
        };
        Err(CodedError::usage(message))
    }

    /// Returns the new directories, and a description of each part of the source.
    pub(crate) fn run(
        &self,
        mut source: SavedData,
        stop: &AtomicBool,
    ) -> anyhow::Result<(Vec<Created>, Vec<Report>)> {
        let dirs = self.directories()?;
        let old_count = match source.count() {
            1 => self.source_shard_count(&source.read(0, stop)?.0.preamble.cluster)?,
            count => count as u16,
        };
        let count = self.count.unwrap_or(old_count);
        let shards = self.shards(count)?;
        if let [Some(only)] = shards[..] {
            source.retain_shard(only);
        }
        let mut restore = Restore::verify(source, count != old_count, &self.planner, stop)?;
        let parts = restore.parts.iter().enumerate();
        let parts = parts.filter(|(_, it)| count != old_count || shards.contains(&it.shard));
        self.planner.propose(parts.map(|(at, it)| it.saved(restore.source.name(at))), &dirs)?;
        let mut created = Vec::new();
        for ((shard, node), dir) in shards.into_iter().zip(&self.nodes).zip(dirs) {
            created.push(match (restore.create(shard, *node, dir), created.len()) {
                (result, 0) => result?,
                (result, next) => result.with_context(|| {
                    format!("the shards below {next} are restored; use --shard for each other one")
                })?,
            });
        }
        Ok((created, restore.parts.into_iter().map(|part| part.report).collect()))
    }

    /// Returns the shard count of a one-part source. Fails if it is a shard other than `--shard`.
    fn source_shard_count(&self, state: &ClusterState) -> anyhow::Result<u16> {
        let is_wanted = |it: &Shard| {
            self.shard == Some(it.index()) && self.count.is_none_or(|count| count == it.count())
        };
        match state.shard.map(|record| record.shard).filter(is_wanted) {
            Some(shard) => Ok(shard.count()),
            None => refuse_shard(state).map(|()| 1),
        }
    }
}

struct Restore<'a> {
    source: SavedData,
    parts: Vec<VerifiedPart>,
    /// Present if the number of shards changes.
    resharding: Option<Resharding>,
    planner: &'a Planner,
    stop: &'a AtomicBool,
    progress: Progress,
}

impl<'a> Restore<'a> {
    /// Reads every part of the source and verifies its checksums, before anything is written.
    fn verify(
        mut source: SavedData,
        reshards: bool,
        planner: &'a Planner,
        stop: &'a AtomicBool,
    ) -> anyhow::Result<Self> {
        let (mut parts, mut resharding, mut progress) = (Vec::new(), None, Progress::start());
        let purpose = Purpose::of_request(planner.intent.fences());
        for at in 0..source.count() {
            progress.update(format_args!("verifying {}", source.name(at)));
            let (found, content) = source.read(at, stop)?;
            if let Content::Stream(backup) = content {
                backup.verify_checksums().map_err(advise)?;
            }
            summary::warn_if_stale(&found);
            summary::check_complete(&found.preamble.cluster)?;
            if reshards {
                let all = resharding.get_or_insert_with(|| Resharding::new(found.preamble.clone()));
                all.include(&found.preamble).map_err(|reason| cannot_reshard(&reason))?;
            }
            let (keys, time_ms) = (found.keys, found.origin.created_ms);
            let (name, time) = (source.name(at), timestamp(time_ms));
            let (json, meta) = (summary::json_of_part(&name, &found), found.origin.meta);
            let text = format!("read {name} at index {} ({time})", meta.last.index);
            let ClusterState { shard, roster, .. } = found.preamble.cluster;
            let fenced = timeline::begin(&roster, &meta, purpose).fenced;
            let (shard, report) = (shard.map(|it| it.shard), Report { text, json });
            parts.push(VerifiedPart { shard, meta, roster, keys, time_ms, fenced, report });
        }
        Ok(Self { source, parts, resharding, planner, stop, progress })
    }

    fn create(
        &mut self,
        shard: Option<Shard>,
        node: NodeId,
        dir: PathBuf,
    ) -> anyhow::Result<Created> {
        self.progress.update(format_args!("writing {}", dir.display()));
        let (place, fences) = (&(&dir).into(), self.planner.intent.fences());
        if let Some(view) = self.build(shard)? {
            let old =
                self.parts.iter().map(|it| it.meta.last).fold(EntryId::default(), |max, last| {
                    EntryId { index: max.index.max(last.index), term: max.term.max(last.term) }
                });
            let (new, keys) = (NewCluster::draw(), view.len() as u64);
            let (state, parent) = (view.cluster().clone(), &self.parts[0]);
            let create = || Ok(new.create_with(place, node, old, view)?);
            let (first, _) = self.planner.fill((&dir, node), None, &parent.roster, create)?;
            self.planner.keep_later_users((&dir, node), (&parent.meta, &parent.roster), &state)?;
            return Ok(Created { shard, node, dir, new, first, keys });
        }
        let at = self.parts.iter().position(|part| part.shard == shard);
        let (found, content) = self.source.read(at.context("a shard is missing")?, self.stop)?;
        let (new, meta) = (NewCluster::draw(), found.origin.meta);
        let (first, _) =
            self.planner.fill((&dir, node), Some(&meta), &found.preamble.cluster.roster, || {
                match content {
                    Content::Stream(backup) => {
                        backup.create(place, node, new, fences).map_err(advise)
                    }
                    Content::Loaded(view) => {
                        Ok(new.create(place, node, &meta, *view, Purpose::of_request(fences))?)
                    }
                }
            })?;
        let state = &found.preamble.cluster;
        mark_users(place, state);
        self.planner.keep_later_users((&dir, node), (&meta, &state.roster), state)?;
        Ok(Created { shard, node, dir, new, first, keys: found.keys })
    }

    /// Returns the state of a new shard, if the number of shards changes.
    fn build(&mut self, shard: Option<Shard>) -> anyhow::Result<Option<View>> {
        let Some(resharding) = &self.resharding else { return Ok(None) };
        let record = shard.map(|it| ShardRecord::new(it, deployment_id(&self.parts, it.count())));
        let mut builder = resharding.begin(record);
        for (at, _) in self.parts.iter().enumerate().filter(|(_, part)| part.overlaps(shard)) {
            match self.source.read(at, self.stop)?.1 {
                Content::Stream(backup) => backup.add_to(&mut builder).map_err(advise)?,
                Content::Loaded(view) => builder.add_view(&view),
            }
        }
        let view = builder.finish().map_err(|reason| cannot_reshard(&reason))?;
        let parent =
            self.parts.iter().find(|it| it.overlaps(shard)).context("a shard is missing")?;
        let (purpose, used) =
            (Purpose::of_request(self.planner.intent.fences()), view.used_memory());
        let mut state = inherit(view.cluster().clone(), &parent.meta, purpose);
        Arc::make_mut(&mut state.roster).fenced = fenced_by(shard, &self.parts);
        if let Some(limit) = state.configured_maxmemory.filter(|it| (1..used).contains(it)) {
            print_note(format_args!(
                "warning: {used} bytes of data exceed the limit of {limit}; run CONFIG SET maxmemory"
            ));
        }
        Ok(Some(view.with_cluster(state)))
    }
}

impl VerifiedPart {
    fn saved(&self, name: String) -> Saved<'_> {
        let Self { meta, roster, keys, time_ms, .. } = self;
        Saved { name, meta, roster, keys: *keys, time_ms: *time_ms }
    }

    fn overlaps(&self, shard: Option<Shard>) -> bool {
        let slots = self.shard.map(Shard::slots).zip(shard.map(Shard::slots));
        slots.is_none_or(|(own, other)| own.start() <= other.end() && other.start() <= own.end())
    }
}

/// Returns the old nodes that a new shard fences: all that served one of its slots, then others
/// until there are `MEMBERS_MAX`.
fn fenced_by(shard: Option<Shard>, parts: &[VerifiedPart]) -> Vec<(ClusterId, NodeId, String)> {
    let (near, far): (Vec<_>, Vec<_>) = parts.iter().partition(|part| part.overlaps(shard));
    let mut fenced = BTreeSet::from_iter(near.iter().flat_map(|part| &part.fenced));
    for member in far.iter().flat_map(|part| &part.fenced) {
        if fenced.len() < MEMBERS_MAX {
            fenced.insert(member);
        }
    }
    fenced.into_iter().cloned().collect()
}

/// Derives the deployment id from the source, so that shards restored on separate machines agree.
/// Shards restored from different data get different ids, and refuse each other.
fn deployment_id(parts: &[VerifiedPart], count: u16) -> ClusterId {
    let mut hash = digest::Context::new(&SHA256);
    hash.update(&count.to_le_bytes());
    for part in parts {
        hash.update(&part.meta.configuration.cluster.map_or(0, |id| id.0).to_le_bytes());
        hash.update(&part.meta.last.index.to_le_bytes());
    }
    let bytes = *hash.finish().as_ref().first_chunk().expect("SHA-256 has 32 bytes");
    ClusterId(u128::from_be_bytes(bytes))
}

fn cannot_reshard(reason: &str) -> anyhow::Error {
    anyhow!("cannot change the number of shards: {reason}. Correct that, and take a new backup")
}
