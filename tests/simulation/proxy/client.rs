//! A client of a proxy, which knows the replies of an exactly-once execution of its commands.
//!
//! Its nth increment adds 4ⁿ to a counter of its own, so the value shows which increments took
//! effect, and how often. Its jobs pass through a list that all clients share, under the queue
//! check.

use std::collections::VecDeque;

use bytes::BytesMut;
use raftkv_proxy::Conversation;
use raftkv_proxy::protocol::put_command;
use raftkv_storage::keyspace::{Reply, View};
use raftkv_test_support::random::Random;

use super::resp;
use crate::check::queues::{Pool, Pushed, Queues};
use crate::check::violation;
use crate::commands::{Commands, words};
use crate::connections::sum;
use crate::workers::queues::{ELEMENT, LISTS, elements_in};
use crate::workers::read;

/// The most commands that one client sends. The sum of its increments must fit into 63 bits.
const COMMANDS_MAX: usize = 30;

/// The reply that a command must get.
#[derive(Debug)]
enum Expected {
    Value(Reply),
    /// The new value of the counter, after this many increments.
    Increment(u32),
    /// Any length of the list, after the push of this job.
    Push(String),
    /// A job, or nothing.
    Pop,
}

#[derive(Debug, Default)]
pub(super) struct Client {
    pub(super) name: String,
    unanswered: VecDeque<(String, Expected)>,
    commands: usize,
    sent_increments: u32,
    done_increments: u32,
    has_flag: bool,
}

impl Client {
    pub(super) fn new(number: usize) -> Self {
        Self { name: format!("proxied:{number}"), ..Self::default() }
    }

    pub(super) fn is_waiting(&self) -> bool {
        !self.unanswered.is_empty()
    }

    pub(super) fn has_sent_all(&self) -> bool {
        self.commands == COMMANDS_MAX
    }

    /// Sends a pipeline of at most `count` commands, and returns its commands.
    pub(super) fn send(
        &mut self,
        count: usize,
        conversation: &mut Conversation,
        queues: &mut Queues,
        random: &mut Random,
    ) -> Vec<String> {
        let count = count.min(COMMANDS_MAX - self.commands);
        let send = |_| {
            let (line, expected) = self.draw(queues, random);
            let (words, mut encoded) =
                (Vec::from_iter(line.split(' ').map(str::as_bytes)), BytesMut::new());
            put_command(&mut encoded, &words);
            conversation.push(&encoded, &words);
            self.unanswered.push_back((line.clone(), expected));
            line
        };
        (0..count).map(send).collect()
    }

    fn draw(&mut self, queues: &mut Queues, random: &mut Random) -> (String, Expected) {
        self.commands += 1;
        let (name, list) = (&self.name, LISTS[0]);
        let script = |random: &mut Random, script| if random.one_in(5) { script } else { "" };
        match random.below(12) {
            0..=2 => {
                let amount = 4_i64.pow(self.sent_increments);
                self.sent_increments += 1;
                let line = format!("{}INCRBY {name} {amount}", script(random, "EVAL add 0 "));
                (line, Expected::Increment(self.sent_increments))
            }
            3..=4 => {
                let line = format!("{}GET {name}", script(random, "EVAL call 0 "));
                (line, Expected::Value(counter(self.sent_increments)))
            }
            // Half of these change nothing, so the leader may answer them without a record.
            5..=8 => {
                let had_flag = std::mem::replace(&mut self.has_flag, random.coin());
                let line = match self.has_flag {
                    true => format!("SETNX {name}:flag 1"),
                    false => format!("DEL {name}:flag"),
                };
                (line, Expected::Value(Reply::Integer((had_flag != self.has_flag).into())))
            }
            9 => {
                let job = format!("{ELEMENT}{name}:{}", self.commands);
                queues.pushes(Pool::Lists, job.as_bytes());
                (format!("RPUSH {list} {job}"), Expected::Push(job))
            }
            10 if random.coin() => (format!("LPOP {list}"), Expected::Pop),
            _ => (format!("BLPOP {list} {}", random.pick(&["0.05", "0.6"])), Expected::Pop),
        }
    }

    /// Checks the output of the proxy, which must consist of whole replies.
    pub(super) fn receive(&mut self, mut output: &[u8], queues: &mut Queues) {
        while !output.is_empty() {
            let (name, reply) = (&self.name, resp::take(&mut output));
            let Some(reply) = reply else { violation!("proxy", "{name} gets part of a reply") };
            let Some((line, expected)) = self.unanswered.pop_front() else {
                violation!("proxy", "{name} gets {reply:?} without a command");
            };
            match (expected, &reply) {
                (Expected::Value(value), _) if value == reply => {}
                (Expected::Increment(count), Reply::Integer(value)) if *value == sum(count) => {
                    self.done_increments = count;
                }
                (Expected::Push(job), Reply::Integer(1..)) => {
                    queues.pushed(job.as_bytes(), Pushed::Done);
                }
                (Expected::Pop, Reply::Null | Reply::NullArray) => {}
                (Expected::Pop, _)
                    if let [job] = &elements_in(std::slice::from_ref(&reply))[..] =>
                {
                    queues.took(job);
                }
                (expected, _) => {
                    violation!("proxy", "{name} gets {reply:?} for {line}, not {expected:?}")
                }
            }
        }
    }

    /// Notes that the unanswered commands have an unknown outcome.
    pub(super) fn end(&self, queues: &mut Queues) {
        let pops = self.unanswered.iter().filter(|(_, it)| matches!(it, Expected::Pop));
        queues.may_have_taken(Pool::Lists, pops.count());
    }

    /// Checks that the increments that took effect are a prefix of the client's, and include all
    /// that were answered.
    pub(super) fn check_end(&self, view: &View) {
        let (name, mut counts) = (&self.name, self.done_increments..=self.sent_increments);
        let value = read(view, &Commands::Pipeline(vec![words(&format!("GET {name}"))])).remove(0);
        if !counts.any(|count| counter(count) == value) {
            violation!("proxy", "{name} ends as {value:?} after {} answers", self.done_increments);
        }
    }
}

/// Returns the reply to a GET of a counter, after this many increments.
fn counter(increments: u32) -> Reply {
    if increments == 0 { Reply::Null } else { Reply::Bulk(sum(increments).to_string().into()) }
}
