//! A simulated site: real replicas, which start as [`decide`] says, on disks in memory.

use std::collections::VecDeque;
use std::path::Path;

use raftkv_raft::{Envelope, Message, Options, Recovered, Role};
use raftkv_storage::keyspace::command::{Batch, lookup};
use raftkv_storage::keyspace::{Keyspace, Reply};
use raftkv_storage::members::{Addresses, MemberRequest};
use raftkv_storage::types::{ClusterId, Configuration, HardState, NodeId, SnapshotMeta};

use crate::persist::new_cluster::{NewCluster, inherit, skip_gap};

use crate::state_machine::{Input, LocalFacts, Polled, Replica, RequestId, Settings};
use crate::timeline::startup::{
    Archive, Decision, Directory, Facts, Flags, LISTENING_MS, Seeds, Via, Wait, decide,
};
use crate::timeline::{Event, Move, Origin, Peer, Purpose, Start, Stored};

const TICK_MS: u64 = 100;
const EPOCH_MS: u64 = 1_800_000_000_000;
const READ: RequestId = RequestId(0);

#[derive(Clone, Debug, Default)]
pub(super) struct Disk {
    pub(super) cluster: Option<ClusterId>,
    log: Recovered,
    snapshot: Vec<u8>,
    guard: Stored,
}

/// A node's applied state.
#[derive(Clone)]
pub(super) struct Backup(SnapshotMeta, Vec<u8>);

fn load(bytes: &[u8], meta: Option<&SnapshotMeta>) -> Keyspace {
    let Some(meta) = meta else { return Keyspace::default() };
    let mut keyspace = Keyspace::read_from(&mut &*bytes).unwrap();
    skip_gap(&mut keyspace, meta.last);
    keyspace
}

impl Disk {
    fn from_origin(origin: Origin, snapshot: Vec<u8>) -> Self {
        let (cluster, last) = (Some(origin.cluster), origin.last);
        let configuration = Configuration { cluster, ..Configuration::bootstrap([origin.voter]) };
        let log = Recovered {
            hard_state: HardState { term: last.term, vote: None },
            snapshot: Some(SnapshotMeta { last, configuration }),
            base: last,
            ..Recovered::default()
        };
        let guard = Stored { is_unconfirmed: true, origin: Some(origin), ..Stored::default() };
        Self { cluster, log, snapshot, guard }
    }
}

pub(super) struct Node {
    pub(super) id: NodeId,
    pub(super) flags: Flags,
    pub(super) disk: Disk,
    /// Present while the process runs.
    facts: Option<Facts>,
    replica: Option<Box<Replica>>,
}

impl Node {
    pub(super) fn new(id: NodeId, flags: Flags, disk: Disk) -> Self {
        Self { id, flags, disk, facts: None, replica: None }
    }

    pub(super) fn stop(&mut self) {
        (self.facts, self.replica) = (None, None);
    }

    pub(super) fn start(&mut self) {
        let Disk { cluster, ref log, .. } = self.disk;
        let (is_new, has_lost_log) =
            (cluster.is_none() && log.hard_state.term == 0, log.is_recovering);
        let directory = Directory { cluster, is_new, has_lost_log, ..Directory::default() };
        self.facts = Some(Facts { flags: self.flags.clone(), directory, ..Facts::default() });
        self.replica = None;
    }

    pub(super) fn backup(&self) -> Backup {
        let (replica, mut bytes) = (self.replica.as_ref().unwrap(), Vec::new());
        replica.view().write_to(&mut bytes).unwrap();
        let (last, configuration) = (replica.raft().last(), replica.raft().configuration().clone());
        Backup(SnapshotMeta { last, configuration }, bytes)
    }

    fn addresses(&self) -> Addresses {
        Addresses { grpc: format!("{}:1", self.id), ..Addresses::default() }
    }

