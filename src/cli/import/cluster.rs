//! Blocking client of the destination: one Raft group, or one for each shard. It sends a look-up to
//! the key's owner, and any other request to all groups at once.

use std::collections::BTreeMap;
use std::fs::File;
use std::time::Instant;

use anyhow::{Context, bail, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures_util::future::join_all;
use raftkv_api_client::{Endpoint, printable, shards};
use raftkv_storage::keyspace::command::{Batch, lookup};
use raftkv_storage::keyspace::slots::{Shard, slot_of};
use raftkv_storage::keyspace::{DbIndex, FeatureLevel, Reply, import, rdb_file, script};
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use super::aof;
use super::group::{Description, Group};
use super::state::CombinedState;
use crate::runtime;

/// The bytes of a request that are reserved for the step's token check and for framing.
const OVERHEAD_BYTES: usize = 256 << 10;
const PART_BYTES: usize = 512 << 10;
/// The encoding overhead of each key in a query.
pub(super) const KEY_OVERHEAD_BYTES: usize = 32;

/// The cluster's size limits, and its feature level and time when the command began. With
/// shards, each is the lowest of all groups.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    value_bytes_max: usize,
    request_bytes_max: usize,
    pub(super) level: FeatureLevel,
    pub(super) time_ms: u64,
    /// Any one shard, which supplies the shard count and the slot map; `None` if unsharded.
    pub(super) shards: Option<Shard>,
}

impl Limits {
    /// Reads each group's answer to `GET /import`.
    fn of(answers: &[Description], endpoint: &Endpoint) -> anyhow::Result<Self> {
        let lowest = |field: fn(&Description) -> u64| answers.iter().map(field).min().unwrap_or(0);
        let level = FeatureLevel(answers.iter().map(|it| it.feature_level).min().unwrap_or(0));
        // The previous release serves at an old level, and does not raise it by itself.
        ensure!(
            level >= FeatureLevel::PREVIOUS,
            "an import needs feature level {}, and the cluster is at level {level}: run 'raftkv \
             cluster upgrade --endpoint URL'",
            FeatureLevel::PREVIOUS
        );
        Ok(Self {
            value_bytes_max: lowest(|it| it.max_value_bytes) as usize,
            request_bytes_max: (lowest(|it| it.max_body_bytes) as usize)
                .saturating_sub(OVERHEAD_BYTES),
            level,
            time_ms: lowest(|it| it.time_ms),
            shards: endpoint.shard(),
        })
    }

    pub(super) fn groups(self) -> usize {
        self.shards.map_or(1, |shards| shards.count().into())
    }

    pub(super) fn group_of(self, key: &[u8]) -> usize {
        self.shards.map_or(0, |shards| shards.owner(slot_of(key)).index().into())
    }

    pub(super) fn has_db(self, db: DbIndex) -> bool {
        self.shards.is_none() || db == DbIndex::ZERO
    }

    pub(super) fn rdb(self) -> rdb_file::Limits {
        let Self { value_bytes_max, request_bytes_max: part_bytes_max, .. } = self;
        rdb_file::Limits { value_bytes_max, part_bytes: PART_BYTES, part_bytes_max }
    }

    pub(super) fn aof(self) -> aof::Limits {
        let Self { value_bytes_max, request_bytes_max: command_bytes_max, .. } = self;
        aof::Limits { value_bytes_max, command_bytes_max }
    }
}

/// The outcome of one command in the answer to `POST /command`.
#[derive(serde::Deserialize)]
#[serde(untagged)]
enum PipelineEntry {
    Done { result: Value },
    Failed { message: String },
}

pub(crate) struct Cluster {
    pub(super) limits: Limits,
    groups: Vec<Group>,
    /// The latest time that a group has reported, and when that was.
    clock: (u64, Instant),
    runtime: Runtime,
}

impl Cluster {
    /// Connects through any node. Fails unless every shard answers.
    pub(crate) fn connect(endpoint: &Endpoint) -> anyhow::Result<Self> {
        let runtime = runtime::start()?;
        let endpoints = runtime.block_on(shards::discover(endpoint))?;
        let mut groups: Vec<_> = endpoints.into_iter().map(Group::new).collect();
        let answers = runtime.block_on(each(&mut groups, async |_, it| it.describe().await))?;
        let limits = Limits::of(&answers, groups[0].endpoint())?;
        let time_ms = answers.iter().map(|it| it.time_ms).fold(0, u64::max);
        let mut cluster = Self { limits, groups, clock: (time_ms, Instant::now()), runtime };
        cluster.find_members();
        Ok(cluster)
    }

