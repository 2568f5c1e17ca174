//! Queue workload: unique elements pass through lists, a sorted set and a stream's consumer group,
//! to polling and blocked consumers.

use std::collections::BTreeSet;

use raftkv_storage::keyspace::waits::{Call, is_nothing};
use raftkv_storage::keyspace::{Reply, View, watch};
use raftkv_test_support::random::Random;

use super::{Heard, Tally, read, read_batch};
use crate::check::queues as check;
use crate::check::queues::{Pool, Pushed};
use crate::check::violation;
use crate::commands::{Command, Commands, words};

/// The prefix of all queue keys.
const PREFIX: &str = "queue:";
pub(crate) const LISTS: [&str; 3] = ["queue:a", "queue:b", "queue:c"];
pub(super) const SORTED: &str = "queue:sorted";
pub(super) const STREAM: &str = "queue:stream";
/// The prefix of element names. No other string in this workload's replies starts with it.
pub(crate) const ELEMENT: &str = "e";
/// Nothing is acknowledged, so every delivered stream entry can be claimed after this time.
const MIN_IDLE_MS: i64 = 4000;

/// The expected effects of the request in flight.
#[derive(Debug, Default)]
struct Task {
    pushed: Vec<Vec<u8>>,
    /// The pool from which it pops, and the maximum number of elements.
    takes: Option<(Pool, usize)>,
    /// The element that it pushes and pops in one transaction, so that no other client can get it.
    own: Option<Vec<u8>>,
    waits: bool,
    claims: bool,
}

#[derive(Debug)]
pub(crate) struct Queues {
    random: Random,
    at: usize,
    made: u64,
    /// Whether this client knows that the stream's consumer group exists.
    has_group: bool,
    only_takes: bool,
    task: Task,
    pub(crate) tally: Tally,
}

impl Queues {
    pub(crate) fn new(random: Random, at: usize) -> Self {
        let (task, tally) = (Task::default(), Tally::default());
        Self { random, at, made: 0, has_group: false, only_takes: false, task, tally }
    }

    /// Returns a client that never pushes.
    pub(crate) fn consumer(random: Random, at: usize) -> Self {
        Self { only_takes: true, ..Self::new(random, at) }
    }

    pub(crate) fn next(&mut self, check: &mut check::Queues) -> Commands {
        self.task = Task::default();
        if !self.has_group {
            return Commands::Pipeline(vec![words("XGROUP CREATE queue:stream g 0 MKSTREAM")]);
        }
        // Half of the clients push as often as they pop, and the others mostly pop, so demand
        // exceeds supply.
        let chances = if self.at.is_multiple_of(2) { 2 } else { 6 };
        let brings = !self.only_takes && self.random.one_in(chances);
        if brings { self.push(check) } else { self.take() }
    }

    fn push(&mut self, check: &mut check::Queues) -> Commands {
        let commands = match self.random.below_u64(8) {
            0 => return self.push_own(),
            1 => vec![self.push_to(Pool::Sorted, check)],
            2 | 3 => vec![self.push_to(Pool::Stream, check)],
            4 => [Pool::Lists, Pool::Sorted, Pool::Stream, Pool::Lists]
                .map(|pool| self.push_to(pool, check))
                .to_vec(),
            _ => vec![self.push_to(Pool::Lists, check)],
        };
        match self.random.one_in(3) {
            true => Commands::Transaction { seen: Vec::new(), commands },
            false => Commands::Pipeline(commands),
        }
    }

    fn push_to(&mut self, pool: Pool, check: &mut check::Queues) -> Command {
        let mut command = match pool {
            Pool::Lists => {
                let end = self.random.pick(&["LPUSH", "RPUSH"]);
                words(&format!("{end} {}", self.list()))
            }
            Pool::Sorted => words(&format!("ZADD {SORTED}")),
            Pool::Stream => words(&format!("XADD {STREAM} *")),
        };
        let count = if pool == Pool::Stream { 1 } else { 1 + self.random.below_u64(2) };
        for _ in 0..count {
            let element = self.element();
            check.pushes(pool, &element);
            match pool {
                Pool::Lists => {}
                Pool::Sorted => command.push(self.random.below_u64(5).to_string().into_bytes()),
                Pool::Stream => command.push(b"field".to_vec()),
            }
            self.task.pushed.push(element.clone());
            command.push(element);
        }
        command
    }