    fn run_raft(&mut self, seed: u64) {
        let Self { id, flags, disk, .. } = &*self;
        let (cluster, has_join_flag) = (disk.cluster, flags.join && disk.cluster.is_some());
        let start =
            Start { cluster, named: flags.peers.clone(), has_join_flag, ..Start::default() };
        let options = Options {
            tick_us: TICK_MS * 1_000,
            election_ticks: 4..8,
            heartbeat_ticks: 1,
            ..Options::default()
        };
        let founders = Configuration::bootstrap(&flags.peers | &[*id].into());
        let keyspace = load(&disk.snapshot, disk.log.snapshot.as_ref());
        let mut replica = Replica::new(*id, options, founders, disk.log.clone(), keyspace, seed)
            .with_timeline(start, disk.guard)
            .with_incarnation(0)
            .with_founding_guard()
            .with_settings(Settings::default());
        replica.handle(Input::Advertise(self.addresses()));
        self.replica = Some(Box::new(replica));
    }

    /// Returns `may_found` as an empty node reports it in `/livez`.
    fn offer(&self) -> Option<bool> {
        let facts = self.facts.as_ref().filter(|it| it.listened_ms >= LISTENING_MS)?;
        self.disk.cluster.is_none().then(|| facts.may_found())
    }
}

/// The simulated nodes. The first three have the addresses in the flags. Later ones are copies on
/// other machines: they can call the first three, but receive only responses.
#[derive(Default)]
pub(super) struct World {
    pub(super) nodes: Vec<Node>,
    pub(super) archive: Option<Backup>,
    pub(super) now_ms: u64,
    /// The nodes that have answered a read in the last tick, with the value.
    pub(super) served: Vec<(usize, Reply)>,
    network: VecDeque<(usize, Envelope)>,
    counter: u64,
}

impl World {
    fn draw(&mut self) -> u64 {
        self.counter += 1;
        self.now_ms << 20 | self.counter
    }

    /// Does what `raftkv restore` and `raftkv recover` do.
    pub(super) fn restore(
        &mut self,
        Backup(old, bytes): &Backup,
        voter: NodeId,
        fences: bool,
    ) -> Disk {
        let new = NewCluster { id: ClusterId(self.draw().into()), wall_ms: EPOCH_MS + self.now_ms };
        let last = new.first_snapshot(voter, old.last, Path::new("")).unwrap().last;
        let (view, mut snapshot) = (load(bytes, Some(old)).view(), Vec::new());
        let state = inherit(view.cluster().clone(), old, Purpose::of_request(fences));
        view.with_cluster(state).write_to(&mut snapshot).unwrap();
        let payload_hash = crc32fast::hash(&snapshot).into();
        Disk::from_origin(Origin { cluster: new.id, voter, last, payload_hash }, snapshot)
    }

    fn leaders(&mut self) -> impl Iterator<Item = &mut Replica> {
        let replicas = self.nodes.iter_mut().filter_map(|node| node.replica.as_deref_mut());
        replicas.filter(|replica| replica.raft().role() == Role::Leader)
    }

    /// Sends a command to every leader.
    pub(super) fn submit(&mut self, name: &str, args: &[&[u8]]) {
        let id = if name == "GET" { READ } else { RequestId(self.draw()) };
        for leader in self.leaders() {
            let mut batch = Batch::new();
            batch.push(lookup(name.as_bytes()).unwrap(), args);
            leader.submit(id, batch);
        }
    }

    pub(super) fn tick(&mut self) {
        self.now_ms += TICK_MS;
        self.served.clear();
        let all = 0..self.nodes.len();
        all.clone().for_each(|at| self.decide(at));
        for replica in self.nodes.iter_mut().filter_map(|node| node.replica.as_mut()) {
            replica.handle(Input::Clocks(EPOCH_MS + self.now_ms, self.now_ms * 1_000));
            replica.handle(Input::Tick(false));
        }
        all.clone().for_each(|from| (0..3).for_each(|to| self.poll(from, to)));
        self.submit("GET", &[b"key"]);
        all.for_each(|at| self.iterate(at));
        while let Some((from, envelope)) = self.network.pop_front() {
            (0..self.nodes.len()).for_each(|to| self.deliver(from, to, &envelope));
        }
    }