    /// Runs `work(index, group)` for all groups concurrently. An error cancels no other call.
    pub(super) fn each<T>(
        &mut self,
        work: impl AsyncFn(usize, &mut Group) -> anyhow::Result<T>,
    ) -> anyhow::Result<Vec<T>> {
        self.runtime.block_on(each(&mut self.groups, work))
    }

    pub(super) fn retry_forever(&mut self) {
        self.groups.iter_mut().for_each(|group| group.retries_forever = true);
    }

    /// Returns a node that was called recently.
    pub(super) fn endpoint(&self) -> Endpoint {
        self.groups[0].endpoint().clone()
    }

    /// Returns an estimate of the cluster's clock.
    pub(crate) fn time_ms(&self) -> u64 {
        self.clock.0.saturating_add(self.clock.1.elapsed().as_millis() as u64)
    }

    pub(super) fn find_members(&mut self) {
        self.runtime.block_on(join_all(self.groups.iter_mut().map(Group::find_members)));
    }

    /// Returns the nodes of each group, in the order of the shards.
    pub(crate) fn members(&self) -> Vec<Vec<Endpoint>> {
        self.groups.iter().map(Group::members).collect()
    }

    pub(super) fn has_cache(&self) -> bool {
        self.groups.iter().any(|group| group.cache.is_some())
    }

    /// Fetches each group's cache settings again, and returns whether any group evicts keys. A
    /// group that does not answer keeps its previous settings.
    pub(super) fn refresh_caches(&mut self) -> bool {
        let _ = self.each(async |_, group| group.describe().await);
        self.groups.iter().filter_map(|group| group.cache.as_ref()).any(|cache| cache.evicts)
    }

    pub(super) fn may_have_evicted(&self, db: u64, key: &[u8]) -> bool {
        let cache = self.groups[self.limits.group_of(key)].cache.as_ref();
        cache.is_some_and(|cache| cache.may_have_evicted(db, key))
    }

    /// Runs a command through `/command`, without shard routing. The inner error is the server's.
    pub(super) fn command(
        &mut self,
        db: u64,
        name: &str,
        args: &[&[u8]],
    ) -> anyhow::Result<Result<Value, String>> {
        let args = args.iter().map(|arg| json!({ "base64": STANDARD.encode(arg) }));
        // In a pipeline, an error of the command does not fail the request.
        let pipeline = json!([std::iter::once(json!(name)).chain(args).collect::<Value>()]);
        let path = format!("/command?db={db}");
        let post = self.groups[0].post(&path, "application/json", pipeline.to_string().into());
        let body = match self.runtime.block_on(post) {
            Err(error) if error.is_refusal() => return Ok(Err(error.to_string())),
            body => body?,
        };
        let (entry,) = serde_json::from_slice(&body).context("the reply is malformed")?;
        Ok(match entry {
            PipelineEntry::Done { result } => Ok(result),
            PipelineEntry::Failed { message } => Err(printable(&message)),
        })
    }

    /// Returns the names of a database's search indexes, or `None` if FT._LIST fails.
    pub(super) fn index_names(&mut self, db: u64) -> Option<Vec<Vec<u8>>> {
        let bytes = |name: &Value| match name.as_str() {
            Some(text) => Some(text.into()),
            None => STANDARD.decode(name["base64"].as_str()?).ok(),
        };
        self.command(db, "FT._LIST", &[]).ok()?.ok()?.as_array()?.iter().map(bytes).collect()
    }

    pub(super) fn exist(&mut self, keys: &[(DbIndex, Vec<u8>)]) -> anyhow::Result<Vec<bool>> {
        let request = |keys: &[(DbIndex, Vec<u8>)]| {
            let (mut batch, exists) = (Batch::new(), lookup(b"exists").expect("a command"));
            for (db, key) in keys {
                batch.select(*db);
                batch.push(exists, &[key]);
            }
            batch
        };
        self.look_up(keys, |(_, key)| key, request)
    }

    /// Sends each group a `request` about the items whose keys it owns. Returns for each item
    /// whether its answer differs from zero.
    pub(super) fn look_up<T: Clone>(
        &mut self,
        items: &[T],
        key_of: fn(&T) -> &[u8],
        request: impl Fn(&[T]) -> Batch,
    ) -> anyhow::Result<Vec<bool>> {
        let owners: Vec<_> = items.iter().map(|item| self.limits.group_of(key_of(item))).collect();
        let mut owned = vec![Vec::new(); self.groups.len()];
        owners.iter().zip(items).for_each(|(owner, item)| owned[*owner].push(item.clone()));
        let mut answers = self.each(async |at, group| {
            let answers = match &owned[at][..] {
                [] => Vec::new(),
                items => numbers(group.call(request(items).to_wire()).await?)?,
            };
            ensure!(answers.len() == owned[at].len(), "the cluster has answered too few look-ups");
            Ok(answers.into_iter())
        })?;
        Ok(owners.into_iter().map(|owner| answers[owner].next() != Some(0)).collect())
    }