    fn push_own(&mut self) -> Commands {
        let (list, element) = (self.list(), self.element());
        let name = String::from_utf8_lossy(&element);
        let push = words(&format!("RPUSH {list} {name}"));
        self.task.own = Some(element);
        let commands = vec![push, words(&format!("RPOP {list}"))];
        Commands::Transaction { seen: Vec::new(), commands }
    }

    fn take(&mut self) -> Commands {
        let (list, other) = (self.list(), self.list());
        let (seconds, ms) =
            self.random.pick(&[("0", "0"), ("0.05", "50"), ("0.3", "300"), ("2", "2000")]);
        let count = 1 + self.random.below_u64(3);
        let many = usize::try_from(count).expect("a few");
        let consumer = self.at;
        let (line, takes) = match self.random.below_u64(16) {
            0..=2 => (format!("BLPOP {list} {other} {seconds}"), Some((Pool::Lists, 1))),
            3 => (format!("BRPOP {list} {seconds}"), Some((Pool::Lists, 1))),
            4 => (
                format!("BLMPOP {seconds} 2 {list} {other} LEFT COUNT {count}"),
                Some((Pool::Lists, many)),
            ),
            5 | 6 => (format!("BLMOVE {list} {other} LEFT RIGHT {seconds}"), None),
            7 => (format!("BZPOPMIN {SORTED} {seconds}"), Some((Pool::Sorted, 1))),
            8 => (
                format!("BZMPOP {seconds} 1 {SORTED} MAX COUNT {count}"),
                Some((Pool::Sorted, many)),
            ),
            9 | 10 => (
                format!(
                    "XREADGROUP GROUP g c{consumer} COUNT {count} BLOCK {ms} STREAMS {STREAM} >"
                ),
                Some((Pool::Stream, many)),
            ),
            11 => {
                self.task.claims = true;
                let options = format!("COUNT {count} BLOCK {ms} CLAIM {MIN_IDLE_MS}");
                let line = format!("XREADGROUP GROUP g c{consumer} {options} STREAMS {STREAM} >");
                (line, Some((Pool::Stream, many)))
            }
            12 => (format!("LPOP {list} {count}"), Some((Pool::Lists, many))),
            13 => (format!("LMOVE {list} {other} RIGHT LEFT"), None),
            14 => (format!("ZPOPMAX {SORTED} {count}"), Some((Pool::Sorted, many))),
            _ => (format!("RPOP {list}"), Some((Pool::Lists, 1))),
        };
        self.task.waits = line.starts_with('B') || line.starts_with('X');
        self.task.takes = takes;
        Commands::Pipeline(vec![words(&line)])
    }

    fn list(&mut self) -> &'static str {
        self.random.pick(&LISTS)
    }

    fn element(&mut self) -> Vec<u8> {
        self.made += 1;
        element_name(self.at, self.made).into_bytes()
    }

    pub(crate) fn hears(&mut self, check: &mut check::Queues, heard: &Heard<'_>) {
        let task = std::mem::take(&mut self.task);
        let pushed = match heard {
            Heard::Done(_) => Pushed::Done,
            Heard::Refused => Pushed::Refused,
            Heard::Unknown => Pushed::Perhaps,
        };
        task.pushed.iter().for_each(|element| check.pushed(element, pushed));
        match (heard, task.takes) {
            (Heard::Done(replies), _) => self.is_told(check, &task, replies),
            (Heard::Unknown, Some((pool, most))) => check.may_have_taken(pool, most),
            _ => {}
        }
    }

    fn is_told(&mut self, check: &mut check::Queues, task: &Task, replies: &[Reply]) {
        if !std::mem::replace(&mut self.has_group, true) {
            // This is the reply to XGROUP CREATE. It may be an error, if another client was first.
            return;
        }
        if replies.iter().any(|reply| matches!(reply, Reply::Error(_))) {
            panic!("replies: {replies:?} to {task:?}");
        }
        if task.waits {
            let is_in_vain = replies.iter().all(is_nothing);
            self.tally.in_vain += u64::from(is_in_vain);
            self.tally.served += u64::from(!is_in_vain);
        }
        let elements = elements_in(replies);
        if let Some(own) = &task.own
            && elements != [own.clone()]
        {
            violation!("transactions", "{replies:?} where {} was pushed", own.escape_ascii());
        }
        if let Some((_, most)) = task.takes {
            assert!(elements.len() <= most, "replies: more than was asked for: {replies:?}");
            elements.iter().for_each(|element| check.took(element));
        }
    }
}

