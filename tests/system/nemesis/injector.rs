//! Fault injector: applies the scheduled faults and heals them.

use std::ops::Range;
use std::process::ExitStatus;
use std::time::{Duration, Instant};

use raftkv_storage::members::ClusterStatus;
use raftkv_test_support::process::client::Http;
use raftkv_test_support::process::shim::Shim;
use raftkv_test_support::process::{Cluster, End, Node, Port};
use raftkv_test_support::random::Random;
use rustix::process::Signal;

use super::links::{Impairment, Links, Map};
use super::members::Members;
use super::plan::{Fault, Step};

const LOSS: u8 = 30;
const DELAY: Duration = Duration::from_millis(60);
/// Timeout for asking a node whether it is the leader.
const TIMEOUT: Duration = Duration::from_millis(300);
/// The longest jump of a clock.
const JUMP_MS: u64 = 3_600_000;
/// The longest time from the start of a membership action to the next fault.
const HEAD_START_MS: u64 = 200;
/// Timeout for the membership actions of a round, once its faults are healed.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The cluster, and the means to inject faults into it.
pub(crate) struct Nemesis {
    pub(crate) cluster: Cluster,
    pub(crate) links: Box<dyn Links>,
    shim: Shim,
    pub(crate) members: Members,
    /// The slots that faults and [`Nemesis::leader`] apply to: those of one shard, or all.
    pub(crate) target: Range<usize>,
    /// The slot of the leader, as of the last query.
    leader: usize,
    /// Messages about unexpected node exits that have not been reported yet.
    wrong: Vec<String>,
}

/// The active faults of a step, which must be healed at its end.
#[derive(Debug, Default)]
struct Damage {
    impairment: Map,
    killed: Vec<usize>,
    paused: Vec<usize>,
    slow: Vec<usize>,
}

impl Nemesis {
    pub(crate) fn new(
        cluster: Cluster,
        links: Box<dyn Links>,
        shim: Shim,
        members: Members,
    ) -> Self {
        let target = 0..cluster.nodes.len();
        Self { cluster, links, shim, members, target, leader: 0, wrong: Vec::new() }
    }

    fn targeted_members(&self) -> Vec<usize> {
        self.members.slots().into_iter().filter(|at| self.target.contains(at)).collect()
    }

    /// Runs `check` while these nodes are paused or killed.
    pub(crate) fn without<T>(
        &mut self,
        nodes: &[usize],
        pauses: bool,
        check: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let mut damage = Damage::default();
        if pauses {
            self.pause(nodes, &mut damage);
        } else {
            self.kill(nodes, &mut damage);
        }
        let result = check(self);
        self.heal(damage);
        result
    }

    /// Returns a message for each unexpected exit since the last call.
    pub(crate) fn ended(&mut self) -> Vec<String> {
        for at in 0..self.cluster.nodes.len() {
            if self.cluster.nodes[at].ended().is_some() {
                let status = self.cluster.nodes[at].end();
                self.check_exit(at, status);
            }
        }
        std::mem::take(&mut self.wrong)
    }

    /// Records an exit as a failure, unless the node was removed and did not crash.
    fn check_exit(&mut self, at: usize, status: ExitStatus) {
        if !self.members.may_exit(at) || !matches!(status.code(), Some(0 | 1)) {
            self.wrong.push(format!("{} exited unexpectedly: {status}", self.cluster.nodes[at].id));
        }
    }

    /// Begins a membership action shortly before the faults of a step, and describes it.
    pub(crate) fn change_members(&mut self, step: &Step) -> Option<String> {
        let mut random = Random::for_part(step.draws[0], "members");
        self.members.poll();
        let status = self.cluster_status()?;
        let (action, at) = self.members.choose(&self.cluster, &status, &mut random)?;
        self.members.begin(action, at, &mut self.cluster.nodes[at]);
        std::thread::sleep(Duration::from_millis(random.below_u64(HEAD_START_MS)));
        Some(format!("{action:?} {}", self.cluster.nodes[at].id))
    }

    /// Waits until all membership actions are complete, then kills any removed nodes that remain.
    pub(crate) fn settle_members(&mut self) -> Result<(), String> {
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        loop {
            self.ended().into_iter().next().map_or(Ok(()), Err)?;
            self.members.poll();
            let status = self.cluster_status().unwrap_or_default();
            match self.members.check_settled(&self.cluster, &status) {
                Ok(()) => break,
                Err(_) if Instant::now() < deadline => std::thread::sleep(POLL_INTERVAL),
                Err(reason) => return Err(format!("the members did not settle: {reason}")),
            }
        }
        for at in (0..self.cluster.nodes.len()).filter(|at| self.members.may_exit(*at)) {
            self.cluster.nodes[at].kill_if_running();
        }
        Ok(())
    }

    fn cluster_status(&mut self) -> Option<ClusterStatus> {
        let leader = self.leader().1;
        serde_json::from_value(get(&self.cluster.nodes[leader], "/cluster/status")?).ok()
    }

