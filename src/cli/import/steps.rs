//! Collects writes into steps, and applies each step exactly once.
//!
//! A step names the random token of the step before it. The cluster refuses it unless that is the
//! last token that it has recorded, so a retry and a second importer both change nothing.
//!
//! With shards, each step goes to all groups, and the next one waits for all of them. A step is
//! atomic only within a group. After an interruption the importer therefore reads from the earliest
//! position of any group, and skips for each group the writes that it has already applied.

use std::cell::Cell;
use std::hash::{BuildHasher, RandomState};

use anyhow::{bail, ensure};
use raftkv_api_client::printable;
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::cache::IMPORT_EVICTED;
use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::keyspace::import::{MergeOutcome, Record, Step, StepKind};
use raftkv_storage::keyspace::memory::TRANSACTION_OUT_OF_MEMORY;

use super::batches::Batches;
use super::cluster::{Cluster, checked, state_in};
use super::group::Group;
use super::libraries::Libraries;
use super::state::CombinedState;
use crate::output::print_note;

#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error("another 'raftkv import' of the same source has taken over")]
    Superseded,
    #[error("the import cannot continue: {0}. If you run it again, it starts from the beginning")]
    Failed(String),
    #[error(
        "the import cannot continue: the cluster has evicted imported cache keys, which the \
         source's later commands may need. Raise maxmemory until all data fits, and run the \
         import again; you can lower it after the switch. With --scan, or from an RDB file, an \
         import tolerates eviction"
    )]
    Evicted,
    #[error(
        "the import has stopped, so that it does not overwrite what clients have written to the \
         cluster ({0}). If your application has switched to the cluster, do not run the import \
         again. Otherwise stop those clients, and run it with --replace, which overwrites their \
         writes"
    )]
    ClientWrites(String),
}

const WRITTEN: &str = "they have changed imported keys, or added more than 64 keys";

pub(super) struct Steps {
    pub(super) cluster: Cluster,
    pub(super) replaces: bool,
    /// Whether `replaces` applies to keys. It ends when this process copies the source a second
    /// time, because the keys that clients have written since the first copy then count as old.
    pub(super) replaces_keys: bool,
    /// The function libraries as this process has left them, once it has a complete copy.
    pub(super) libraries: Option<Libraries>,
    /// Whether the next copy deletes every earlier import, whatever its source.
    pub(super) replaces_all: bool,
    /// Whether commands are replayed, so that nothing may expire.
    pub(super) replays: bool,
    /// The writes of the next step.
    pub(super) batches: Batches,
    /// The source's replication IDs, if known. They are recorded with each position.
    pub(super) history: String,
    pub(super) id: u64,
    /// The ID and token of each replaced import. Its record is deleted once this import has one.
    pub(super) replaced: Vec<(u64, u64)>,
    /// The token of each group's last step, or zero.
    tokens: Vec<u64>,
    has_stepped: bool,
    has_warned: bool,
}

impl Steps {
    pub(super) fn new(cluster: Cluster, id: u64, replays: bool, replaces: bool) -> Self {
        let limits = cluster.limits;
        Self {
            cluster,
            replaces,
            replaces_keys: replaces,
            libraries: None,
            replaces_all: false,
            replays,
            batches: Batches::new(limits),
            history: String::new(),
            id,
            replaced: Vec::new(),
            tokens: vec![0; limits.groups()],
            has_stepped: false,
            has_warned: false,
        }
    }

    /// Runs `work`, and repeats it if its first step is refused. The last step of a killed importer
    /// may commit after its successor has read the state.
    pub(super) fn attempt<T>(
        &mut self,
        mut work: impl FnMut(&mut Self) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        match work(self) {
            Err(error) if !self.has_stepped && error.is::<Refusal>() => work(self),
            result => result,
        }
    }

    pub(super) fn state(&mut self) -> anyhow::Result<CombinedState> {
        self.cluster.import_state(self.id)
    }

    /// Fails if clients have made writes that the cluster does not track by key.
    pub(super) fn refuse_client_writes(&mut self) -> anyhow::Result<()> {
        let is_written = self.state()?.record.is_some_and(|it| it.has_client_writes);
        ensure!(!is_written, Refusal::ClientWrites(WRITTEN.to_owned()));
        Ok(())
    }

    /// Warns once if clients have changed imported keys.
    pub(super) fn check_client_writes(&mut self) -> anyhow::Result<()> {
        if !self.has_warned && self.state()?.record.is_some_and(|it| it.has_client_writes) {
            self.has_warned = true;
            print_note(format_args!(
                "warning: clients are writing to the cluster: {WRITTEN}. The import will stop at \
                 the source's next write or expiry in the same database"
            ));
        }
        Ok(())
    }

    /// Runs `change` with the libraries that this process remembers.
    pub(super) fn with_libraries<T>(
        &mut self,
        change: impl FnOnce(&mut Libraries, &mut Cluster) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let libraries = match self.libraries.take() {
            Some(libraries) => libraries,
            None => Libraries::of(&mut self.cluster)?,
        };
        change(self.libraries.insert(libraries), &mut self.cluster)
    }

