//! Differential test of the two executors: apply, and the leader's speculation on a fork.
//!
//! Each generated batch is applied as a log entry to one keyspace. A second keyspace evaluates it
//! and applies only its effects. Replies, served clients and digests must be equal, except that:
//!
//! - The fork discards a transaction in which apply only refuses a command for one of our limits.
//! - The fork ends a pipeline where its replies fill their budget, so only that prefix is applied.
//! - The error for a read without working memory names different sizes.
//! - The fork serves blocked clients directly after SWAPDB, and apply later. No workload swaps.

use std::collections::BTreeSet;
use std::sync::Arc;

use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::command::{Batch, EntryHeader, Step, StepKind, is_discarded};
use raftkv_storage::keyspace::memory::{Reservation, WorkingMemory};
use raftkv_storage::keyspace::script::{Speculation, Waiters};
use raftkv_storage::keyspace::waits::{BlockedCall, is_nothing};
use raftkv_storage::keyspace::{Keyspace, Reply};

use crate::common::{batch, lacks_working_memory, parse, transaction};
use crate::keyspace_support::interpreter::Steps;
use crate::keyspace_support::{Db, Random, seed, show};

/// The working memory of an entry, on nodes with a small memory limit.
const WORKING_MEMORY_BYTES: usize = 64 << 20;
const DISCARDED: &str = "EXECABORT Transaction discarded because of: ";
const OUT_OF_MEMORY: &str = "OOM command not allowed";
const REPLIES_TOO_LARGE: &str = "transaction replies exceed";
/// The outcomes that are not error replies.
const SHORTENED: &str = "shortened pipeline";
const SERVED: &str = "served client";

/// Commands are separated by `; `. In each, `?` stands for a random key, and `@` for many keys.
#[derive(Default)]
struct Workload<'a> {
    maxmemory: u64,
    value_bytes_max: Option<u32>,
    set_up: &'a str,
    commands: &'a str,
    blocking_commands: &'a str,
}

struct Comparison {
    applying: Keyspace,
    evaluating: Keyspace,
    index: u64,
    header: EntryHeader,
    blocked: Vec<BlockedCall>,
    /// The errors and other outcomes so far, which show what the workload has reached.
    outcomes: BTreeSet<String>,
}

/// The replies to a batch, and those to the blocked calls that it has served, by position.
type Replies = (Vec<Reply>, Vec<(usize, Reply)>);

impl Comparison {
    fn new(workload: &Workload<'_>) -> Self {
        let [applying, evaluating] = [(); 2].map(|()| {
            let mut db = Db::upgraded();
            db.execute(batch(workload.set_up));
            db.execute(AdminEntry::DefaultMaxmemory(1 << 20).batch());
            db.execute(AdminEntry::SetMaxmemory(Some(workload.maxmemory)).batch());
            db
        });
        let value_bytes_max = workload.value_bytes_max.unwrap_or(EntryHeader::VALUE_BYTES_MAX);
        Self {
            index: applying.index,
            header: EntryHeader { value_bytes_max, ..EntryHeader::new(applying.now, 0) },
            applying: applying.keyspace,
            evaluating: evaluating.keyspace,
            blocked: Vec::new(),
            outcomes: BTreeSet::new(),
        }
    }

    /// Blocks a client, unless there is data for it.
    fn block(&mut self, line: &str) {
        let call = BlockedCall::from(parse(line));
        if call.queues().iter().all(|queue| self.applying.available(queue) == Ok(0)) {
            self.blocked.push(call);
        }
    }

    fn evaluate(&mut self, mut batch: Batch) -> Replies {
        // The reads of a pipeline may use half of the node's working memory.
        let memory = Arc::new(WorkingMemory::new(2 * WORKING_MEMORY_BYTES));
        batch.set_reservation(Reservation::new(&memory));
        let (mut fork, mut waiters) = (Speculation::new(&self.evaluating), Waiters::default());
        self.blocked.iter().for_each(|call| waiters.push(call.clone(), call.queues()));
        fork.swap_waiters(&mut waiters);
        let evaluated = fork.evaluate(&batch, self.index, self.header, 1 << 20, &mut Steps);
        fork.swap_waiters(&mut waiters);
        match evaluated.effects.and_then(|effects| effects.into_parts(self.header).1) {
            Some(payload) => self.evaluating.apply_without_replies(self.index, &payload),
            None => self.evaluating.skip_to(self.index),
        }
        let mut served = waiters.take_served();
        served.sort_by_key(|(position, _)| *position);
        (evaluated.replies, served)
    }

