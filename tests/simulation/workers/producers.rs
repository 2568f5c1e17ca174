//! Producer workload: joined batches that push to the queues and read them, so that the leader
//! serves blocked clients between their steps. The queue check accounts for every element.

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::StepKind;
use raftkv_test_support::random::Random;

use super::Heard;
use super::queues::{LISTS, SORTED, STREAM, element_name, elements_in};
use crate::check::queues::{Pool, Pushed, Queues};
use crate::check::violation;
use crate::commands::{Commands, words};

/// The effect of one step on the queues.
#[derive(Debug)]
enum Action {
    Push(String),
    /// A script that is killed after its push, which rolls the fork back.
    KilledPush(String),
    /// A transaction that pops its own element, so no blocked client may get it.
    PushAndPop(String),
    Pop,
    Read,
}

#[derive(Debug)]
pub(crate) struct Producer {
    random: Random,
    client: usize,
    elements: u64,
    /// The steps of the request in flight, each with its number of replies.
    sent: Vec<(Action, usize)>,
}

impl Producer {
    pub(crate) fn new(random: Random, client: usize) -> Self {
        Self { random, client, elements: 0, sent: Vec::new() }
    }

    pub(crate) fn next(&mut self, check: &mut Queues) -> Commands {
        let steps = (0..2 + self.random.below_u64(4)).map(|_| {
            let (action, commands) = self.step(check);
            self.sent.push((action, commands.len()));
            (commands, StepKind::Commands, false)
        });
        Commands::Joined(steps.collect())
    }

    fn step(&mut self, check: &mut Queues) -> (Action, Commands) {
        self.elements += 1;
        let (list, name) = (self.random.pick(&LISTS), element_name(self.client, self.elements));
        let push = format!("RPUSH {list} {name}");
        let one = |line: &str| Commands::Pipeline(vec![words(line)]);
        let transaction = |last: &str| {
            let commands = vec![words(&push), words(&format!("{last} {list}"))];
            Commands::Transaction { seen: Vec::new(), commands }
        };
        let (pool, commands) = match self.random.below_u64(12) {
            0 | 1 => return (Action::Read, one(&format!("LRANGE {list} 0 9"))),
            2 => return (Action::Pop, one(&format!("LPOP {list}"))),
            3 => return (Action::PushAndPop(name), transaction("RPOP")),
            4 => {
                check.pushes(Pool::Lists, name.as_bytes());
                return (Action::KilledPush(name), one(&format!("EVAL abort 0 {push}")));
            }
            5 => (Pool::Sorted, one(&format!("ZADD {SORTED} 0 {name}"))),
            6 => (Pool::Stream, one(&format!("XADD {STREAM} * field {name}"))),
            7 => (Pool::Lists, one(&format!("EVAL call 0 {push}"))),
            8 => (Pool::Lists, transaction("LLEN")),
            _ => (Pool::Lists, one(&push)),
        };
        check.pushes(pool, name.as_bytes());
        (Action::Push(name), commands)
    }

    pub(crate) fn hears(&mut self, check: &mut Queues, heard: &Heard<'_>) {
        let mut replies = if let Heard::Done(replies) = heard { *replies } else { &[] };
        let is_unknown = matches!(heard, Heard::Unknown);
        for (action, count) in self.sent.drain(..) {
            match (action, replies.split_off(..count)) {
                (Action::KilledPush(name), _) => check.pushed(name.as_bytes(), Pushed::Refused),
                (action, Some(replies)) => check_replies(check, &action, replies),
                (Action::Pop, None) if is_unknown => check.may_have_taken(Pool::Lists, 1),
                // The steps after the last reply have not run.
                (Action::Push(name), None) if !is_unknown => {
                    check.pushed(name.as_bytes(), Pushed::Refused);
                }
                (_, None) => {}
            }
        }
    }
}

fn check_replies(check: &mut Queues, action: &Action, replies: &[Reply]) {
    let has_error = replies.iter().any(|reply| matches!(reply, Reply::Error(_)));
    assert!(!has_error, "replies: {replies:?} to {action:?}");
    let elements = elements_in(replies);
    match action {
        Action::Push(name) => check.pushed(name.as_bytes(), Pushed::Done),
        Action::PushAndPop(name) if elements != [name.as_bytes()] => {
            violation!("transactions", "{replies:?} where {name} was pushed");
        }
        Action::Pop => elements.iter().for_each(|element| check.took(element)),
        Action::Read => elements.iter().for_each(|element| check.listed(element)),
        Action::PushAndPop(_) | Action::KilledPush(_) => {}
    }
}
