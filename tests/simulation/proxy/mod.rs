//! Proxies: runs the real decisions of `raftkv_proxy`, and performs their I/O.
//!
//! Links suffer the faults of their nodes, and also break at any byte. The node may then read the
//! last request seconds later, and may never see the end of the link. The check is that every
//! client that stays gets all its replies, unless a flood of sessions has dropped its record. That
//! includes a client that reads slowly, or sends a large command, while its proxy is out of memory.

mod client;
mod flood;
mod link;
mod resp;
mod stream;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};

use raftkv_proxy::link::StreamId;
use raftkv_proxy::protocol::{Greeting, NodeReport};
use raftkv_proxy::{
    Address, Backpressure, Conversation, Ending, Memory, Nodes, Reading, Redial, Route, Slots,
    StreamAction,
};
use raftkv_replica::Outcome;
use raftkv_storage::keyspace::View;
use raftkv_test_support::random::Random;

use crate::check::violation;
use crate::focus::Focus;
use crate::mechanisms::Case;
use crate::plan::{MS, Plan, SECOND};
use crate::world::{Event, World};
use client::Client;
use link::{Wire, read_some, write_all};

/// The client number of the first stream. All other clients have lower ones.
pub(crate) const FIRST_STREAM: usize = 1_000_000;
const PROXIES: usize = 2;
const CLIENTS_PER_PROXY: usize = 3;
/// It outlasts the faults of a run, so no conversation may time out.
const TIMEOUT: u64 = 30 * SECOND;
const PIPELINE_MAX: usize = 5;
const POLLS_PER_PIPELINE: u64 = 12;
const POLLS_PER_BURST: u64 = 6;
const POLLS_PER_DEPARTURE: u64 = 500;
const POLLS_PER_SHORTAGE: u64 = 60;
const POLLS_PER_RELOAD: u64 = 80;
/// No client may be closed for a shortage of memory, or a pause in its reading, of this length.
const SHORTAGE_MAX: u64 = 900 * MS;
/// The size of an incomplete command, which exceeds what a connection may always hold.
const LARGE_COMMAND_BYTES: usize = 1 << 20;

/// All proxies of a run, with their links and clients.
pub(crate) struct Proxies {
    random: Random,
    all: Vec<Proxy>,
    /// The links by their numbers, including those that only a node still has.
    links: BTreeMap<usize, Wire>,
    opened_links: usize,
    /// The client number of the last stream that a node has accepted.
    last_stream: usize,
    opened_clients: usize,
    former_clients: Vec<Client>,
    /// A link with bytes in transit breaks at one poll in this many.
    polls_per_break: u64,
    /// Whether clients leave before their replies. The queue check then tolerates some lost jobs.
    clients_leave: bool,
    /// Whether the clients of a proxy send single commands together, which may share a log entry.
    has_bursts: bool,
    /// Whether conversations are suspended and continued, as in a reload.
    has_reloads: bool,
    next_flood_at: Option<u64>,
}

struct Proxy {
    nodes: Nodes,
    slots: Slots,
    next_probe_at: u64,
    /// The number of the last link to each node.
    links: BTreeMap<usize, usize>,
    connections: Vec<Connection>,
    /// Until when the other clients hold all of its memory.
    full_until: u64,
}

struct Connection {
    client: Client,
    conversation: Conversation,
    backpressure: Backpressure,
    redial: Redial,
    /// Until when the client reads nothing.
    deaf_until: u64,
    partial_bytes: usize,
    /// The number of its link, and its stream there.
    stream: Option<(usize, StreamId)>,
    must_half_close: bool,
    has_left: bool,
}

impl Plan {
    pub(crate) fn has_proxies(&self) -> bool {
        self.focus == Some(Focus::Proxies)
    }
}

/// Returns a server's address, whose port is its index.
fn address(at: usize) -> Address {
    Address { host: "node".into(), port: u16::try_from(at).unwrap() }
}