    /// Queries the targeted nodes, and returns the highest term and the slot of the latest known
    /// leader.
    pub(crate) fn leader(&mut self) -> (u64, usize) {
        let slots = self.targeted_members();
        let mut newest = (0, if slots.contains(&self.leader) { self.leader } else { slots[0] });
        for at in slots {
            let Some(status) = get(&self.cluster.nodes[at], "/status") else { continue };
            let term = status["term"].as_u64().unwrap_or(0);
            if status["role"] == "leader" && term >= newest.0 {
                newest = (term, at);
            } else {
                newest.0 = newest.0.max(term);
            }
        }
        self.leader = newest.1;
        newest
    }

    /// Injects the faults of a step, and heals them at its end. `look` is called periodically, and
    /// ends the current wait early by returning false.
    pub(crate) fn suffer(&mut self, step: &Step, mut look: impl FnMut(&mut Self) -> bool) {
        let mut damage = Damage::default();
        for (fault, draw) in step.faults.iter().zip(&step.draws) {
            let mut random = Random::for_part(*draw, "victims");
            self.begin(*fault, &mut random, &mut damage);
        }
        wait(step.lasts, || look(self));
        self.heal(damage);
        wait(step.calm, || look(self));
    }

    fn begin(&mut self, fault: Fault, random: &mut Random, damage: &mut Damage) {
        let leader = self.leader().1;
        let order = shuffled(self.targeted_members(), random);
        let majority = order.len() / 2 + 1;
        match fault {
            Fault::KillLeader => self.kill(&[leader], damage),
            Fault::KillNode => self.kill(&order[..1], damage),
            Fault::KillMajority => self.kill(&order[..majority], damage),
            Fault::KillAll => self.kill(&order, damage),
            Fault::WipeNode => self.wipe(order[0], damage),
            Fault::WipeLeader => self.wipe(leader, damage),
            Fault::StopLeader => self.stop(leader, damage),
            Fault::RestartLoop => self.restart_often(order[0], random),
            Fault::PauseShort | Fault::PauseLeader => self.pause(&[leader], damage),
            Fault::PauseNode => self.pause(&order[..1], damage),
            Fault::PauseMajority => self.pause(&order[..majority], damage),
            Fault::ClockAhead => self.set_clock(order[0], 1, random),
            Fault::ClockBehind => self.set_clock(order[0], -1, random),
            Fault::ClocksApart => {
                order.iter().for_each(|at| self.set_clock(*at, 1 - 2 * (*at as i64 % 2), random));
            }
            Fault::SlowDiskOfLeader => self.slow_disk(&[leader], random.within(&(20..300)), damage),
            Fault::SlowDisk => self.slow_disk(&order[..1], random.within(&(20..600)), damage),
            Fault::SlowDisks => self.slow_disk(&order, random.within(&(10..80)), damage),
            Fault::HungDiskOfLeader => self.slow_disk(&[leader], 60_000, damage),
            Fault::Flapping => self.flap(&isolated(order[0], &order)),
            _ => {
                for (way, impairment) in impairments_of(fault, leader, &order) {
                    let known = damage.impairment.entry(way).or_default();
                    *known = known.and(impairment);
                }
                self.links.set(&damage.impairment);
            }
        }
    }

    fn heal(&mut self, damage: Damage) {
        for at in damage.paused {
            self.signal(at, Signal::CONT);
        }
        for at in damage.slow {
            self.shim.set_sync(at, Duration::ZERO);
        }
        if !damage.impairment.is_empty() {
            self.links.set(&Map::new());
        }
        for at in damage.killed {
            self.cluster.nodes[at].start();
        }
    }

    fn kill(&mut self, nodes: &[usize], damage: &mut Damage) {
        for at in nodes {
            self.cluster.nodes[*at].kill_if_running();
            damage.killed.push(*at);
        }
    }

    /// Only a minority may lack its data, so the directory is kept unless every node has recovered.
    fn wipe(&mut self, at: usize, damage: &mut Damage) {
        let has_data = |node| {
            get(node, "/status")
                .is_some_and(|now| now["recovering"] == false && now["applied_index"] != 0)
        };
        let is_safe = self.members.slots().iter().all(|at| has_data(&self.cluster.nodes[*at]));
        self.kill(&[at], damage);
        if is_safe && !self.members.may_exit(at) {
            self.cluster.nodes[at].wipe();
        }
    }

    /// A clean stop syncs the log, so this heals the node's disk first.
    fn stop(&mut self, at: usize, damage: &mut Damage) {
        self.shim.set_sync(at, Duration::ZERO);
        let node = &mut self.cluster.nodes[at];
        if let Some(status) = node.is_running().then(|| node.stop())
            && !status.success()
        {
            self.check_exit(at, status);
        }
        damage.killed.push(at);
    }

    /// Signals a node, unless it was removed and has exited.
    fn signal(&self, at: usize, signal: Signal) {
        if self.cluster.nodes[at].is_running() {
            self.cluster.nodes[at].signal(signal);
        }
    }

    fn restart_often(&mut self, at: usize, random: &mut Random) {
        for _ in 0..4 {
            self.cluster.nodes[at].restart();
            std::thread::sleep(Duration::from_millis(random.within(&(1..400))));
        }
    }

