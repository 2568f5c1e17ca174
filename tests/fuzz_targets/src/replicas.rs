//! Sends a target's commands through a leader and a follower, as the generated commands go.
//!
//! The targets check their results on a bare keyspace, whose clock and entries they control. That
//! skips the code that a node runs before and around the apply, such as the cost estimate.

use raftkv_storage::keyspace::FeatureLevel;
use raftkv_storage::keyspace::command::{Args, Batch, lookup};
use raftkv_test_replicas::driver::Driver;
use raftkv_test_support::keyspace::push;

pub(crate) struct Replicas(Driver);

impl Default for Replicas {
    fn default() -> Self {
        Self(Driver::new(FeatureLevel::LATEST))
    }
}

impl Replicas {
    /// Runs one command, whose name is the first word.
    pub(crate) fn call(&mut self, words: &[&[u8]]) {
        let mut batch = Batch::new();
        push(&mut batch, words);
        self.send(&batch);
    }

    /// Runs those commands of a batch that a client can send.
    pub(crate) fn send(&mut self, batch: &Batch) {
        let (mut public, mut args) = (Batch::new(), Args::default());
        if batch.is_atomic() {
            public.set_atomic();
        }
        for mut commands in batch.commands() {
            while let Ok(Some(spec)) = commands.next(&mut args) {
                if lookup(spec.name.as_bytes()).is_some() && spec.accepts(args.len()) {
                    public.select(commands.db());
                    public.push(spec, args.from(0));
                }
            }
        }
        self.0.execute(public).expect("a healthy cluster answers");
    }

    /// Checks that the replicas are equal.
    pub(crate) fn finish(self) {
        self.0.finish();
    }
}
