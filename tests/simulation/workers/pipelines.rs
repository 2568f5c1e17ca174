//! Pipeline workload: sends joined batches on keys of its own, and resubmits what is not answered.
//! Every reply must be that of running the steps one at a time, each exactly once and in order.

use std::collections::VecDeque;

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::{StepKind, WATCHED_KEY_CHANGED};
use raftkv_storage::keyspace::waits::is_nothing;
use raftkv_test_support::random::Random;

use super::Heard;
use crate::check::violation;
use crate::commands::{Commands, words};
use crate::focus::Focus;
use crate::plan::Plan;

const TOO_LONG: &str = "string exceeds maximum allowed size (proto-max-bulk-len)";

/// One step. It uses a counter or a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Increment,
    Get,
    Script,
    KilledScript,
    Transaction,
    /// A transaction that reaches the limit on strings, and must have no effect.
    Oversized,
    /// A read whose reply the replicas compute for a retry.
    Range,
    /// A transaction that scans the list under another name, so its cost shows only as it runs.
    RenamedScan,
    Push,
    BlockingPop,
    Watch,
}

#[derive(Debug)]
pub(crate) struct Pipeliner {
    random: Random,
    client: usize,
    /// Names the keys. After an unknown outcome their values are unknown, so new keys are used.
    generation: u64,
    /// The unanswered steps, and whether each must share a log entry with the next.
    pending: VecDeque<(Action, bool)>,
    model: Model,
    renames: bool,
}

/// The state after the answered steps.
#[derive(Debug, Default)]
struct Model {
    counter: i64,
    elements: i64,
    /// The counter at the time of WATCH.
    watched: Option<i64>,
}

impl Pipeliner {
    pub(crate) fn new(random: Random, client: usize, plan: &Plan) -> Self {
        Self {
            random,
            client,
            generation: 0,
            pending: VecDeque::new(),
            model: Model::default(),
            renames: plan.focus == Some(Focus::HiddenCosts),
        }
    }

    pub(crate) fn next(&mut self) -> Commands {
        use Action::*;

        if self.renames {
            self.pending = [(RenamedScan, false)].into();
            return self.step(RenamedScan, false).0;
        }
        while self.pending.len() < 4 {
            let all = [Increment, Get, Script, KilledScript, Transaction, Push, BlockingPop, Watch];
            match self.random.pick(&all) {
                Watch => {
                    let between = self.random.pick(&[Get, Increment, Script, KilledScript, Push]);
                    self.pending.extend([(Watch, true), (between, true), (Transaction, false)]);
                }
                Get if self.random.one_in(2) => {
                    self.pending.extend([(Push, false), (Range, false)])
                }
                Transaction if self.random.one_in(3) => self.pending.push_back((Oversized, false)),
                action => self.pending.push_back((action, false)),
            }
        }
        Commands::Joined(
            self.pending.iter().map(|(it, is_bound)| self.step(*it, *is_bound)).collect(),
        )
    }

    fn step(&self, action: Action, is_bound: bool) -> (Commands, StepKind, bool) {
        let counter = format!("piped:{}:{}", self.client, self.generation);
        let one = |line: String| Commands::Pipeline(vec![words(&line)]);
        let commands = match action {
            Action::Increment => one(format!("INCR {counter}")),
            Action::Get => one(format!("GET {counter}")),
            Action::Script => one(format!("EVAL add 0 INCRBY {counter} 1")),
            Action::KilledScript => one(format!("EVAL abort 0 INCR {counter}")),
            Action::Transaction => {
                let commands = vec![words(&format!("INCR {counter}")); 2];
                Commands::Transaction { seen: Vec::new(), commands }
            }
            Action::Oversized => {
                let lines = [format!("INCR {counter}"), format!("SETRANGE {counter} 99999999 x")];
                let commands = lines.iter().map(|line| words(line)).collect();
                Commands::Transaction { seen: Vec::new(), commands }
            }
            Action::RenamedScan => {
                let lines = [
                    "RPUSH @:list x",
                    "RENAME @:list @:new",
                    "LREM @:new 0 y",
                    "RENAME @:new @:list",
                ];
                let commands = lines.map(|line| words(&line.replace('@', &counter))).into();
                Commands::Transaction { seen: Vec::new(), commands }
            }
            Action::Range => one(format!("LRANGE {counter}:list 0 -1")),
            Action::Push => one(format!("RPUSH {counter}:list x")),
            Action::BlockingPop => one(format!("BRPOPLPUSH {counter}:list {counter}:done 0")),
            Action::Watch => Commands::Watch(vec![counter.into()]),
        };
        let kind = match action {
            Action::BlockingPop => StepKind::Attempt,
            Action::Watch => StepKind::Watch,
            _ => StepKind::Commands,
        };
        (commands, kind, is_bound)
    }

