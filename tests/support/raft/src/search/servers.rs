//! Runs the real servers for the search, and caches their reactions.
//!
//! A cluster has far more states than any one of its servers. So the search hashes the whole state
//! of a server, and runs `Raft` only for a pair of state and input that it has not seen recently.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;

use raftkv_raft::{Change, Envelope, Founding, Raft, ReadId, Role};
use raftkv_types::NodeId;
use rustc_hash::FxHashMap;

use crate::explore::fingerprint;
use crate::node::{Event, Launch, Node};
use crate::safety::Violation;

/// The cache is emptied at this many server states, which take about 10 KB each.
const CACHED_MAX: usize = 20_000;

/// A server's position in the cluster.
pub type At = usize;
/// A set of servers, with one bit for each position.
pub type Set = u8;
/// An index into the table of all distinct messages.
pub type MessageId = u32;
/// Runs a server's reaction to an input, and returns a violation if the reaction cannot finish. The
/// number identifies the server's state and the input, and is the same in every process.
pub type Guard = fn(NodeId, u64, &mut dyn FnMut()) -> Result<(), Violation>;

/// One input to one server. Most are commands of the scenario language, with the same name.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub enum Input {
    Receive(MessageId),
    ReportSnapshot { to: At, is_delivered: bool },
    Tick,
    Wait { ms: u64 },
    Propose,
    Read(ReadId),
    Restart,
    LoseLog { is_wiped: bool },
    Snapshot,
    StepDown,
    Transfer,
    StreamEnded(At),
    Unreachable(At),
    Eager(At),
    Receiving(At),
    SlowDisk,
    FastDisk,
    SyncOldest,
    Change { add: Set, promote: Set, remove: Set },
    ReplaceVoters(Set),
    Reconfigured,
    NeedAllFounders,
}

/// An immutable state of a server.
pub struct Server {
    pub node: Node,
    pub fingerprint: u64,
}

/// A message with the positions of its sender and receiver.
pub struct Addressed {
    pub from: At,
    pub to: At,
    pub envelope: Envelope,
}

/// The result of one input.
pub struct Reaction {
    pub server: Rc<Server>,
    pub events: Box<[Event]>,
    pub sent: Box<[MessageId]>,
}

pub struct Servers {
    pub ids: Vec<NodeId>,
    pub launch: Launch,
    pub guard: Guard,
    states: FxHashMap<u64, Rc<Server>>,
    reactions: FxHashMap<(u64, Input), Rc<Reaction>>,
    messages: Vec<Addressed>,
    message_ids: FxHashMap<u64, MessageId>,
}

fn catch_panic(id: NodeId, _: u64, react: &mut dyn FnMut()) -> Result<(), Violation> {
    catch_unwind(AssertUnwindSafe(react)).map_err(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or(panic.downcast_ref().copied()).unwrap_or_default();
        ("Assertion", format!("{id} panics: {text}"))
    })
}

impl Servers {
    pub(super) fn new(ids: Vec<NodeId>, launch: Launch) -> Self {
        let (states, reactions, messages, message_ids) = Default::default();
        Self { ids, launch, guard: catch_panic, states, reactions, messages, message_ids }
    }

    pub fn position(&self, id: NodeId) -> At {
        self.ids.iter().position(|it| *it == id).unwrap()
    }

    pub fn message(&self, id: MessageId) -> &Addressed {
        &self.messages[id as usize]
    }

    pub(super) fn intern_message(&mut self, envelope: &Envelope) -> MessageId {
        let key = fingerprint(envelope);
        if let Some(id) = self.message_ids.get(&key) {
            return *id;
        }
        let id = self.messages.len().try_into().unwrap();
        let (from, to) = (self.position(envelope.from), self.position(envelope.to));
        self.messages.push(Addressed { from, to, envelope: envelope.clone() });
        self.message_ids.insert(key, id);
        id
    }

    pub(super) fn intern(&mut self, mut node: Node) -> Rc<Server> {
        node.with(Raft::take_election_events);
        let fingerprint = fingerprint(&node);
        let new = || Rc::new(Server { node, fingerprint });
        Rc::clone(self.states.entry(fingerprint).or_insert_with(new))
    }

