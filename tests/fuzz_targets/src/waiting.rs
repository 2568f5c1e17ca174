//! Fuzz target for blocking commands on in-memory replicas. Clients block, are served, disconnect,
//! time out and lose their leader in any order, while others write.
//!
//! Invariants: no client gets two replies; no element is duplicated or lost; clients are served in
//! FIFO order; once the cluster is idle, no client is blocked on available data; and unblocked
//! clients leave no state behind.

use std::collections::{BTreeMap, BTreeSet};

use raftkv_frontends::Error;
use raftkv_raft::Role;
use raftkv_replica::{Replica, RequestId};
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::{Batch, EntryHeader, lookup};
use raftkv_storage::keyspace::waits::Call;
use raftkv_storage::keyspace::watch;
use raftkv_storage::types::NodeId;
use raftkv_test_replicas::{Cluster, Shorthands, batch};

use super::input::Input;

/// What `K` and `L` stand for.
const KEYS: [&str; 3] = ["a", "b", "c"];
/// Steps of one input.
const STEPS_MAX: usize = 100;
/// How often leadership is lost in one input: an election takes as long as many steps.
const LOSSES_MAX: usize = 2;

/// What a client waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    List,
    /// A list whose element goes to another one.
    Moved,
    Zset,
    /// New entries for a group.
    Group,
    /// All entries of a stream: they are not taken.
    Entries,
}

const CALLS: &[(Kind, &str)] = &[
    (Kind::List, "BLPOP K 0"),
    (Kind::List, "BLPOP K L 0"),
    (Kind::List, "BRPOP L K 0"),
    (Kind::List, "BLMPOP 0 2 K L LEFT COUNT 2"),
    (Kind::Moved, "BLMOVE K L LEFT RIGHT 0"),
    (Kind::Moved, "BRPOPLPUSH K L 0"),
    (Kind::Zset, "BZPOPMIN K 0"),
    (Kind::Zset, "BZPOPMAX K L 0"),
    (Kind::Zset, "BZMPOP 0 2 K L MIN COUNT 2"),
    (Kind::Group, "XREADGROUP GROUP g m BLOCK 0 STREAMS K >"),
    (Kind::Group, "XREADGROUP GROUP h m NOACK BLOCK 0 COUNT 1 STREAMS K >"),
    (Kind::Entries, "XREAD BLOCK 0 STREAMS K L 0 0"),
];

/// What brings something; `E` stands for an element that was never there before.
const PUSHES: &[&str] = &[
    "RPUSH K E",
    "LPUSH K E E",
    "RPUSH K E E E",
    "ZADD K 1 E",
    "ZADD K 1 E 2 E",
    "XADD K * f E",
    "LMOVE K L LEFT LEFT",
    "RPOPLPUSH K L",
];

/// What takes something away, or makes something else of it.
const REMOVALS: &[&str] = &[
    "LPOP K",
    "ZPOPMIN K",
    "DEL K",
    "DEL K L",
    "RENAME K L",
    "SET K v",
    "EXPIRE K 1",
    "XGROUP CREATE K g $ MKSTREAM",
    "XGROUP CREATE K h $ MKSTREAM",
    "XGROUP DESTROY K g",
    "XTRIM K MAXLEN 0",
    "FLUSHALL",
];

/// A client that waits.
struct Wait {
    kind: Kind,
    keys: Vec<String>,
    group: String,
    /// Where an element is to go.
    target: Option<String>,
    is_leaving: bool,
}

/// A request of somebody who does not wait: what its commands bring and how they are called.
type Write = Vec<(String, Vec<String>)>;

struct Play<'a> {
    input: Input<'a>,
    cluster: Cluster,
    leader: NodeId,
    waits: BTreeMap<RequestId, Wait>,
    writes: BTreeMap<RequestId, Write>,
    /// How many elements there have been.
    elements: usize,
    brought: BTreeSet<String>,
    taken: BTreeSet<String>,
    /// Whether elements may have gone without anybody's being told.
    may_lose: bool,
    losses: usize,
    /// Whether all that was asked for before has come to its end, and one request has come since:
    /// of more than one, an attempt may be under way in vain when the next one is served.
    is_orderly: bool,
}

/// Plays one input.
pub fn run(data: &[u8]) {
    let mut input = Input::new(data);
    let names: &[&str] = if input.coin() { &["A", "B", "C"] } else { &["A"] };
    let mut cluster = Cluster::new(names);
    let leader = cluster.elect();
    let mut play = Play {
        input,
        cluster,
        leader,
        waits: BTreeMap::new(),
        writes: BTreeMap::new(),
        elements: 0,
        brought: BTreeSet::new(),
        taken: BTreeSet::new(),
        may_lose: false,
        losses: 0,
        is_orderly: false,
    };
    play.settle();
    for _ in 0..STEPS_MAX {
        if play.input.is_empty() {
            break;
        }
        play.step();
    }
    play.end();
}