impl Proxies {
    pub(crate) fn draw(plan: &Plan) -> Option<Box<Self>> {
        let mut random = plan.has_proxies().then(|| Random::for_part(plan.seed, "proxies"))?;
        let proxy = |_| Proxy {
            nodes: Nodes::new(vec![address(random.below(plan.nodes))], TIMEOUT / MS),
            slots: Slots::new(random.next()),
            next_probe_at: 0,
            links: BTreeMap::new(),
            connections: Vec::new(),
            full_until: 0,
        };
        Some(Box::new(Self {
            all: (0..PROXIES).map(proxy).collect(),
            links: BTreeMap::new(),
            opened_links: 0,
            last_stream: FIRST_STREAM,
            opened_clients: 0,
            former_clients: Vec::new(),
            polls_per_break: random.pick(&[8, 20, 60]),
            clients_leave: plan.seed % 100 == 63,
            has_bursts: plan.seed % 200 == 105,
            has_reloads: plan.seed > 10_000 && plan.seed.is_multiple_of(3)
                || plan.seed % 400 == 205,
            next_flood_at: (plan.seed % 100 == 69).then_some(flood::FLOOD_INTERVAL),
            random,
        }))
    }

    /// Stores an outcome; `None` is a crash. Returns false if the caller is another kind of client.
    pub(crate) fn complete(&mut self, client: usize, outcome: Option<&Outcome>) -> bool {
        let streams = self.links.values_mut().flat_map(|link| link.streams.values_mut());
        streams.filter(|it| it.number == client).for_each(|it| it.complete(outcome));
        client >= FIRST_STREAM
    }

    pub(crate) fn check_end(&self, view: &View) {
        self.former_clients.iter().for_each(|client| client.check_end(view));
    }

    fn is_busy(&self) -> bool {
        self.links.values().any(|link| !link.streams.is_empty())
            || self.all.iter().any(|proxy| !proxy.connections.is_empty())
    }

    fn poll(&mut self, world: &mut World) {
        world.checks.queues.now = world.now;
        for link in self.links.values_mut() {
            link.poll(world, &mut self.random, &mut self.last_stream);
        }
        self.links.retain(|_, link| !link.is_finished());
        let mut all = std::mem::take(&mut self.all);
        all.iter_mut().for_each(|proxy| self.poll_proxy(world, proxy));
        self.all = all;
        for link in self.links.values_mut() {
            if world.chaos && link.is_in_transit() && self.random.one_in(self.polls_per_break) {
                link.cut(world, &mut self.random);
            }
        }
    }

    fn poll_proxy(&mut self, world: &mut World, proxy: &mut Proxy) {
        let now_ms = world.now / MS;
        if world.now >= proxy.next_probe_at {
            proxy.next_probe_at = world.now + self.random.within(&(50 * MS..150 * MS));
            let before = proxy.nodes.route().clone();
            probe(world, &mut proxy.nodes);
            let route = proxy.nodes.route();
            if *route != before {
                proxy.connections.iter_mut().for_each(|it| self.follow_route(world, it, route));
            }
        }
        if world.chaos && proxy.connections.len() < CLIENTS_PER_PROXY {
            self.opened_clients += 1;
            let (client, id) = (Client::new(self.opened_clients), proxy.slots.acquire().unwrap());
            let conversation = Conversation::new(id, TIMEOUT / MS, now_ms);
            let has_large_command = world.plan.mechanisms.proxies_push_back && self.random.coin();
            proxy.connections.push(Connection {
                client,
                conversation,
                backpressure: Backpressure::default(),
                redial: Redial::default(),
                deaf_until: 0,
                partial_bytes: if has_large_command { LARGE_COMMAND_BYTES } else { 0 },
                stream: None,
                must_half_close: false,
                has_left: false,
            });
        }
        let is_burst = self.has_bursts && self.random.one_in(POLLS_PER_BURST);
        let is_full = self.is_short(world, &mut proxy.full_until);
        let memory = Memory { used_bytes: usize::from(is_full) << 30, limit_bytes: 1 << 30 };
        for connection in &mut proxy.connections {
            let Connection { conversation, backpressure, partial_bytes, .. } = connection;
            match backpressure.read_client(conversation, *partial_bytes, memory, now_ms) {
                Reading::Now => self.poll_client(world, connection, is_burst),
                Reading::Later if conversation.takes_input() => {
                    world.count(Case::ProxyBackpressure)
                }
                Reading::Later | Reading::OutOfMemory => {}
            }
            self.open_stream(world, connection, proxy.nodes.route(), &mut proxy.links);
            self.poll_stream(world, connection, &proxy.nodes, memory);
            self.reload(world, connection);
            self.write_client(world, connection, memory);
        }
        for ended in proxy.connections.extract_if(.., |it| it.conversation.ending().is_some()) {
            proxy.slots.release(ended.conversation.last_id());
            self.end_connection(world, ended);
        }
    }