    /// Reads the state, and makes the next step follow the last recorded one.
    pub(super) fn take_over(&mut self) -> anyhow::Result<CombinedState> {
        let state = self.state()?;
        self.tokens = state.tokens();
        Ok(state)
    }

    /// Applies the collected writes, and records the position after them.
    pub(super) fn send(&mut self, kind: StepKind, position: &str) -> anyhow::Result<()> {
        self.send_each(kind, |_| position.to_owned())
    }

    pub(super) fn send_each(
        &mut self,
        kind: StepKind,
        position: impl Fn(usize) -> String,
    ) -> anyhow::Result<()> {
        self.send_step(kind, position).map(drop)
    }

    /// Applies the collected writes, and returns for each group the outcomes of the keys that it
    /// was asked to merge. A group has none if its answer was lost.
    pub(super) fn send_step(
        &mut self,
        kind: StepKind,
        position: impl Fn(usize) -> String,
    ) -> anyhow::Result<Vec<Vec<MergeOutcome>>> {
        let (id, token) = (self.id, RandomState::new().hash_one(&self.tokens) | 1);
        let (holds_expiry, replaces) = (self.replays, self.replaces_keys);
        let (batches, is_recorded) = (self.batches.take(), Cell::new(false));
        let (tokens, history) = (&self.tokens, &self.history);
        let applied = self.cluster.each(async |at, group| {
            let (expected, position) = (tokens[at], format!("{history}/{}", position(at)));
            // The first step of an interrupted import may not have reached this group.
            if expected == 0 && matches!(kind, StepKind::Undo | StepKind::Pause) {
                return Ok((0, Vec::new()));
            }
            let position = position.as_bytes();
            let step = Step { id, expected, token, kind, holds_expiry, replaces, position };
            apply(group, step, &batches.groups[at], &is_recorded).await.map(|it| (token, it))
        });
        self.has_stepped |= applied.is_ok() || is_recorded.get();
        let outcomes;
        (self.tokens, outcomes) = applied?.into_iter().unzip();
        Ok(outcomes)
    }

    /// Returns the token of the last step in one of the groups.
    fn token(&self) -> u64 {
        self.tokens.iter().copied().fold(0, u64::max)
    }

    /// Deletes the keys that earlier steps have written.
    pub(super) fn undo(&mut self, position: &str) -> anyhow::Result<()> {
        self.batches.flush();
        self.send(StepKind::Undo, position)
    }

    /// Keeps the record of a deleted import until [`Steps::end_replaced`]. Until then only that
    /// record tells a later run whether stale keys remain.
    pub(super) fn end_later(&mut self) {
        self.replaced.push((self.id, self.token()));
    }

    pub(super) fn end_replaced(&mut self) -> anyhow::Result<()> {
        self.replaced.drain(..).try_for_each(|(id, token)| self.cluster.end_import(id, token))
    }

    /// Deletes this import's record from the cluster.
    pub(super) fn end(&mut self) -> anyhow::Result<()> {
        self.cluster.end_import(self.id, self.token())
    }
}

/// Applies a step in one group. Sets `is_recorded` if the step was accepted but then failed.
async fn apply(
    group: &mut Group,
    step: Step<'_>,
    batch: &Batch,
    is_recorded: &Cell<bool>,
) -> anyhow::Result<Vec<MergeOutcome>> {
    let Step { id, expected, token, kind, .. } = step;
    let replies = group.call(step.encode(batch)).await?;
    match &replies[..] {
        [Reply::Ok, rest @ ..] if !matches!(rest.last(), Some(Reply::Error(_))) => {
            return Ok(rest.iter().filter_map(MergeOutcome::decode).collect());
        }
        [reply, ..] if *reply == TRANSACTION_OUT_OF_MEMORY => bail!(
            "the data exceeds the cluster's maxmemory. Raise the limit{}, then run the same \
             command again",
            if step.holds_expiry { "" } else { ", or add to cache-prefixes or cache-databases" }
        ),
        [error @ Reply::Error(_), ..] => return checked(error.clone()).map(|_| Vec::new()),
        // A command has failed, or the token check has refused the step, perhaps as a duplicate.
        _ => match state_in(group, id).await?.record.map(|record| (record.token, record.failure)) {
            Some((found, None)) if found == token => {}
            // A client's flush has followed the step. The next step reports that failure.
            Some((found, Some(_)))
                if found == token && kind == StepKind::Begin && batch.is_empty() => {}
            // A pause lets keys expire, which can fail the import at once.
            Some((found, Some(_))) if found == token && kind == StepKind::Pause => {}
            Some((found, Some(failure))) if found == token || found == expected => {
                if kind != StepKind::Undo || replies.len() > 1 {
                    is_recorded.set(is_recorded.get() || found == token);
                    ensure!(failure != IMPORT_EVICTED, Refusal::Evicted);
                    let failure = printable(&failure);
                    ensure!(
                        !failure.ends_with(Record::CLIENT_CONFLICT),
                        Refusal::ClientWrites(failure)
                    );
                    bail!(Refusal::Failed(failure));
                }
            }
            _ => bail!(Refusal::Superseded),
        },
    }
    Ok(Vec::new())
}