    pub(crate) fn hears(&mut self, heard: &Heard<'_>) {
        let mut replies = match heard {
            Heard::Done([]) => violation!("pipeline order", "no reply to {:?}", self.pending),
            Heard::Done(replies) => *replies,
            Heard::Refused => return,
            Heard::Unknown => {
                self.generation += 1;
                self.model = Model::default();
                return;
            }
        };
        while !replies.is_empty() {
            let Some((action, is_bound)) = self.pending.pop_front() else {
                violation!("pipeline order", "{replies:?} to no command");
            };
            // The leader declines a pop that has waited long, and its client asks again.
            if action == Action::BlockingPop && replies == [Reply::NullArray] {
                return self.pending.push_front((action, is_bound));
            }
            let expected = self.model.run(action);
            let actual = replies.split_off(..expected.len()).unwrap_or_default();
            if action != Action::Watch && actual != expected {
                violation!("pipeline order", "{actual:?} to {action:?}, instead of {expected:?}");
            }
            if is_bound && replies.is_empty() {
                violation!("pipeline order", "a WATCH block ends after {action:?}");
            }
            // A real client would block here, so no later step may have run. This client gives up
            // at once.
            if action == Action::BlockingPop && is_nothing(&actual[0]) && !replies.is_empty() {
                violation!("pipeline order", "{replies:?} overtook a blocked command");
            }
        }
    }
}

impl Model {
    /// Runs a step, and returns its replies.
    fn run(&mut self, action: Action) -> Vec<Reply> {
        vec![match action {
            Action::Increment | Action::Script => self.increment(),
            Action::Get if self.counter == 0 => Reply::Null,
            Action::Get => Reply::bulk(self.counter.to_string()),
            Action::KilledScript => Reply::error("ERR Script killed by user"),
            Action::Transaction => {
                return match self.watched.take() {
                    Some(seen) if seen != self.counter => vec![WATCHED_KEY_CHANGED; 2],
                    _ => vec![self.increment(), self.increment()],
                };
            }
            Action::Oversized => {
                let text = format!("EXECABORT Transaction discarded because of: {TOO_LONG}");
                return vec![Reply::error(text); 2];
            }
            Action::RenamedScan => {
                self.elements += 1;
                return vec![
                    Reply::Integer(self.elements),
                    Reply::Ok,
                    Reply::Integer(0),
                    Reply::Ok,
                ];
            }
            Action::Range => Reply::Array((0..self.elements).map(|_| Reply::bulk("x")).collect()),
            Action::Push => {
                self.elements += 1;
                Reply::Integer(self.elements)
            }
            Action::BlockingPop if self.elements == 0 => Reply::Null,
            Action::BlockingPop => {
                self.elements -= 1;
                Reply::bulk("x")
            }
            Action::Watch => {
                self.watched = Some(self.counter);
                Reply::Ok
            }
        }]
    }

    fn increment(&mut self) -> Reply {
        self.counter += 1;
        Reply::Integer(self.counter)
    }
}