    fn reload(&mut self, world: &mut World, connection: &mut Connection) {
        let (conversation, now_ms) = (&mut connection.conversation, world.now / MS);
        if self.has_reloads && world.chaos && self.random.one_in(POLLS_PER_RELOAD) {
            // An earlier start is a wait that has found the request in flight for too long.
            conversation.prepare_to_suspend(now_ms.saturating_sub(self.random.pick(&[0, 1_000])));
        }
        if conversation.may_suspend(now_ms) && conversation.ending().is_none() {
            *conversation =
                Conversation::resume(conversation.suspend(now_ms), TIMEOUT / MS, now_ms);
            connection.redial = Redial::resume(connection.redial.served_by());
            self.close_stream(world, connection);
        }
    }

    /// Returns whether a shortage lasts. Otherwise it sometimes plans one, from the next poll on.
    fn is_short(&mut self, world: &World, until: &mut u64) -> bool {
        let is_short = world.now < *until;
        if !is_short
            && world.plan.mechanisms.proxies_push_back
            && self.random.one_in(POLLS_PER_SHORTAGE)
        {
            *until = world.now + self.random.below_u64(SHORTAGE_MAX);
        }
        is_short
    }

    fn write_client(&mut self, world: &mut World, connection: &mut Connection, memory: Memory) {
        let Connection { client, conversation, backpressure, deaf_until, partial_bytes, .. } =
            connection;
        let is_full = self.is_short(world, deaf_until)
            && !conversation.to_client.is_empty()
            && conversation.ending().is_none();
        if !is_full {
            client.receive(&conversation.to_client.split(), &mut world.checks.queues);
        }
        backpressure.note_write(conversation, (is_full, false), memory, world.now / MS);
        backpressure.count_memory(conversation, *partial_bytes, memory);
    }

    fn poll_client(&mut self, world: &mut World, connection: &mut Connection, is_burst: bool) {
        let Connection { client, conversation, has_left, .. } = connection;
        let (random, may_send) = (&mut self.random, world.chaos && !client.has_sent_all());
        if *has_left {
            return;
        }
        let leaves = self.clients_leave && world.chaos && random.one_in(POLLS_PER_DEPARTURE);
        *has_left = leaves || !may_send && !client.is_waiting();
        if *has_left && random.coin() {
            conversation.abandon();
        } else if *has_left {
            conversation.end_input(world.now / MS);
        } else if may_send && is_burst && !client.is_waiting()
            || may_send && !self.has_bursts && random.one_in(POLLS_PER_PIPELINE)
        {
            let count = if is_burst { 1 } else { 1 + random.below(PIPELINE_MAX) };
            let sent = client.send(count, conversation, &mut world.checks.queues, random);
            let text = || format!("{} sends {sent:?}", client.name);
            world.trace.note(world.now, &[0xd0, sent.len() as u64], text);
        }
    }

    /// Opens a stream if the client has none, and a link if the last one to that node has failed.
    fn open_stream(
        &mut self,
        world: &World,
        connection: &mut Connection,
        route: &Route,
        links: &mut BTreeMap<usize, usize>,
    ) {
        if connection.stream.is_some() {
            return;
        }
        let node = match world.plan.mechanisms.proxies_push_back {
            true => connection.redial.due_node(route, world.now / MS),
            // This makes streams to nodes other than the best more frequent.
            false => route.candidate(self.random.pick(&[0, 0, 1, 2])),
        };
        if let Some(node) = node {
            connection.redial.note_dialing(node.clone());
            connection.redial.note_open(world.now / MS);
            let at = usize::from(node.port);
            let number = links.entry(at).or_insert(0);
            if self.links.get(number).is_none_or(|link| link.proxy.has_failed()) {
                self.opened_links += 1;
                *number = self.opened_links;
                self.links.insert(*number, Wire::new(at, world));
            }
            let link = &mut self.links.get_mut(number).unwrap().proxy;
            let id = link.open(SocketAddr::from((Ipv4Addr::LOCALHOST, 1))).unwrap();
            connection.stream = Some((*number, id));
            let greeting = Greeting { cluster: route.cluster, ..Greeting::default() };
            connection.conversation.connect(greeting, world.now / MS);
        }
    }