    fn apply(&mut self, mut batch: Batch) -> Replies {
        let count = batch.len();
        if !self.blocked.is_empty() {
            batch.serve(&self.blocked);
        }
        let payload = batch.into_parts(self.header).1.unwrap();
        let mut replies = self.applying.apply(self.index, &payload);
        let calls = replies.split_off(count).into_iter().enumerate();
        (replies, calls.filter(|(_, reply)| !is_nothing(reply)).collect())
    }

    /// Runs a batch on both sides. Returns false if the keyspaces now differ by design.
    fn compare(&mut self, lines: &[String], is_atomic: bool, is_joined: bool) -> bool {
        let context = format!("{lines:?}, atomic: {is_atomic}, joined: {is_joined}");
        let build = if is_atomic { transaction } else { batch };
        let mut request = build(&lines.join("; "));
        if is_joined {
            request = Batch::join(vec![Step::new(request, StepKind::Commands)]);
        }
        self.index += 1;
        let (replies, served) = self.evaluate(request);
        self.outcomes.extend(replies.iter().filter(|it| matches!(it, Reply::Error(_))).map(show));

        let mut prefix = lines[..replies.len()].to_vec();
        // A joined batch also ends at a smaller size, which apply does not know.
        let is_full = replies.len() < lines.len() && !is_joined;
        prefix.extend(is_full.then(|| "LRANGE none 0 -1".into()));
        let (mut expected, expected_served) = self.apply(build(&prefix.join("; ")));
        if is_full {
            assert!(has_error(&[expected.pop().unwrap()], REPLIES_TOO_LARGE), "{context}");
            self.outcomes.insert(SHORTENED.into());
        }
        if is_discarded(&replies) && !has_error(&replies, OUT_OF_MEMORY) {
            let reason = &show(&replies[0])[DISCARDED.len()..];
            assert!(has_error(&expected, reason) || is_discarded(&expected), "{context}: {reason}");
            assert_eq!(served, [], "{context}");
            return false;
        }
        for (position, (got, expected)) in replies.iter().zip(&expected).enumerate() {
            let is_equal =
                got == expected || lacks_working_memory(got) && lacks_working_memory(expected);
            assert!(is_equal, "{context}: {position}: {:.200}, {:.200}", show(got), show(expected));
        }
        assert_eq!(served, expected_served, "{context}, blocked: {:?}", self.blocked);
        for (position, _) in served.iter().rev() {
            self.blocked.remove(*position);
            self.outcomes.insert(SERVED.into());
        }
        let state = |keyspace: &Keyspace| (keyspace.view().digest(), keyspace.used_memory());
        assert_eq!(state(&self.evaluating), state(&self.applying), "{context}");
        true
    }
}

fn has_error(replies: &[Reply], part: &str) -> bool {
    replies.iter().any(|reply| matches!(reply, Reply::Error(_)) && show(reply).contains(part))
}

fn draw(commands: &str, random: &mut Random) -> String {
    let command = random.pick(&commands.split("; ").collect::<Vec<_>>());
    let words = command.split(' ').map(|word| match word {
        "?" => random.pick(&["a", "b", "c"]).into(),
        "@" => ["many"; 2000].join(" "),
        word => word.to_owned(),
    });
    words.collect::<Vec<_>>().join(" ")
}

/// Compares `episodes` short runs, and checks that an outcome starts with each of `expected`.
fn check(workload: &Workload<'_>, episodes: usize, expected: &[&str]) {
    let (mut random, mut outcomes) = (Random(seed()), BTreeSet::new());
    for _ in 0..episodes {
        let mut comparison = Comparison::new(workload);
        for _ in 0..8 {
            for _ in 0..random.below(3) * usize::from(!workload.blocking_commands.is_empty()) {
                comparison.block(&draw(workload.blocking_commands, &mut random));
            }
            // Leading reads would bypass the log, and have their own limits.
            let mut lines = vec!["DEL none".to_owned()];
            lines.extend((0..=random.below(8)).map(|_| draw(workload.commands, &mut random)));
            if !comparison.compare(&lines, random.coin(), random.coin()) {
                break;
            }
        }
        outcomes.extend(comparison.outcomes);
    }
    for start in expected {
        assert!(outcomes.iter().any(|it| it.starts_with(start)), "no {start:?} in {outcomes:#?}");
    }
}

