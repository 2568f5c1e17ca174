//! Runs the real servers for the search, and caches their reactions.
//!
//! A cluster has far more states than any one of its servers. So the search hashes the whole state
//! of a server, and runs `Raft` only for a pair of state and input that it has not seen recently.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;

use raftkv_raft::{Change, Envelope, Founding, Raft, ReadId, Role};
use raftkv_test_raft::Cluster;
use raftkv_test_raft::explore::fingerprint;
use raftkv_test_raft::node::{Event, Launch, Node};
use raftkv_types::NodeId;
use rustc_hash::FxHashMap;

/// The cache is emptied at this many server states, which take about 10 KB each.
const CACHED_MAX: usize = 20_000;

/// A server's position in the cluster.
pub(crate) type At = usize;
/// A set of servers, with one bit for each position.
pub(crate) type Set = u8;
/// An index into the table of all distinct messages.
pub(crate) type MessageId = u32;

/// One input to one server. Most are commands of the scenario language, with the same name.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Input {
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
pub(crate) struct Server {
    pub(crate) node: Node,
    pub(crate) fingerprint: u64,
}

/// A message with the positions of its sender and receiver.
pub(crate) struct Addressed {
    pub(crate) from: At,
    pub(crate) to: At,
    pub(crate) envelope: Envelope,
}

/// The result of one input.
pub(crate) struct Reaction {
    pub(crate) server: Rc<Server>,
    pub(crate) events: Box<[Event]>,
    pub(crate) sent: Box<[MessageId]>,
}

pub(crate) struct Servers {
    pub(crate) ids: Vec<NodeId>,
    pub(crate) launch: Launch,
    states: FxHashMap<u64, Rc<Server>>,
    reactions: FxHashMap<(u64, Input), Rc<Reaction>>,
    messages: Vec<Addressed>,
    message_ids: FxHashMap<u64, MessageId>,
}

impl Servers {
    pub(crate) fn new(cluster: &Cluster) -> Self {
        let ids = Vec::from_iter(cluster.nodes.keys().copied());
        let (states, reactions, messages, message_ids) = Default::default();
        Self { launch: cluster.launch(ids[0]), ids, states, reactions, messages, message_ids }
    }

    pub(crate) fn position(&self, id: NodeId) -> At {
        self.ids.iter().position(|it| *it == id).unwrap()
    }

    pub(crate) fn message(&self, id: MessageId) -> &Addressed {
        &self.messages[id as usize]
    }

    pub(crate) fn intern_message(&mut self, envelope: &Envelope) -> MessageId {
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

    pub(crate) fn intern(&mut self, mut node: Node) -> Rc<Server> {
        node.with(Raft::take_election_events);
        let fingerprint = fingerprint(&node);
        let new = || Rc::new(Server { node, fingerprint });
        Rc::clone(self.states.entry(fingerprint).or_insert_with(new))
    }

    pub(crate) fn react(&mut self, server: &Server, input: Input) -> Rc<Reaction> {
        if let Some(reaction) = self.reactions.get(&(server.fingerprint, input)) {
            return Rc::clone(reaction);
        }
        if self.states.len() >= CACHED_MAX {
            self.states.clear();
            self.reactions.clear();
        }
        let mut node = server.node.clone();
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| self.run(&mut node, input))) {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let text = text.or(panic.downcast_ref().copied()).unwrap_or_default();
            node.events.push(Event::Violated(("Assertion", format!("{} panics: {text}", node.id))));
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

    fn members(&self, set: Set) -> impl Iterator<Item = NodeId> {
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

    /// Returns an input's command in the scenario language, unless it is part of a delivery.
    pub(crate) fn command(&self, at: At, input: Input) -> Option<String> {
        let id = self.ids[at];
        let names = |set| Vec::from_iter(self.members(set).map(|id| id.to_string())).join(" ");
        Some(match input {
            Input::Receive(_) | Input::ReportSnapshot { .. } => return None,
            Input::Tick => format!("tick {id}"),
            Input::Wait { ms } => format!("wait {id} {ms}"),
            Input::Propose => format!("propose {id} from_{id}"),
            Input::Read(ReadId(read)) => format!("read {id} {read} anywhere=yes"),
            Input::Restart => format!("restart {id}"),
            Input::LoseLog { is_wiped: true } => format!("wipe {id}"),
            Input::LoseLog { is_wiped: false } => format!("lose_log {id}"),
            Input::Snapshot => format!("snapshot {id}"),
            Input::StepDown => format!("step_down {id}"),
            Input::Transfer => format!("transfer {id}"),
            Input::StreamEnded(peer) => format!("stream_ended {id} {}", self.ids[peer]),
            Input::Unreachable(peer) => format!("unreachable {id} {}", self.ids[peer]),
            Input::Eager(peer) => format!("eager {id} {}", self.ids[peer]),
            Input::Receiving(peer) => format!("receiving {id} {}", self.ids[peer]),
            Input::SlowDisk => format!("slow_disk {id}"),
            Input::FastDisk => format!("fast_disk {id}"),
            Input::SyncOldest => format!("sync_oldest {id}"),
            Input::Change { add, promote, remove } => {
                let [add, promote, remove] = [add, promote, remove].map(names);
                format!("change {id} add={add:?} promote={promote:?} remove={remove:?}")
            }
            Input::ReplaceVoters(voters) => format!("replace_voters {id} {}", names(voters)),
            Input::Reconfigured => format!("reconfigured {id}"),
            Input::NeedAllFounders => format!("need_all_founders {id}"),
        })
    }
}