    pub(super) fn react(&mut self, server: &Server, input: Input) -> Rc<Reaction> {
        if let Some(reaction) = self.reactions.get(&(server.fingerprint, input)) {
            return Rc::clone(reaction);
        }
        if self.states.len() >= CACHED_MAX {
            self.states.clear();
            self.reactions.clear();
        }
        let mut node = server.node.clone();
        let key = match input {
            Input::Receive(id) => fingerprint(&(server.fingerprint, &self.message(id).envelope)),
            _ => fingerprint(&(server.fingerprint, input)),
        };
        if let Err(violation) = (self.guard)(node.id, key, &mut || self.run(&mut node, input)) {
            node.events.push(Event::Violated(violation));
        }
        let mut events = std::mem::take(&mut node.events);
        let sent = events.iter().filter_map(|event| match event {
            Event::Sent(envelope) => Some(self.intern_message(envelope)),
            _ => None,
        });
        let sent = sent.collect();
        // Keep only the events that `Safety` looks at, because it reads them on every cache hit.
        events.retain(|event| match event {
            Event::Sent(_) => self.launch.detects_disk_loss,
            Event::Became(role, _) => *role == Role::Leader,
            event => !matches!(event, Event::Synced(_)),
        });
        let events = events.into();
        let reaction = Rc::new(Reaction { server: self.intern(node), events, sent });
        self.reactions.insert((server.fingerprint, input), Rc::clone(&reaction));
        reaction
    }

    pub fn members(&self, set: Set) -> impl Iterator<Item = NodeId> {
        (0..self.ids.len()).filter(move |at| set & (1 << at) != 0).map(|at| self.ids[at])
    }

    fn run(&self, node: &mut Node, input: Input) {
        match input {
            Input::Receive(id) => node.receive(self.message(id).envelope.clone()),
            Input::ReportSnapshot { to, is_delivered } => {
                node.event(|raft| raft.report_snapshot(self.ids[to], is_delivered));
            }
            Input::Tick => node.tick(),
            Input::Wait { ms } => node.wait(ms * 1_000),
            Input::Propose => drop(node.propose(&format!("from_{}", node.id))),
            Input::Read(read) => drop(node.event(|raft| raft.read_anywhere(read))),
            Input::Restart => node.restart(&self.launch, self.position(node.id)),
            Input::LoseLog { is_wiped } => {
                node.lose_log(is_wiped);
                self.run(node, Input::Restart);
            }
            Input::Snapshot => node.snapshot(),
            Input::StepDown => drop(node.event(Raft::step_down)),
            Input::Transfer => drop(node.event(Raft::transfer_leadership)),
            Input::StreamEnded(at) => drop(node.event(|it| it.report_stream_ended(self.ids[at]))),
            Input::Unreachable(at) => drop(node.event(|it| it.report_unreachable(self.ids[at]))),
            Input::Eager(at) => drop(node.event(|raft| raft.set_eager(self.ids[at], true))),
            Input::Receiving(at) => {
                node.event(|raft| raft.report_receiving(self.ids[at], raft.term()));
            }
            Input::SlowDisk => node.is_slow = true,
            Input::FastDisk => {
                node.is_slow = false;
                node.sync(usize::MAX);
            }
            Input::SyncOldest => node.sync(1),
            Input::Change { add, promote, remove } => {
                let mut changes = Vec::from_iter(self.members(add).map(Change::AddLearner));
                changes.extend(self.members(promote).map(Change::Promote));
                changes.extend(self.members(remove).map(Change::Remove));
                node.event(|raft| raft.change_members(&changes));
            }
            Input::ReplaceVoters(voters) => {
                node.event(|raft| raft.replace_voters(self.members(voters).collect()));
            }
            Input::Reconfigured => drop(node.event(|raft| raft.set_reconfigured(true))),
            Input::NeedAllFounders => {
                node.event(|raft| raft.set_founding(Founding { needs_all: true, is_held: false }));
            }
        }
        node.read_log();
    }
}
