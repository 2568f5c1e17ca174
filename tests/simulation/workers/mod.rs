//! Workloads that the linearizability checker cannot model. Each has its own check.

mod backlog;
pub(crate) mod cache;
mod databases;
mod imports;
mod pipelines;
mod producers;
pub(crate) mod pubsub;
pub(crate) mod queues;
mod retries;
mod saboteur;
mod searches;
mod transactions;
mod types;
mod users;

use std::fmt;

use raftkv_storage::keyspace::command::{Batch, EntryHeader};
use raftkv_storage::keyspace::{Reply, View};
use raftkv_test_support::random::Random;

use crate::applications::{Applications, Encoder};
use crate::check::{Checks, violation};
use crate::commands::Commands;
use crate::plan::Plan;
use crate::world::World;
use backlog::Backlog;
use cache::Cacher;
use databases::Databases;
use imports::Importer;
use pipelines::Pipeliner;
use producers::Producer;
use pubsub::Publisher;
use queues::Queues;
use retries::Retrier;
use saboteur::Saboteur;
use searches::Searcher;
use transactions::Transactions;
use types::Types;
use users::Revoker;

/// The remainders modulo 100 of the seeds with access control. All are application runs. A change
/// invalidates the recorded seeds of planted bugs.
const REVOKER_SEEDS: [u64; 4] = [37, 57, 77, 96];
/// The remainders modulo 100 of the seeds with an import. Some have forwarding, and some membership
/// changes.
const IMPORTER_SEEDS: [u64; 6] = [5, 30, 36, 55, 63, 97];
/// The remainders modulo 100 of the seeds with idempotency keys. Half are application runs.
const RETRIER_SEEDS: [u64; 8] = [20, 29, 33, 38, 57, 77, 90, 96];
/// The remainders modulo 200 of the seeds with joined batches. Only application runs can run them.
const PIPELINER_SEEDS: [u64; 10] = [110, 112, 116, 117, 136, 150, 152, 156, 170, 176];
/// The remainders modulo 200 of the seeds with searches. None has an import, because each SWAPDB
/// would make the import fail.
const SEARCHER_SEEDS: [u64; 8] = [32, 58, 74, 104, 132, 157, 171, 190];
/// The remainders modulo 100 of the seeds with JSON documents.
const DOCUMENT_SEEDS: [u64; 8] = [18, 21, 32, 42, 53, 64, 79, 98];

/// The kinds of worker: clients that run one of these workloads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Work {
    /// Send commands of all data types; the replicas' states are compared.
    Types,
    /// Push and pop elements of lists, a sorted set and a stream, also with blocking commands.
    Queues,
    /// Transfer amounts and increment counters, in transactions.
    Transactions,
    /// Publish messages, some in the same transaction as an aborted script.
    Publisher,
    /// Move keys between databases.
    Databases,
    /// Grant and revoke permissions.
    Revoker,
    /// Send the steps of an import.
    Importer,
    /// Repeat writes under idempotency keys.
    Retrier,
    /// Send mixed pipelines as joined batches.
    Pipeliner,
    /// Feed and read the queues with joined batches.
    Producer,
    /// Only take elements from the queues.
    Consumer,
    /// Change indexed hashes, and search them.
    Searcher,
    /// Overflow the declared cache.
    Cacher,
    /// Drain queues while memory is full.
    Backlog,
    /// Send commands that panic.
    Saboteur,
}

impl Work {
    pub(crate) const ALL: [Self; 15] = [
        Self::Types,
        Self::Queues,
        Self::Transactions,
        Self::Publisher,
        Self::Databases,
        Self::Revoker,
        Self::Importer,
        Self::Retrier,
        Self::Pipeliner,
        Self::Producer,
        Self::Consumer,
        Self::Searcher,
        Self::Cacher,
        Self::Backlog,
        Self::Saboteur,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Types => "Types",
            Self::Queues => "Queues",
            Self::Transactions => "Transactions",
            Self::Publisher => "Publisher",
            Self::Databases => "Databases",
            Self::Revoker => "Revoker",
            Self::Importer => "Importer",
            Self::Retrier => "Retrier",
            Self::Pipeliner => "Pipeliner",
            Self::Producer => "Producer",
            Self::Consumer => "Consumer",
            Self::Searcher => "Searcher",
            Self::Cacher => "Cacher",
            Self::Backlog => "Backlog",
            Self::Saboteur => "Saboteur",
        }
    }

    /// Draws the workers of a run. Each kind is usually absent, and otherwise has a few clients.
    pub(crate) fn draw(seed: u64) -> Vec<Self> {
        let mut random = Random::for_part(seed, "work");
        let mut drawn = Vec::new();
        for (work, counts) in Self::ALL.into_iter().zip([[1, 2], [2, 4], [2, 3]]) {
            if random.one_in(4) {
                drawn.extend((0..random.pick(&counts)).map(|_| work));
            }
        }
        if Applications::draw(seed).is_some() {
            for work in [Self::Queues, Self::Publisher, Self::Databases] {
                if !drawn.contains(&work) && random.one_in(2) {
                    drawn.extend([work; 2]);
                }
            }
        }
        if REVOKER_SEEDS.contains(&(seed % 100)) {
            drawn.extend([Self::Revoker; 3]);
        }
        if IMPORTER_SEEDS.contains(&(seed % 100)) {
            // Each SWAPDB would make the import fail.
            drawn.retain(|work| *work != Self::Databases);
            drawn.push(Self::Importer);
        }
        if RETRIER_SEEDS.contains(&(seed % 100)) {
            drawn.extend([Self::Retrier; 2]);
        }
        if PIPELINER_SEEDS.contains(&(seed % 200)) {
            drawn.extend([Self::Pipeliner; 2]);
        }
        if SEARCHER_SEEDS.contains(&(seed % 200)) {
            drawn.extend([Self::Searcher; 2]);
        }
        if has_documents(seed) {
            drawn.extend([Self::Types; 2]);
        }
        drawn
    }
}