    fn pause(&self, nodes: &[usize], damage: &mut Damage) {
        for at in nodes {
            self.signal(*at, Signal::STOP);
            damage.paused.push(*at);
        }
    }

    /// Clock offsets are never healed, so a later change of leader causes another jump in time.
    fn set_clock(&self, at: usize, direction: i64, random: &mut Random) {
        let jump = i64::try_from(random.below_u64(JUMP_MS)).unwrap();
        self.shim.set_clock(at, direction * jump);
    }

    fn slow_disk(&self, nodes: &[usize], longer_ms: u64, damage: &mut Damage) {
        for at in nodes {
            self.shim.set_sync(*at, Duration::from_millis(longer_ms));
            damage.slow.push(*at);
        }
    }

    fn flap(&mut self, impairment: &Map) {
        for _ in 0..4 {
            self.links.set(impairment);
            std::thread::sleep(Duration::from_millis(120));
            self.links.set(&Map::new());
            std::thread::sleep(Duration::from_millis(120));
        }
    }
}

/// Returns the JSON at a path, if the node answers promptly.
fn get(node: &Node, path: &str) -> Option<serde_json::Value> {
    let mut http = Http::connect_within(node.address(Port::Http), TIMEOUT).ok()?;
    let (200, body) = http.call("GET", path, &[], b"").ok()? else { return None };
    serde_json::from_slice(&body).ok()
}

/// Waits for `time`, calling `look` ten times a second. Returns early if `look` returns false.
fn wait(time: Duration, mut look: impl FnMut() -> bool) {
    let end = Instant::now() + time;
    while let Some(left) = end.checked_duration_since(Instant::now()) {
        std::thread::sleep(left.min(POLL_INTERVAL));
        if !look() {
            return;
        }
    }
}

fn shuffled(mut order: Vec<usize>, random: &mut Random) -> Vec<usize> {
    for at in (1..order.len()).rev() {
        order.swap(at, random.below_u64(at as u64 + 1) as usize);
    }
    order
}

fn isolated(node: usize, all: &[usize]) -> Map {
    let cut = Impairment { is_cut: true, ..Impairment::default() };
    both_ways(all.iter().filter(|other| **other != node).map(|other| (node, *other)), cut)
}

fn both_ways(pairs: impl Iterator<Item = (usize, usize)>, impairment: Impairment) -> Map {
    let ways = pairs.flat_map(|(a, b)| [(a, b), (b, a)]);
    ways.map(|(a, b)| ((End::Node(a), End::Node(b)), impairment)).collect()
}

fn clients(nodes: impl Iterator<Item = usize>, impairment: Impairment) -> Map {
    let ends = |at| [(End::Clients, End::Node(at)), (End::Node(at), End::Clients)];
    nodes.flat_map(ends).map(|way| (way, impairment)).collect()
}

/// Returns the link impairments of a network fault. `order` is a random order of the nodes.
fn impairments_of(fault: Fault, leader: usize, order: &[usize]) -> Map {
    let nodes = || order.iter().copied();
    let fair = Impairment::default();
    let cut = Impairment { is_cut: true, ..fair };
    let (lossy, slow) = (Impairment { loss: LOSS, ..fair }, Impairment { delay: DELAY, ..fair });
    let reset = Impairment { is_reset: true, ..fair };
    let pairs = || nodes().flat_map(|a| nodes().filter(move |b| *b < a).map(move |b| (a, b)));
    let others = || nodes().filter(|at| *at != leader).map(End::Node);
    match fault {
        Fault::IsolateNode => isolated(order[0], order),
        Fault::IsolateLeader => isolated(leader, order),
        Fault::IsolateLeaderFromAll => {
            let mut all = isolated(leader, order);
            all.extend(clients([leader].into_iter(), cut));
            all
        }
        Fault::Split => {
            let (few, many) = order.split_at(order.len() / 2);
            both_ways(few.iter().flat_map(|a| many.iter().map(move |b| (*a, *b))), cut)
        }
        Fault::DeafLeader => others().map(|other| ((other, End::Node(leader)), cut)).collect(),
        Fault::MuteLeader => others().map(|other| ((End::Node(leader), other), cut)).collect(),
        Fault::OneWay => [((End::Node(order[0]), End::Node(order[1])), cut)].into(),
        Fault::PairCut => both_ways([(order[0], order[1])].into_iter(), cut),
        Fault::Chain => {
            let place = |at| order.iter().position(|node| *node == at).unwrap();
            both_ways(pairs().filter(|(a, b)| place(*a).abs_diff(place(*b)) > 1), cut)
        }
        Fault::ClientsCutOff => clients([leader].into_iter(), cut),
        Fault::Loss => both_ways(pairs(), lossy),
        Fault::ClientLoss => clients(nodes(), lossy),
        Fault::SlowNetwork => both_ways(pairs(), slow),
        Fault::SlowNode => {
            let from = End::Node(order[0]);
            order[1..].iter().map(|to| ((from, End::Node(*to)), slow)).collect()
        }
        Fault::Reset => both_ways(pairs(), reset),
        Fault::ClientReset => clients(nodes(), reset),
        _ => Map::new(),
    }
}