#[test]
fn executors_agree_on_the_memory_limit() {
    let workload = Workload {
        maxmemory: 1200,
        value_bytes_max: Some(256),
        set_up: &format!("RPUSH list{}", " element".repeat(60)),
        commands: "SETRANGE ? 200 x; SET ? v; DEL ?; DEL ? ?; COPY list ? REPLACE; COPY ? ?; \
                   RPUSH ? x y z; SORT list ALPHA STORE ?; LPOP ?; STRLEN ?; LRANGE ? 0 -1; \
                   LMOVE list ? LEFT RIGHT; LTRIM ? 1 -1",
        blocking_commands: "BLPOP ? 0; BLMOVE ? ? LEFT RIGHT 0",
    };
    check(&workload, 60, &[OUT_OF_MEMORY, &format!("{DISCARDED}{OUT_OF_MEMORY}"), SERVED]);
}

#[test]
fn executors_agree_on_the_value_limit() {
    let workload = Workload {
        value_bytes_max: Some(64),
        commands: "SETRANGE ? 60 xx; SETRANGE ? 63 xx; APPEND ? xx; SETBIT ? 511 1; \
                   SETBIT ? 512 1; GET ?; GETRANGE ? 1 5; DEL ?; RPUSH ? x",
        ..Workload::default()
    };
    check(&workload, 40, &["ERR string exceeds", &format!("{DISCARDED}string exceeds")]);
}

#[test]
fn executors_agree_on_working_memory() {
    let members: Vec<_> = (0..1000).map(|number| number.to_string()).collect();
    let workload = Workload {
        maxmemory: 1 << 20,
        set_up: &format!("SADD many {}", members.join(" ")),
        commands: "ZUNIONSTORE ? 2000 @; ZUNION 2000 @; ZUNIONSTORE ? 2 ? ?; \
                   ZINCRBY ? 1 m; ZPOPMIN ?; ZRANGE ? 0 -1; DEL ?; SCARD many",
        ..Workload::default()
    };
    let read = "OOM command needs more working memory (";
    let write = "OOM command needs more working memory than";
    let discarded = [read, OUT_OF_MEMORY].map(|reason| format!("{DISCARDED}{reason}"));
    check(&workload, 30, &[read, write, &discarded[0], &discarded[1]]);
}

#[test]
fn executors_agree_on_the_reply_budget() {
    // Three of the long replies exceed the budget of 32 MiB. They share the stored member.
    let workload = Workload {
        maxmemory: 1 << 20,
        set_up: &format!("SADD long {}", "x".repeat(16 << 10)),
        commands: "SRANDMEMBER long -700; SRANDMEMBER long -700; RPUSH ? x; LRANGE ? 0 -1",
        ..Workload::default()
    };
    check(&workload, 15, &[SHORTENED, &format!("{DISCARDED}{REPLIES_TOO_LARGE}")]);
}

#[test]
fn executors_serve_the_same_blocked_clients() {
    let workload = Workload {
        set_up: "XGROUP CREATE s g $ MKSTREAM",
        commands: "RPUSH ? x; LPUSH ? y z; LPOP ?; LRANGE ? 0 -1; LMOVE ? ? LEFT LEFT; DEL ?; \
                   RENAME ? ?; ZADD ? 1 m 2 n; ZCARD ?; SET ? v; XADD s * f v; XPENDING s g; \
                   XGROUP DESTROY s g; XGROUP CREATE s g $ MKSTREAM",
        blocking_commands: "BLPOP ? 0; BRPOP ? ? 0; BLMOVE ? ? LEFT RIGHT 0; BZPOPMIN ? ? 0; \
                            BLMPOP 0 2 ? ? LEFT COUNT 2; XREADGROUP GROUP g c BLOCK 0 STREAMS s >",
        ..Workload::default()
    };
    check(&workload, 60, &[SERVED]);
}