    fn decide(&mut self, at: usize) {
        let offers: Option<Vec<_>> = self.nodes[..3].iter().map(Node::offer).collect();
        let (ids, seed) = (self.nodes.iter().map(|node| node.id).collect(), self.draw());
        let Node { id, facts: Some(facts), replica, disk, .. } = &mut self.nodes[at] else {
            return;
        };
        facts.listened_ms += TICK_MS;
        facts.archive = if self.archive.is_some() { Archive::HasData } else { Archive::Empty };
        facts.directory.cluster = disk.cluster;
        facts.founders = replica.as_ref().and_then(|replica| replica.outlook());
        let offers = offers.filter(|_| facts.flags.join);
        facts.seeds =
            offers.map(|it| Seeds { ids, agree: !it.contains(&false), may_hide_others: false });
        let (id, is_loaded, hold) = (*id, replica.is_some(), facts.hold());
        let adopted = replica.as_ref().and_then(|replica| replica.timeline().moves);
        let joined = |id| Disk {
            cluster: Some(id),
            log: Recovered { is_recovering: true, ..Recovered::default() },
            ..Disk::default()
        };
        let new = match decide(id, facts) {
            _ if let Some(Move::Adopt(origin)) = adopted => {
                Some(Disk::from_origin(origin, disk.snapshot.clone()))
            }
            Decision::Restore => Some(self.restore(&self.archive.clone().unwrap(), id, false)),
            Decision::Refuse(reason) => panic!("{reason}"),
            Decision::Join(Via::Peers) => self.ask_to_join(at, false).and(None),
            _ if is_loaded => None,
            Decision::Wait(Wait::Listening | Wait::Removed) => None,
            Decision::Join(Via::Caller(cluster)) => Some(joined(cluster)),
            Decision::Join(Via::Seeds) => self.ask_to_join(at, true).map(joined),
            Decision::Serve | Decision::Found | Decision::Wait(Wait::Held(_)) => {
                self.nodes[at].run_raft(seed);
                None
            }
        };
        if let Some(disk) = new {
            self.nodes[at].disk = disk;
            self.nodes[at].start();
        } else if let Some(replica) = &mut self.nodes[at].replica {
            let founding_hold = hold.map(str::to_owned);
            replica
                .handle(Input::LocalFacts(LocalFacts { founding_hold, ..LocalFacts::default() }));
        }
    }

    /// Asks the first leader in the list. Returns its cluster once that has the node.
    fn ask_to_join(&mut self, at: usize, asks_any: bool) -> Option<ClusterId> {
        let (id, addresses, request) = (self.nodes[at].id, self.nodes[at].addresses(), self.draw());
        let replicas = self.nodes[..3].iter_mut().filter_map(|node| node.replica.as_mut());
        let mut leaders = replicas.filter(|it| {
            it.raft().role() == Role::Leader && !it.timeline().guard.state().is_replaced()
        });
        let leader = leaders.find(|it| asks_any || !it.timeline().is_suspended)?;
        let known = leader.raft().committed_configuration();
        if known.members().contains(&id) {
            return known.cluster;
        }
        let join = MemberRequest::Join { id, addresses, stays_learner: false };
        leader.handle(Input::ChangeMembers(RequestId(request), join));
        None
    }