    pub(super) fn import_state(&mut self, id: u64) -> anyhow::Result<CombinedState> {
        self.each(async |_, group| state_in(group, id).await).map(CombinedState::of)
    }

    /// Deletes an import's record in all groups, if the last step in any of them has this token.
    pub(super) fn end_import(&mut self, id: u64, token: u64) -> anyhow::Result<()> {
        let tokens = self.import_state(id)?.tokens();
        if !tokens.contains(&token) {
            return Ok(());
        }
        let end = async |at: usize, group: &mut Group| {
            let replies = group.call(import::end(id, tokens[at]).to_wire()).await?;
            replies.into_iter().try_for_each(|reply| checked(reply).map(drop))
        };
        self.each(end).map(drop)
    }

    /// Runs a query about imports, and joins the answers of all groups.
    pub(super) fn query(&mut self, query: &Batch) -> anyhow::Result<Vec<i64>> {
        Ok(self.each(async |_, group| numbers(group.call(query.to_wire()).await?))?.concat())
    }

    /// Returns the number of keys in all databases.
    pub(super) fn keys(&mut self) -> anyhow::Result<u64> {
        Ok(self.query(&import::keys())?.iter().sum::<i64>().cast_unsigned())
    }

    /// Runs a FUNCTION subcommand in every group. Returns the first error reply, or else OK.
    pub(super) fn function(&mut self, args: &[&[u8]]) -> anyhow::Result<Reply> {
        let mut replies = self.function_replies(args)?.into_iter();
        Ok(replies.find(|reply| matches!(reply, Reply::Error(_))).unwrap_or(Reply::Ok))
    }

    fn function_replies(&mut self, args: &[&[u8]]) -> anyhow::Result<Vec<Reply>> {
        let mut batch = Batch::new();
        batch.push(lookup(b"function").expect("a command"), args);
        self.each(async |_, group| {
            group.call(batch.to_wire()).await?.pop().context("the cluster has sent no reply")
        })
    }

    /// Returns the sources of the function libraries, each with whether all groups have it.
    pub(super) fn libraries(&mut self) -> anyhow::Result<Vec<(Vec<u8>, bool)>> {
        let mut counts = BTreeMap::<_, usize>::new();
        for reply in self.function_replies(&[b"dump"])? {
            let Reply::Bulk(dump) = checked(reply)? else {
                bail!("the reply to FUNCTION DUMP is malformed")
            };
            let sources = script::parse_libraries(&dump);
            for source in sources.or_else(|error| checked(error).map(|_| Vec::new()))? {
                *counts.entry(source).or_default() += 1;
            }
        }
        Ok(counts.into_iter().map(|(source, count)| (source, count == self.groups.len())).collect())
    }

    /// Writes each group's data to an RDB file, which `create` supplies.
    pub(super) fn export(
        &mut self,
        create: fn() -> anyhow::Result<File>,
    ) -> anyhow::Result<Vec<File>> {
        self.each(async |_, group| {
            let file = create()?;
            group.export(&file).await.context("cannot export the cluster's data")?;
            Ok(file)
        })
    }
}

async fn each<T>(
    groups: &mut [Group],
    work: impl AsyncFn(usize, &mut Group) -> anyhow::Result<T>,
) -> anyhow::Result<Vec<T>> {
    let results = join_all(groups.iter_mut().enumerate().map(|(at, group)| work(at, group))).await;
    let results = results.into_iter().zip(groups);
    results.map(|(it, group)| it.map_err(|it| group.add_shard_context(it))).collect()
}

pub(super) async fn state_in(group: &mut Group, id: u64) -> anyhow::Result<import::State> {
    let reply = group.call(import::state(id).to_wire()).await?.pop().map(checked).transpose()?;
    reply.as_ref().and_then(import::State::decode).context("the import's state is malformed")
}

/// Reads integer replies, or one array of them.
fn numbers(replies: Vec<Reply>) -> anyhow::Result<Vec<i64>> {
    let items = replies.into_iter().flat_map(|reply| match reply {
        Reply::Array(items) => items,
        reply => vec![reply],
    });
    let number = |item| match checked(item)? {
        Reply::Integer(number) => Ok(number),
        _ => bail!("a reply is not a number"),
    };
    items.map(number).collect()
}

/// Turns an error reply into an error.
pub(super) fn checked(reply: Reply) -> anyhow::Result<Reply> {
    match reply {
        Reply::Error(text) => bail!("{}", printable(&String::from_utf8_lossy(&text))),
        reply => Ok(reply),
    }
}