/// Returns the unique name of a client's element.
pub(super) fn element_name(client: usize, number: u64) -> String {
    format!("{ELEMENT}{client}.{number}")
}

/// Returns whether an array is a stream entry that CLAIM has delivered again.
fn is_claimed(entry: &[Reply]) -> bool {
    let [_, _, Reply::Integer(idle_ms), Reply::Integer(1..)] = entry else { return false };
    assert!(*idle_ms >= MIN_IDLE_MS, "replies: claimed too early: {entry:?}");
    true
}

/// Returns all elements in replies, except those that were delivered before.
pub(crate) fn elements_in(replies: &[Reply]) -> Vec<Vec<u8>> {
    let mut found = Vec::new();
    let pairs = |pairs: &[(Reply, Reply)]| {
        pairs
            .iter()
            .flat_map(|(first, second)| elements_in(&[first.clone(), second.clone()]))
            .collect::<Vec<_>>()
    };
    for reply in replies {
        match reply {
            Reply::Bulk(bytes) if bytes.starts_with(ELEMENT.as_bytes()) => {
                found.push(bytes.to_vec())
            }
            Reply::Array(entry) if is_claimed(entry) => {}
            Reply::Array(replies) | Reply::Set(replies) => found.extend(elements_in(replies)),
            Reply::Map(all) | Reply::Pairs(all) | Reply::ByKey(all) => found.extend(pairs(all)),
            _ => {}
        }
    }
    found
}

/// Returns the queue keys that a call waits on. Any data in them is available to blocked clients.
pub(crate) fn keys_of(call: &Call) -> Vec<Vec<u8>> {
    let ours = call.waited_keys().into_iter().filter(|key| key.starts_with(PREFIX.as_bytes()));
    ours.map(<[u8]>::to_vec).collect::<BTreeSet<_>>().into_iter().collect()
}

/// If a key has data for blocked clients, returns a value that changes whenever the key does.
pub(crate) fn there_is(view: &View, key: &[u8]) -> Option<Reply> {
    if key == STREAM.as_bytes() {
        let group = groups(view);
        let has_more = matches!(field(&group, b"lag"), Some(Reply::Integer(1..)));
        return has_more.then_some(group);
    }
    let seen = read_batch(view, watch::versions(&[key])).pop()?;
    let is_nothing = matches!(&seen, Reply::Array(seen) if *seen == [Reply::bulk("")]);
    (!is_nothing).then_some(seen)
}

/// Returns all elements that nobody has taken.
pub(crate) fn left(view: &View) -> Vec<Vec<u8>> {
    let last = match field(&groups(view), b"last-delivered-id") {
        Some(Reply::Bulk(id)) => String::from_utf8_lossy(&id).into_owned(),
        _ => "0".to_owned(),
    };
    let mut reads: Vec<Command> =
        LISTS.iter().map(|list| words(&format!("LRANGE {list} 0 -1"))).collect();
    reads.push(words(&format!("ZRANGE {SORTED} 0 -1")));
    reads.push(words(&format!("XRANGE {STREAM} ({last} +")));
    elements_in(&read(view, &Commands::Pipeline(reads)))
}

fn groups(view: &View) -> Reply {
    let reads = Commands::Pipeline(vec![words(&format!("XINFO GROUPS {STREAM}"))]);
    read(view, &reads).pop().unwrap_or(Reply::Null)
}

/// Returns a field of the only consumer group from a reply to XINFO GROUPS.
fn field(groups: &Reply, name: &[u8]) -> Option<Reply> {
    let Reply::Array(groups) = groups else { return None };
    let Some(Reply::Map(fields)) = groups.first() else { return None };
    let is_meant = |(field, _): &&(Reply, Reply)| *field == Reply::bulk(name);
    fields.iter().find(is_meant).map(|(_, value)| value.clone())
}