fn has_documents(seed: u64) -> bool {
    DOCUMENT_SEEDS.contains(&(seed % 100))
}

/// How a request has ended, as far as its client knows.
pub(crate) enum Heard<'a> {
    Done(&'a [Reply]),
    Refused,
    Unknown,
}

/// The state of one worker.
#[derive(Debug)]
pub(crate) enum Worker {
    Types(Types),
    Queues(Queues),
    Transactions(Transactions),
    Publisher(Publisher),
    Databases(Databases),
    Revoker(Revoker),
    Importer(Importer),
    Retrier(Retrier),
    Pipeliner(Pipeliner),
    Producer(Producer),
    Searcher(Searcher),
    Cacher(Cacher),
    Backlog(Backlog),
    Saboteur(Saboteur),
}

impl Worker {
    pub(crate) fn new(work: Work, plan: &Plan, at: usize) -> Self {
        let random = Random::for_part(plan.seed, &format!("worker {at}"));
        match work {
            Work::Types => Self::Types(Types::new(random, has_documents(plan.seed))),
            Work::Queues => Self::Queues(Queues::new(random, at)),
            Work::Transactions => Self::Transactions(Transactions::new(random)),
            Work::Publisher => Self::Publisher(Publisher::new(random, at)),
            Work::Databases => Self::Databases(Databases::new(random)),
            Work::Revoker => Self::Revoker(Revoker::new(random)),
            Work::Importer => Self::Importer(Importer::new(random, at as u64, plan)),
            Work::Pipeliner => Self::Pipeliner(Pipeliner::new(random, at, plan)),
            Work::Producer => Self::Producer(Producer::new(random, at)),
            Work::Consumer => Self::Queues(Queues::consumer(random, at)),
            Work::Searcher => Self::Searcher(Searcher::new(random)),
            Work::Backlog => Self::Backlog(Backlog::new(random)),
            Work::Saboteur => Self::Saboteur(Saboteur::new(random, at)),
            Work::Cacher => Self::Cacher(Cacher::new(random, plan)),
            Work::Retrier => Self::Retrier(Retrier::new(random, at as u64)),
        }
    }

    /// Returns the worker's next request.
    pub(crate) fn next(&mut self, checks: &mut Checks) -> Commands {
        match self {
            Self::Types(types) => types.next(),
            Self::Queues(queues) => queues.next(&mut checks.queues),
            Self::Transactions(transactions) => transactions.next(),
            Self::Publisher(publisher) => publisher.next(),
            Self::Databases(databases) => databases.next(),
            Self::Revoker(revoker) => revoker.next(),
            Self::Importer(importer) => importer.next(),
            Self::Retrier(retrier) => retrier.next(),
            Self::Pipeliner(pipeliner) => pipeliner.next(),
            Self::Searcher(searcher) => searcher.next(),
            Self::Cacher(cacher) => cacher.next(),
            Self::Backlog(backlog) => backlog.next(),
            Self::Saboteur(saboteur) => saboteur.next(),
            Self::Producer(producer) => producer.next(&mut checks.queues),
        }
    }

    /// Checks and records the outcome of the worker's last request.
    pub(crate) fn hears(&mut self, checks: &mut Checks, heard: &Heard<'_>) {
        match self {
            Self::Types(types) => types.hears(heard),
            Self::Publisher(publisher) => publisher.hears(heard),
            Self::Databases(databases) => databases.hears(heard),
            Self::Revoker(revoker) => revoker.hears(heard),
            Self::Importer(importer) => importer.hears(heard),
            // Idempotency keys expire after a day.
            Self::Retrier(_) if checks.ttls.spans_a_day() => {}
            Self::Retrier(retrier) => retrier.hears(heard),
            Self::Pipeliner(pipeliner) => pipeliner.hears(heard),
            Self::Searcher(searcher) => searcher.hears(heard),
            Self::Cacher(cacher) => cacher.hears(heard),
            Self::Backlog(backlog) => backlog.hears(heard),
            Self::Saboteur(saboteur) => saboteur.hears(heard),
            Self::Producer(producer) => producer.hears(&mut checks.queues, heard),
            Self::Queues(queues) => queues.hears(&mut checks.queues, heard),
            Self::Transactions(transactions) => {
                transactions.hears(&mut checks.transactions, heard);
            }
        }
    }