    /// Passes bytes between a conversation and its stream.
    fn poll_stream(
        &mut self,
        world: &mut World,
        connection: &mut Connection,
        nodes: &Nodes,
        memory: Memory,
    ) {
        let (conversation, now_ms) = (&mut connection.conversation, world.now / MS);
        let Some((number, id)) = connection.stream else {
            conversation.advance(nodes.commit_index(), now_ms);
            return;
        };
        let link = &mut self.links.get_mut(&number).unwrap().proxy;
        let mut bytes = Some(Vec::new());
        if let Some(held_bytes_max) = connection.backpressure.read_node(conversation, memory) {
            bytes = read_some(link, id, &mut self.random);
            conversation.receive(bytes.as_deref().unwrap_or_default(), held_bytes_max, now_ms);
            connection.redial.note_input(conversation);
        }
        let action = conversation.advance(nodes.commit_index(), now_ms);
        write_all(link, id, &mut conversation.to_node);
        connection.must_half_close |= action == StreamAction::HalfClose;
        if bytes.is_none() || action == StreamAction::Close {
            connection.redial.note_closed(conversation, nodes.route(), now_ms);
            self.close_stream(world, connection);
        } else if conversation.to_node.is_empty() && std::mem::take(&mut connection.must_half_close)
        {
            link.end(id);
        }
    }

    fn follow_route(&mut self, world: &mut World, it: &mut Connection, route: &Route) {
        if !it.redial.follow(&mut it.conversation, route, world.now / MS) {
            self.close_stream(world, it);
        }
    }

    fn close_stream(&mut self, world: &mut World, connection: &mut Connection) {
        let Some((number, id)) = connection.stream.take() else { return };
        self.links.get_mut(&number).unwrap().proxy.close(id);
        connection.must_half_close = false;
        let text = || format!("{} loses its stream on link {number}", connection.client.name);
        world.trace.note(world.now, &[0xd4, number as u64], text);
    }

    fn end_connection(&mut self, world: &mut World, mut connection: Connection) {
        self.close_stream(world, &mut connection);
        let Connection { client, conversation, has_left, .. } = connection;
        let may_forget = || world.may_forget_proxy(conversation.last_id().preceding_index());
        match conversation.ending() {
            Some(Ending::Closed) if has_left => {}
            Some(Ending::Broken(_)) if may_forget() => world.count(Case::ProxySessionsOverflow),
            ending => violation!("proxy", "{} is disconnected: {ending:?}", client.name),
        }
        client.end(&mut world.checks.queues);
        self.former_clients.push(client);
    }
}

/// Probes all known nodes. One that is paused or cut off answers a later probe.
fn probe(world: &World, nodes: &mut Nodes) {
    let now_ms = world.now / MS;
    for node in Vec::from_iter(nodes.addresses().cloned()) {
        let at = usize::from(node.port);
        nodes.note_probe(&node, now_ms);
        if world.now < world.servers[at].paused_until || world.network.client_cut.contains(&at) {
            continue;
        }
        let Some(replica) = world.servers[at].replica() else {
            nodes.note_failure(&node, "it is down".into(), false, now_ms);
            continue;
        };
        let status = replica.status();
        let report = NodeReport {
            node: world.names[at].to_string(),
            cluster: "1".into(),
            feature_level: replica.keyspace().cluster().level.0,
            is_sharded: false,
            term: status.term,
            has_leader: status.leader.is_some(),
            is_leader: world.servers[at].leads(),
            is_ready: status.leader.is_some(),
            is_full: false,
            commit_index: status.commit,
            takes_links: true,
            members: (0..world.servers.len()).map(address).map(|it| (it.host, it.port)).collect(),
        };
        nodes.note_report(&node, report, now_ms);
    }
    nodes.update(now_ms);
}

impl World {
    pub(crate) fn poll_proxies(&mut self) {
        let Some(mut proxies) = self.proxies.take() else { return };
        proxies.poll(self);
        if self.chaos || proxies.is_busy() {
            self.after(proxies.random.within(&(MS..6 * MS)), Event::Proxies);
        }
        self.proxies = Some(proxies);
    }

    /// Checks that the clients of the proxies get all their replies once the faults are healed.
    pub(crate) fn must_answer_proxies(&mut self) {
        self.run_while(self.now + TIMEOUT, "a client of a proxy lacks a reply", |world| {
            world.proxies.as_ref().is_some_and(|proxies| proxies.is_busy())
        });
    }
}
