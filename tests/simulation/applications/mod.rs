//! Application runs: those that add forwarding, scripts, databases and pub/sub.
//!
//! Their requests are those of the other runs in another form, so the same checks apply. Any
//! command may be sent as a script, and the keys of the history are spread over databases.

pub(crate) mod interpreter;

use std::fmt;

use raftkv_storage::keyspace::DbIndex;
use raftkv_storage::keyspace::command::{Batch, Spec, lookup};
use raftkv_test_support::random::Random;

/// The remainders modulo 20 of the seeds of application runs. A change invalidates the recorded
/// seeds of planted bugs.
const SEEDS: [u64; 4] = [10, 12, 16, 17];
/// The number of history keys that share one name, each in its own database.
const DATABASES: u32 = 4;

/// The features of an application run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Applications {
    pub(crate) forwards: bool,
    /// The share of commands that are sent as scripts.
    pub(crate) scripts_per_mille: u64,
}

impl Applications {
    pub(crate) fn draw(seed: u64) -> Option<Self> {
        let mut random = Random::for_part(seed, "applications");
        SEEDS.contains(&(seed % 20)).then(|| Self {
            forwards: !random.one_in(4),
            scripts_per_mille: random.pick(&[0, 100, 500, 900]),
        })
    }
}

/// Chooses the form in which commands are sent.
#[derive(Debug)]
pub(crate) struct Encoder {
    random: Random,
    scripts_per_mille: u64,
    /// Whether the keys are spread over several databases.
    spreads_keys: bool,
}

impl Encoder {
    pub(crate) fn new(seed: u64, applications: Option<Applications>) -> Self {
        Self {
            random: Random::for_part(seed, "encoder"),
            scripts_per_mille: applications.map_or(0, |drawn| drawn.scripts_per_mille),
            spreads_keys: true,
        }
    }

    /// Returns an encoder that changes nothing.
    pub(crate) fn plain() -> Self {
        Self { spreads_keys: false, ..Self::new(0, None) }
    }

    /// Returns the database and name of a key of the history.
    pub(crate) fn locate(&self, key: u32) -> (DbIndex, Vec<u8>) {
        let db = if self.spreads_keys { key % DATABASES } else { 0 };
        (DbIndex::new(db).unwrap(), format!("key{}", key - db).into_bytes())
    }

    /// Adds a command, or a script with the same effect and reply.
    pub(crate) fn push(&mut self, batch: &mut Batch, spec: &'static Spec, args: &[&[u8]]) {
        if spec.is_scripting() || !self.random.per_mille(self.scripts_per_mille) {
            return batch.push(spec.in_effect(args), args);
        }
        let script = if spec.name == "incrby" { "add" } else { "call" };
        let prefix = [script, "0", spec.name].map(str::as_bytes);
        batch.push(lookup(b"eval").unwrap(), &[&prefix, args].concat());
    }
}

/// Counts the rare cases that the runs must reach.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Coverage {
    pub(crate) retried_writes: u64,
    pub(crate) retried_pops: u64,
    pub(crate) compared_tips: u64,
    pub(crate) deposed_jobs: u64,
    /// The entries in which a pipeline has served blocked clients between its steps.
    pub(crate) serving_pipelines: u64,
    pub(crate) messages: u64,
    /// The watches that were resumed within the events of an entry.
    pub(crate) split_entries: u64,
    /// The reads of evicted entries, and the starts that applied entries straight from the disk.
    pub(crate) log_reads: u64,
    pub(crate) replays: u64,
    pub(crate) archived_entries: u64,
    /// The batches that followed another of their connection: directly, and through a router.
    pub(crate) overlapping: [u64; 2],
}

impl Coverage {
    pub(crate) fn add(&mut self, other: Self) {
        self.retried_writes += other.retried_writes;
        self.retried_pops += other.retried_pops;
        self.compared_tips += other.compared_tips;
        self.deposed_jobs += other.deposed_jobs;
        self.serving_pipelines += other.serving_pipelines;
        self.messages += other.messages;
        self.split_entries += other.split_entries;
        self.log_reads += other.log_reads;
        self.replays += other.replays;
        self.archived_entries += other.archived_entries;
        self.overlapping = [0, 1].map(|at| self.overlapping[at] + other.overlapping[at]);
    }

    pub(crate) fn is_complete(&self) -> bool {
        let Self {
            retried_writes,
            retried_pops,
            compared_tips,
            deposed_jobs,
            serving_pipelines,
            messages,
            split_entries,
            log_reads,
            replays,
            archived_entries,
            overlapping: [direct, routed],
        } = *self;
        ![retried_writes, retried_pops, compared_tips, deposed_jobs, messages, split_entries]
            .contains(&0)
            && log_reads.min(replays).min(serving_pipelines).min(archived_entries) > 0
            && direct.min(routed) > 0
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            retried_writes,
            retried_pops,
            compared_tips,
            deposed_jobs,
            serving_pipelines,
            messages,
            split_entries,
            log_reads,
            replays,
            archived_entries,
            overlapping: [direct, routed],
        } = self;
        write!(
            formatter,
            "{retried_writes} writes and {retried_pops} blocking pops retried, \
             {compared_tips} script states compared, {deposed_jobs} script jobs outlived their \
             leader, {serving_pipelines} pipelines served blocked clients, \
             {messages} messages delivered, {split_entries} watches resumed within an \
             entry, {log_reads} log reads, {replays} logs replayed from the disk, \
             {archived_entries} entries archived, {direct} direct and {routed} routed batches \
             followed one in flight"
        )
    }
}