    pub(crate) fn tally(&self) -> Tally {
        match self {
            Self::Types(_)
            | Self::Publisher(_)
            | Self::Databases(_)
            | Self::Revoker(_)
            | Self::Pipeliner(_)
            | Self::Cacher(_)
            | Self::Backlog(_)
            | Self::Saboteur(_)
            | Self::Producer(_) => Tally::default(),
            Self::Queues(queues) => queues.tally,
            Self::Transactions(transactions) => transactions.tally,
            Self::Importer(importer) => importer.tally,
            Self::Retrier(retrier) => retrier.tally,
            Self::Searcher(searcher) => Tally { searches: searcher.searches, ..Tally::default() },
        }
    }
}

/// Coverage counters of the workers. A check proves something only if each of these outcomes
/// occurs.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Tally {
    /// Blocking commands that returned data.
    pub(crate) served: u64,
    /// Blocking commands that returned no data.
    pub(crate) in_vain: u64,
    /// Transactions under WATCH that were executed.
    pub(crate) executed: u64,
    /// Transactions under WATCH that were aborted.
    pub(crate) aborted: u64,
    /// Acknowledged steps of imports.
    pub(crate) import_steps: u64,
    /// Steps whose repetition was refused, because an attempt without a reply had applied.
    pub(crate) recovered_steps: u64,
    /// Keyed writes that were answered after an attempt with an unknown outcome.
    pub(crate) retried_keys: u64,
    /// Searches that were compared with a scan.
    pub(crate) searches: u64,
}

impl Tally {
    pub(crate) fn add(&mut self, other: Self) {
        self.served += other.served;
        self.in_vain += other.in_vain;
        self.executed += other.executed;
        self.aborted += other.aborted;
        self.import_steps += other.import_steps;
        self.recovered_steps += other.recovered_steps;
        self.retried_keys += other.retried_keys;
        self.searches += other.searches;
    }

    pub(crate) fn is_complete(&self) -> bool {
        let Self {
            served,
            in_vain,
            executed,
            aborted,
            import_steps,
            recovered_steps,
            retried_keys,
            searches,
        } = *self;
        ![served, in_vain, executed, aborted, import_steps, recovered_steps, retried_keys]
            .contains(&0)
            && searches > 0
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            served,
            in_vain,
            executed,
            aborted,
            import_steps,
            recovered_steps,
            retried_keys,
            searches,
        } = self;
        write!(
            formatter,
            "{served} that waited were served and {in_vain} not, \
             {executed} transactions on watched keys executed and {aborted} not, \
             {import_steps} import steps acknowledged and {recovered_steps} recovered, \
             {retried_keys} keyed writes retried, {searches} searches compared with a scan"
        )
    }
}

/// Reads from a view, as a client would.
pub(crate) fn read(view: &View, commands: &Commands) -> Vec<Reply> {
    read_batch(view, commands.batch(&mut Encoder::plain()))
}

fn read_batch(view: &View, batch: Batch) -> Vec<Reply> {
    let (reads, payload) = batch.into_parts(EntryHeader::new(0, 0));
    assert!(payload.is_none(), "what only reads");
    view.read(&reads, 0)
}

impl World {
    /// Runs the workloads' final checks, once all servers have converged.
    pub(crate) fn check_work(&mut self) {
        let processes = self.servers.iter().filter_map(|server| server.process.as_ref());
        let views: Vec<View> = processes.map(|process| process.replica.view()).collect();
        let Some((first, others)) = views.split_first() else { return };
        self.checks.queues.ends(&queues::left(first));
        self.connections.check_end(first);
        self.proxies.iter().for_each(|proxies| proxies.check_end(first));
        transactions::check_end(&mut self.checks.transactions, first);
        for client in &self.clients {
            match &client.worker {
                Some(Worker::Importer(importer)) => importer.check_end(first),
                Some(Worker::Searcher(searcher)) => searcher.check_end(&views),
                Some(Worker::Saboteur(saboteur)) => saboteur.check_end(first),
                Some(Worker::Cacher(_)) => cache::check_end(first),
                _ => {}
            }
        }
        let told = types::told(first);
        for other in others {
            let told_too = types::told(other);
            let differs = told.iter().zip(&told_too).find(|(first, other)| first != other);
            if differs.is_some() || told.len() != told_too.len() {
                violation!("equal states", "replies differ: {differs:?}");
            }
        }
    }
}
