//! Full-queue workload: checks that consumers can free memory with ordinary commands when
//! `maxmemory` is exceeded.
//!
//! One client fills a list, a sorted set and a stream, and sets `maxmemory` below their size. It
//! then takes every job, and also acts as a producer that keeps trying. The limit must refuse every
//! request of the producer, and none of the consumer.

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::command::StepKind;
use raftkv_test_support::random::Random;

use super::Heard;
use crate::check::violation;
use crate::commands::{Commands, words};

const JOBS: usize = 20;

/// The requests that take one job off each queue. Only the first is a single command.
const TAKES: [&str; 3] = [
    "BLMOVE backlog:list backlog:active LEFT RIGHT 1",
    "INCR backlog:taken; ZPOPMIN backlog:zset",
    "XREADGROUP GROUP g c COUNT 1 STREAMS backlog:stream >; INCR backlog:taken",
];
const ADDS: [&str; 4] = [
    "RPUSH backlog:list job",
    "LPUSH backlog:list job; LTRIM backlog:list 0 0",
    "LPOP backlog:none; ZADD backlog:zset 0 job",
    "XADD backlog:stream MAXLEN 1 * f v",
];

/// The client's current request.
#[derive(Clone, Copy, Debug)]
enum Phase {
    Fill,
    SetLimit,
    Add,
    Take,
    LiftLimit,
}

#[derive(Debug)]
pub(crate) struct Backlog {
    random: Random,
    phase: Phase,
    /// The requests that have or may have taken a job.
    takes: usize,
}

impl Backlog {
    pub(crate) fn new(random: Random) -> Self {
        Self { random, phase: Phase::Fill, takes: 0 }
    }

    pub(crate) fn next(&mut self) -> Commands {
        let limit = |bytes| Commands::Built(AdminEntry::SetMaxmemory(bytes).batch().into());
        let lines = match self.phase {
            Phase::Fill => return fill(),
            Phase::SetLimit => return limit(Some(1)),
            Phase::LiftLimit => return limit(None),
            Phase::Add => self.random.pick(&ADDS),
            Phase::Take => TAKES[self.takes % TAKES.len()],
        };
        let script = format!("EVAL #! 0 {}", lines.replace("; ", " | "));
        match self.random.below(4) {
            0 if !lines.contains(';') => Commands::Pipeline(vec![words(lines)]),
            1 => Commands::Pipeline(vec![words(&script)]),
            2 => Commands::Joined(vec![(transaction(lines), StepKind::Commands, false)]),
            _ => transaction(lines),
        }
    }

    pub(crate) fn hears(&mut self, heard: &Heard<'_>) {
        let is_error = |reply: &Reply| matches!(reply, Reply::Error(_));
        self.phase = match (self.phase, heard) {
            (Phase::Take, Heard::Done(replies)) if replies.iter().any(is_error) => {
                violation!("drain", "a worker cannot take a job off a full queue: {replies:?}")
            }
            (Phase::Add, Heard::Done(replies)) if !replies.iter().all(is_error) => {
                violation!("drain", "a producer has used the workers' reserve: {replies:?}")
            }
            (Phase::Fill, Heard::Done(_)) => Phase::SetLimit,
            (Phase::SetLimit, Heard::Done([Reply::Ok])) => Phase::Add,
            (Phase::Add, Heard::Done(_)) => Phase::Take,
            (Phase::Take, Heard::Done(_) | Heard::Unknown) => {
                self.takes += 1;
                if self.takes < JOBS * TAKES.len() { Phase::Add } else { Phase::LiftLimit }
            }
            (phase, _) => phase,
        };
    }
}

fn transaction(lines: &str) -> Commands {
    Commands::Transaction { seen: Vec::new(), commands: lines.split("; ").map(words).collect() }
}

fn fill() -> Commands {
    let add = |job| {
        // Popping this member frees more than the other two takes add, so the data shrinks.
        let member = format!("{job:0300}");
        format!("RPUSH backlog:list {job}; ZADD backlog:zset 1 {member}; ")
            + "XADD backlog:stream * f v; "
    };
    transaction(&((0..JOBS).map(add).collect::<String>() + "XGROUP CREATE backlog:stream g 0"))
}
