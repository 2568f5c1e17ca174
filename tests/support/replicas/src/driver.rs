//! Runs requests through a leader and a follower, with the calls that a node makes for them.
//!
//! This is the entry point of the generated commands and of the fuzz targets. Unlike a direct call
//! of `Keyspace::apply`, it includes the estimates of memory and cost, dry runs, the work of worker
//! threads, the forks of the script thread, and the follower's apply.
//!
//! A replica catches the panic of a command. Every method here panics if that has happened.

use std::sync::Arc;

use raftkv_replica::limits::Limits;
use raftkv_replica::{Input, Outcome, RequestId};
use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::command::{Batch, Spec, lookup};
use raftkv_storage::keyspace::memory::{Reservation, WorkingMemory};
use raftkv_storage::keyspace::script::{Aborted, Host, Interpreter};
use raftkv_storage::keyspace::waits::{BlockedCall, Call};
use raftkv_storage::keyspace::{FeatureLevel, Keyspace, Reply, panics};
use raftkv_storage::types::NodeId;

use crate::{Cluster, Shorthands};

const WORKING_MEMORY_BYTES: usize = 4 << 20;
const FEED_BYTES: usize = 64 << 10;
/// A follower applies all but the smallest entries on a worker thread.
const FOLLOWER_ENTRIES_ON_LOOP: usize = 32;

/// A cluster of two nodes that runs one request at a time.
pub struct Driver {
    cluster: Cluster,
    leader: NodeId,
    working_memory: Arc<WorkingMemory>,
    interpreter: Box<dyn Interpreter>,
    /// The number of panics that this process had caught before.
    earlier_panics: u64,
}

/// The interpreter of a driver that has no script engine.
struct NoScripts;

impl Interpreter for NoScripts {
    fn execute(
        &mut self,
        _: &'static Spec,
        _: &[&[u8]],
        _: &mut Host<'_>,
    ) -> Result<Reply, Aborted> {
        Ok(Reply::error("ERR this test has no script engine"))
    }
}

impl Driver {
    /// Starts an empty cluster with the default limits, and without scripts.
    pub fn new(level: FeatureLevel) -> Self {
        Self::with(level, Limits::default(), Box::new(NoScripts))
    }

    /// Starts an empty cluster whose leader has these limits.
    pub fn with(level: FeatureLevel, limits: Limits, interpreter: Box<dyn Interpreter>) -> Self {
        let earlier_panics = caught_panics();
        let (mut cluster, leader) = Cluster::new(&["A", "B"]).elected();
        let follower = cluster.others(leader)[0];
        let follower_limits = limits.with_entries_on_loop(FOLLOWER_ENTRIES_ON_LOOP);
        for (id, limits) in [(leader, limits), (follower, follower_limits)] {
            cluster.configure(id, |replica| replica.with_limits(limits));
            cluster.replica(id).want_changes(true);
        }
        cluster.replica(follower).record_feed(FEED_BYTES);
        // The follower then applies each entry before the next request.
        cluster.replica(leader).handle(Input::Eager(follower, true));
        // The leader uses forks only once it has seen an idle script thread.
        cluster.start_scripts(leader);
        let working_memory = Arc::new(WorkingMemory::new(WORKING_MEMORY_BYTES));
        let mut driver = Self { cluster, leader, working_memory, interpreter, earlier_panics };
        if level > FeatureLevel::V1 {
            driver.execute(AdminEntry::Upgrade(level).batch()).unwrap();
        }
        driver
    }

    /// Returns the leader's keyspace.
    pub fn keyspace(&self) -> &Keyspace {
        self.cluster.replicas[&self.leader].keyspace()
    }

    /// Runs one command, whose name is the first word.
    pub fn call(&mut self, words: &[&[u8]]) -> Reply {
        let mut batch = Batch::new();
        batch.push(lookup(words[0]).expect("the command is in the table"), &words[1..]);
        self.execute(batch).unwrap().pop().expect("a command has a reply")
    }

    /// Runs a batch to its end.
    pub fn execute(&mut self, mut batch: Batch) -> Outcome {
        if batch.may_need_reservation() {
            batch.set_reservation(Reservation::new(&self.working_memory));
            self.estimate_memory(&batch);
        }
        let request = self.cluster.submit_batch(self.leader, batch);
        for _ in 0..1_000 {
            if let Some(outcome) = self.settle(request) {
                return outcome;
            }
            match self.cluster.start_scripts(self.leader) {
                Some(work) => {
                    let done = work.run(&mut *self.interpreter, |_, _| false);
                    self.cluster.replica(self.leader).finish_scripts(done);
                }
                None => self.pass(10),
            }
        }
        panic!("the request has not ended");
    }

    /// Runs a blocking command. If it has no outcome yet, its client stays blocked.
    pub fn block(&mut self, spec: &'static Spec, args: &[&[u8]]) -> Option<Outcome> {
        let call = BlockedCall::from(Call::new(spec, args));
        self.estimate_memory(&Batch::attempt(&call));
        self.cluster.next += 1;
        let request = RequestId(self.cluster.next);
        self.cluster.replica(self.leader).block(request, call, 0, None);
        self.settle(request)
    }

    /// Advances the wall clocks, and runs one tick.
    pub fn pass(&mut self, milliseconds: u64) {
        for id in self.cluster.ids() {
            self.cluster.set_wall(id, self.cluster.wall_ms[&id] + milliseconds);
        }
        self.cluster.tick(1);
        self.assert_no_panic_was_caught();
    }

    /// Checks that both nodes have the same state, and that it survives a snapshot.
    pub fn finish(mut self) {
        self.pass(0);
        let mut bytes = Vec::new();
        self.keyspace().view().write_to(&mut bytes).unwrap();
        let loaded = Keyspace::read_from(&mut &bytes[..]).expect("a snapshot can be read");
        let digest = loaded.view().digest();
        for (id, replica) in &self.cluster.replicas {
            assert_eq!(replica.view().digest(), digest, "{id} differs from the leader's snapshot");
        }
    }

    fn estimate_memory(&self, batch: &Batch) {
        assert!(
            self.keyspace().estimate_memory(batch, WORKING_MEMORY_BYTES) <= WORKING_MEMORY_BYTES
        );
    }

    /// Runs the cluster until it is idle, and takes the request's outcome if it has one.
    fn settle(&mut self, request: RequestId) -> Option<Outcome> {
        self.cluster.settle();
        self.assert_no_panic_was_caught();
        let mut outcomes = self.cluster.outcomes.remove(&request)?;
        assert_eq!(outcomes.len(), 1, "a request ends once");
        outcomes.pop()
    }

    fn assert_no_panic_was_caught(&self) {
        if caught_panics() > self.earlier_panics {
            let site = panics::sites().pop().unwrap();
            panic!("a replica has caught a panic of {} at {}", site.command, site.panic);
        }
    }
}

fn caught_panics() -> u64 {
    panics::sites().iter().map(|site| site.count).sum()
}