impl Play<'_> {
    /// Takes a step, and mostly lets all happen that comes of it.
    fn step(&mut self) {
        let choice = self.input.below(32);
        match choice % 16 {
            0..=4 => self.wait(),
            5..=8 => self.write(1, PUSHES),
            9 => self.write(1, REMOVALS),
            10 => self.write(3, PUSHES),
            11 => self.transact(),
            12 => self.guarded(),
            13 => self.leave(),
            14 if self.cluster.replicas.len() > 1 && self.losses < LOSSES_MAX => {
                return self.lose_leadership();
            }
            _ => {
                let wall_ms = self.cluster.wall_ms[&self.leader] + 700;
                self.cluster.set_wall(self.leader, wall_ms);
            }
        }
        if choice < 24 {
            self.settle();
        } else {
            self.cluster.turn(self.leader);
            self.is_orderly = false;
        }
    }

    fn key(&mut self) -> &'static str {
        self.input.pick(&KEYS)
    }

    /// Fills in a command, and returns the elements that it brings.
    fn fill(&mut self, shape: &str) -> (String, Vec<String>) {
        let mut elements = Vec::new();
        let words = shape.split(' ').map(|word| match word {
            "K" | "L" => self.key().to_owned(),
            "E" => {
                self.elements += 1;
                // Entries stay in their stream.
                let kind = if shape.starts_with('X') { 'x' } else { 'e' };
                let element = format!("{kind}{}", self.elements);
                elements.push(element.clone());
                element
            }
            other => other.to_owned(),
        });
        let command = words.collect::<Vec<_>>().join(" ");
        (command, elements)
    }

    fn wait(&mut self) {
        let (kind, shape) = self.input.pick(CALLS);
        let (command, _) = self.fill(shape);
        let request = self.cluster.begin_wait(self.leader, &command);
        let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
        let lanes = Call::new(lookup(words[0]).unwrap(), &words[1..]).lanes();
        let text = |key: &[u8]| String::from_utf8(key.to_vec()).unwrap();
        let keys = lanes.iter().map(|lane| text(&lane.key)).collect();
        let group = lanes[0].group.as_deref().map(text).unwrap_or_default();
        let target = (kind == Kind::Moved).then(|| text(words[2]));
        self.waits.insert(request, Wait { kind, keys, group, target, is_leaving: false });
    }

    fn draw(&mut self, count: usize, shapes: &[&'static str]) -> Write {
        (0..count)
            .map(|_| {
                let shape = self.input.pick(shapes);
                self.fill(shape)
            })
            .collect()
    }

    /// Submits commands as one request; atomic, if there is a transaction, and behind a guard.
    fn submit(&mut self, write: Write, is_atomic: bool, is_guarded: bool) {
        let mut requested = Batch::new();
        if is_guarded {
            // Nothing is like that, so nothing behind it is carried out.
            watch::guard(&mut requested, &[b"a", b"?"]);
        }
        for (command, _) in &write {
            let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
            requested.push(lookup(words[0]).unwrap(), &words[1..]);
        }
        if is_atomic {
            requested.set_atomic();
        }
        self.cluster.next += 1;
        let request = RequestId(self.cluster.next);
        self.replica().submit(request, requested);
        self.writes.insert(request, write);
    }

    fn replica(&mut self) -> &mut Replica {
        self.cluster.replicas.get_mut(&self.leader).unwrap()
    }

    fn write(&mut self, most: usize, shapes: &[&'static str]) {
        let count = 1 + self.input.below(most);
        let write = self.draw(count, shapes);
        self.submit(write, false, false);
    }

    /// A transaction: what it brings may be gone again when it ends.
    fn transact(&mut self) {
        let mut write = self.draw(1, PUSHES);
        if self.input.coin() {
            write.extend(self.draw(1, REMOVALS));
        }
        write.extend(self.draw(1, PUSHES));
        if self.input.coin() {
            // A key may be filled in other ways than by a push.
            let (from, to) = (self.key(), self.key());
            write.push((format!("SORT {from} ALPHA STORE {to}"), Vec::new()));
            if from != to {
                write.push((format!("DEL {from}"), Vec::new()));
            }
        }
        self.submit(write, true, false);
    }

    /// A transaction that comes to nothing.
    fn guarded(&mut self) {
        let write = self.draw(2, PUSHES);
        self.submit(write, true, true);
    }

    /// One of those who wait leaves, or has waited long enough.
    fn leave(&mut self) {
        if self.waits.is_empty() {
            return;
        }
        let place = self.input.below(self.waits.len());
        let (request, wait) = self.waits.iter_mut().nth(place).unwrap();
        wait.is_leaving = true;
        let request = *request;
        self.replica().stop_waiting(request);
    }

    /// The leader hears nobody any more, and another one is elected.
    fn lose_leadership(&mut self) {
        self.losses += 1;
        self.is_orderly = false;
        let old = self.leader;
        self.cluster.cut_off.insert(old);
        if self.input.coin() {
            // On its way when leadership is lost, and never committed.
            self.write(1, PUSHES);
            self.cluster.turn(old);
        }
        for _ in 0..1000 {
            self.cluster.tick(1);
            if self.cluster.replicas[&old].raft().role() != Role::Leader {
                break;
            }
        }
        self.collect();
        assert!(self.waits.is_empty(), "who waits hears that leadership is lost");
        assert!(self.writes.is_empty(), "who writes hears that leadership is lost");
        assert!(!self.replica().has_blocked_clients());
        self.cluster.cut_off.clear();
        self.cluster.settle();
        self.leader = self.cluster.elect();
        self.settle();
    }

    /// Lets all happen that happens, and looks whether it is right.
    fn settle(&mut self) {
        let was_orderly = self.is_orderly;
        for turn in 0.. {
            assert!(turn < 1000, "attempts come to an end");
            self.cluster.settle();
            if self.replica().wake_at_ms() != Some(0) {
                break;
            }
        }
        let ended = self.collect();
        if was_orderly {
            self.check_order(&ended);
        }
        self.is_orderly = true;
        assert!(self.writes.is_empty(), "what was asked for is answered");
        for (request, wait) in &self.waits {
            assert!(!wait.is_leaving, "{request:?} has left and is not answered");
            for key in &wait.keys {
                assert!(!self.is_there(wait, key), "{request:?} waits for {key}");
            }
        }
    }

    /// Takes note of what has ended, and returns who was served by which key.
    fn collect(&mut self) -> Vec<(RequestId, Wait, String)> {
        let mut served = Vec::new();
        let has_ended = |request: &RequestId| self.cluster.outcomes.contains_key(request);
        let waits: Vec<_> = self.waits.keys().copied().filter(has_ended).collect();
        let writes: Vec<_> = self.writes.keys().copied().filter(has_ended).collect();
        for request in writes {
            let write = self.writes.remove(&request).unwrap();
            match self.cluster.outcome(request).unwrap().clone() {
                Ok(replies) => self.note_written(write, &replies),
                Err(Error::Unknown) => self.may_lose = true,
                Err(_) => {}
            }
        }
        for request in waits {
            let wait = self.waits.remove(&request).unwrap();
            match self.cluster.outcome(request).unwrap().clone() {
                Ok(replies) => {
                    let reply = replies.first().unwrap();
                    if wait.kind != Kind::Moved && wait.kind != Kind::Entries {
                        self.take(&wait.group, reply);
                    }
                    let words = texts(reply);
                    let key = words.iter().find(|word| KEYS.contains(&word.as_str()));
                    let key = key.unwrap_or(&wait.keys[0]).clone();
                    if words.iter().any(|word| is_element(word)) {
                        served.push((request, wait, key));
                    }
                }
                // An attempt may have been on its way.
                Err(Error::Unknown) => self.may_lose = true,
                Err(_) => {}
            }
        }
        served
    }

    fn note_written(&mut self, write: Write, replies: &[Reply]) {
        // Behind a guard that refuses there is nothing.
        if replies == [Reply::Null] && write.len() > 1 {
            return;
        }
        for ((command, elements), reply) in write.into_iter().zip(replies) {
            let name = command.split(' ').next().unwrap();
            match reply {
                Reply::Error(_) => {}
                _ if name == "LPOP" || name == "ZPOPMIN" => self.take("", reply),
                _ if matches!(name, "RPUSH" | "LPUSH" | "ZADD") => self.brought.extend(elements),
                // Nothing of a stream is taken, and elements that go elsewhere are still there.
                _ if name.starts_with('X') || matches!(name, "LMOVE" | "RPOPLPUSH") => {}
                _ => self.may_lose = true,
            }
        }
    }

    /// What a reply has in it is nobody else's, or, of a stream, nobody else's of a group.
    fn take(&mut self, group: &str, reply: &Reply) {
        for element in texts(reply).into_iter().filter(|word| is_element(word)) {
            assert!(self.taken.insert(format!("{group}{element}")), "{element} is given twice");
        }
    }

    /// Whoever was served came before all that still wait for the same.
    fn check_order(&self, served: &[(RequestId, Wait, String)]) {
        for (request, wait, key) in served {
            let is_list = |kind: Kind| matches!(kind, Kind::List | Kind::Moved);
            let is_same = |kind: Kind| kind == wait.kind || is_list(kind) && is_list(wait.kind);
            let passed = self.waits.range(..request).find(|(_, other)| {
                matches!(wait.kind, Kind::List | Kind::Moved | Kind::Zset)
                    && is_same(other.kind)
                    && other.keys.contains(key)
                    && self.has_capacity(other)
            });
            assert!(
                passed.is_none(),
                "{request:?} is served by {key} before {:?}",
                passed.unwrap().0
            );
        }
    }

    /// Returns whether an element can go where it is to go. Who asks for what cannot be is told so,
    /// unless all is gone when that is found.
    fn has_capacity(&self, wait: &Wait) -> bool {
        let is_list_or_none = |key: &String| {
            matches!(self.read(&format!("TYPE {key}")), Reply::Simple("list" | "none"))
        };
        wait.target.as_ref().is_none_or(is_list_or_none)
    }

    fn read(&self, command: &str) -> Reply {
        let (reads, _) = batch(command).into_parts(EntryHeader::new(0, 0));
        let clock_ms = self.cluster.wall_ms[&self.leader];
        let mut replies = self.cluster.replicas[&self.leader].view().read(&reads, clock_ms);
        replies.pop().unwrap()
    }

    /// Returns whether there is something at a key for who waits for it.
    fn is_there(&self, wait: &Wait, key: &str) -> bool {
        let type_of_key = self.read(&format!("TYPE {key}"));
        let is_type = |name: &'static str| type_of_key == Reply::Simple(name);
        match wait.kind {
            Kind::List | Kind::Moved => is_type("list"),
            Kind::Zset => is_type("zset"),
            Kind::Entries => {
                is_type("stream") && self.read(&format!("XLEN {key}")) != Reply::Integer(0)
            }
            Kind::Group => self.has_new_entries(key, &wait.group),
        }
    }

    /// Returns whether there are entries that a group has not been given, or no such group: who
    /// waits for that is told so.
    fn has_new_entries(&self, key: &str, group: &str) -> bool {
        let Reply::Array(groups) = self.read(&format!("XINFO GROUPS {key}")) else { return true };
        let mut told = groups.iter().map(texts);
        let Some(words) = told.find(|words| words[1] == group) else { return true };
        let last = words.iter().skip_while(|word| *word != "last-delivered-id").nth(1).unwrap();
        self.read(&format!("XRANGE {key} ({last} +")) != Reply::Array(Vec::new())
    }

    /// Everybody leaves: nothing is left of them, and nothing of what they took.
    fn end(&mut self) {
        self.settle();
        for request in self.waits.keys().copied().collect::<Vec<_>>() {
            self.replica().stop_waiting(request);
        }
        self.settle();
        assert!(self.waits.is_empty() && !self.replica().has_blocked_clients());
        let mut there = BTreeSet::new();
        for key in KEYS {
            for read in ["LRANGE", "ZRANGE"] {
                let all = texts(&self.read(&format!("{read} {key} 0 -1")));
                for element in all.into_iter().filter(|word| is_element(word)) {
                    assert!(!self.taken.contains(&element), "{element} was taken and is there");
                    assert!(there.insert(element.clone()), "{element} is there twice");
                }
            }
        }
        if !self.may_lose {
            let lost = self
                .brought
                .iter()
                .find(|element| !there.contains(*element) && !self.taken.contains(*element));
            assert_eq!(lost, None, "nothing is lost");
        }
    }
}

/// Returns all texts in a reply.
fn texts(reply: &Reply) -> Vec<String> {
    match reply {
        Reply::Bulk(bytes) => vec![String::from_utf8_lossy(bytes).into_owned()],
        Reply::Array(items) | Reply::Set(items) => items.iter().flat_map(texts).collect(),
        Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::ByKey(pairs) => pairs
            .iter()
            .flat_map(|(first, second)| [texts(first), texts(second)].concat())
            .collect(),
        _ => Vec::new(),
    }
}

fn is_element(word: &str) -> bool {
    word.starts_with(['e', 'x'])
}
