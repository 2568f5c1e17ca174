//! A leader without Raft: evaluates each request speculatively, and commits its effects at once.

use std::sync::Arc;

use raftkv_frontends::backend::Services;
use raftkv_frontends::resp::encode::{Protocol, encode};
use raftkv_frontends::script_monitor::ScriptMonitor;
use raftkv_lua::Engine;
use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::command::{Batch, EntryHeader, lookup};
use raftkv_storage::keyspace::script::Speculation;
use raftkv_storage::keyspace::{FeatureLevel, Keyspace, Reply};

const STAMP: EntryHeader =
    EntryHeader { time_ms: 1_700_000_000_000, seed: 1, value_bytes_max: 1 << 20 };
const ENTRY_BYTES_MAX: usize = 2 << 20;

pub(crate) struct Leader {
    pub(crate) keyspace: Keyspace,
    pub(crate) monitor: Arc<ScriptMonitor>,
    pub(crate) stamp: EntryHeader,
    engine: Engine,
}

impl Leader {
    pub(crate) fn new() -> Self {
        Self::at(FeatureLevel::V3)
    }

    pub(crate) fn at(level: FeatureLevel) -> Self {
        let mut leader = Self::of(Keyspace::default());
        leader.commit(AdminEntry::Upgrade(level).batch());
        leader
    }

    /// Starts a new engine. Session commands reply with their name.
    pub(crate) fn of(keyspace: Keyspace) -> Self {
        let monitor = Arc::new(ScriptMonitor::default());
        monitor.set_time_limit_ms(120_000);
        let services = Services::new(Arc::default(), Arc::default(), monitor.clone());
        let engine = Engine::new(&services, Box::new(|spec, _| Reply::bulk(spec.name)));
        Self { keyspace, monitor, stamp: STAMP, engine }
    }

    pub(crate) fn commit(&mut self, batch: Batch) {
        self.keyspace.apply(self.keyspace.applied() + 1, &batch.into_parts(self.stamp).1.unwrap());
    }

    /// Evaluates a command without committing it. Returns the reply, effects and resulting digest.
    pub(crate) fn speculate(&mut self, words: &[impl AsRef<[u8]>]) -> (Reply, Option<Batch>, u128) {
        let (reply, effects, fork) = self.evaluate(words);
        (reply, effects, fork.tip().view().digest())
    }

    /// As [`Leader::reply`], without the digests that walk over all data.
    pub(crate) fn run(&mut self, words: &[impl AsRef<[u8]>]) -> Reply {
        let (reply, effects, fork) = self.evaluate(words);
        drop(fork);
        effects.into_iter().for_each(|effects| self.commit(effects));
        reply
    }

    fn evaluate(&mut self, words: &[impl AsRef<[u8]>]) -> (Reply, Option<Batch>, Speculation) {
        let words: Vec<&[u8]> = words.iter().map(AsRef::as_ref).collect();
        let mut batch = Batch::new();
        batch.push(lookup(words[0]).unwrap(), &words[1..]);
        let (mut fork, index) = (Speculation::new(&self.keyspace), self.keyspace.applied() + 1);
        let mut result =
            fork.evaluate(&batch, index, self.stamp, ENTRY_BYTES_MAX, &mut self.engine);
        (result.replies.remove(0), result.effects, fork)
    }

    pub(crate) fn reply(&mut self, words: &[impl AsRef<[u8]>]) -> Reply {
        let (reply, effects, digest) = self.speculate(words);
        effects.into_iter().for_each(|effects| self.commit(effects));
        assert_eq!(self.keyspace.view().digest(), digest, "the effects must reproduce the fork");
        reply
    }

    /// Returns the reply in RESP3 on one line, without the lengths of bulk strings.
    pub(crate) fn call(&mut self, words: &[impl AsRef<[u8]>]) -> String {
        let mut output = bytes::BytesMut::new();
        encode(self.reply(words), Protocol::Resp3, &mut output);
        let text = String::from_utf8_lossy(&output);
        text.lines().filter(|line| !line.starts_with('$')).collect::<Vec<_>>().join(" ")
    }

    pub(crate) fn eval(&mut self, script: &str) -> String {
        self.call(&["EVAL", script, "0"])
    }

    #[track_caller]
    pub(crate) fn assert_replies(&mut self, cases: &[(&str, &str)]) {
        for (script, expected) in cases {
            assert_eq!(self.eval(script), *expected, "{script}");
        }
    }

    #[track_caller]
    pub(crate) fn assert_error(&mut self, words: &[&str], part: &str) {
        let reply = self.call(words);
        assert!(reply.starts_with('-') && reply.contains(part), "{words:?}: {reply}");
    }

    #[track_caller]
    pub(crate) fn assert_fails(&mut self, script: &str, part: &str) {
        self.assert_error(&["EVAL", script, "0"], part);
    }
}