    fn poll(&mut self, from: usize, to: usize) {
        let Ok([caller, peer]) = self.nodes.get_disjoint_mut([from, to]) else { return };
        let Some(replica) = &mut caller.replica else { return };
        let (cluster, guard) = (caller.disk.cluster, &replica.timeline().guard);
        let is_other = caller.id != peer.id;
        let is_member = is_other && replica.raft().configuration().members().contains(&peer.id);
        let is_polled = is_member || guard.awaited().contains(&peer.id);
        if !is_polled && replica.roster().fenced.iter().all(|(_, id, _)| *id != peer.id) {
            return;
        }
        let lister = cluster.filter(|_| is_member && replica.roster().is_reconfigured);
        let standing = guard.standing_with_seats(&replica.timeline_view());
        let (mut answer, mut polled) = (None, Polled::Unreachable);
        if let Some(other) = &mut peer.replica {
            let own = Peer::new(caller.id, cluster, standing);
            other.step_timeline(Event::Contact { peer: own, lists_us: lister.is_some() });
            lister.inspect(|_| other.note_established());
            let report = crate::Report {
                is_recipient_removed: other.roster().is_removed(caller.id),
                ..other.report()
            };
            let standing = other.timeline().guard.standing(&other.timeline_view());
            answer = Some(Peer {
                members: report.members.clone(),
                addresses: report.addresses.clone(),
                can_vote: !report.is_recovering,
                ..Peer::new(peer.id, peer.disk.cluster, standing)
            });
            if !differ(cluster, peer.disk.cluster) {
                polled = Polled::Report(report);
            }
        } else if let Some(facts) = &mut peer.facts {
            facts.heard.hear(peer.id, &Start::default(), &standing, lister.zip(Some(0)));
        }
        if !is_polled {
            return;
        }
        replica.step_timeline(Event::Polled(peer.id, answer));
        replica.handle(Input::Polled(peer.id, self.now_ms * 1_000, Box::new(polled)));
    }

    fn deliver(&mut self, from: usize, to: usize, envelope: &Envelope) {
        use Message::*;
        let (sender, node) = (&self.nodes[from], &self.nodes[to]);
        let is_request = matches!(
            envelope.message,
            RequestVote { .. }
                | AppendEntries { .. }
                | Heartbeat { .. }
                | InstallSnapshot { .. }
                | TimeoutNow
        );
        let arrives = if sender.id == node.id { from == to } else { to < 3 || !is_request };
        if node.id != envelope.to || !arrives || differ(sender.disk.cluster, node.disk.cluster) {
            return;
        }
        let mut input = Input::Message(envelope.clone());
        if let InstallSnapshot { meta } = &envelope.message {
            let (bytes, runs) = (sender.disk.snapshot.clone(), node.replica.is_some());
            input = Input::SnapshotReceived(envelope.clone(), load(&bytes, Some(meta)).into());
            self.nodes[to].disk.snapshot = bytes;
            self.nodes[from]
                .replica
                .as_mut()
                .unwrap()
                .handle(Input::SnapshotSent(envelope.to, runs));
        }
        if let Some(replica) = &mut self.nodes[to].replica {
            replica.handle(input);
            self.iterate(to);
        }
    }

    fn iterate(&mut self, at: usize) {
        let Node { replica: Some(replica), disk, .. } = &mut self.nodes[at] else { return };
        let effects = replica.iterate(|| self.now_ms * 1_000);
        let (write, log) = (effects.write, &mut disk.log);
        if let Some(meta) = write.snapshot {
            (log.base, log.entries, log.snapshot) = (meta.last, Vec::new(), Some(meta));
        }
        if let Some((first, last)) = write.entries.first().zip(write.entries.last()) {
            log.entries.retain(|entry| entry.id.index < first.id.index);
            replica.handle(Input::Persisted(last.id));
        }
        log.entries.extend(write.entries);
        log.hard_state = write.hard_state.unwrap_or(log.hard_state);
        log.is_recovering = replica.raft().is_recovering();
        disk.cluster = disk.cluster.or(replica.raft().committed_configuration().cluster);
        disk.guard = replica.timeline().guard.stored();
        let messages = effects.messages.into_iter().chain(effects.messages_after_sync);
        self.network.extend(messages.map(|envelope| (at, envelope)));
        let reads = effects.outcomes.into_iter().filter(|(id, _)| *id == READ);
        self.served.extend(reads.filter_map(|(_, outcome)| Some((at, outcome.ok()?.pop()?))));
    }
}

fn differ(ours: Option<ClusterId>, theirs: Option<ClusterId>) -> bool {
    ours.zip(theirs).is_some_and(|(ours, theirs)| ours != theirs)
}
