//! Nodes in several sites, and the steps that they take by themselves.
//!
//! Raft is reduced to this: a voter leads if it reaches a quorum with logs no longer than its own.
//! An entry reaches those voters at once, and each other member in a step of its own. A poll and
//! its answer are not delayed, but a node keeps an answer until its next poll.

use std::rc::Rc;

use raftkv_replica::timeline::choice::{Lifetime, choose_history};
use raftkv_replica::timeline::startup::{Decision, Facts, Flags, Via, decide};
use raftkv_replica::timeline::{
    Event, Guard, Move, Peer, Start, State, Stored, VersionFloor, View,
};
use raftkv_storage::members::{Roster, Site};
use raftkv_storage::timeline::VERSION_FLOOR_STEP;
use raftkv_storage::types::{ClusterId, Configuration, EntryId, Index, NodeId};
use raftkv_test_raft::safety::Violation;

use crate::require;

pub(crate) type Checked<T = ()> = Result<T, Violation>;

#[derive(Clone, Debug, Hash)]
pub(crate) struct Log {
    pub(crate) first: EntryId,
    pub(crate) last: EntryId,
    pub(crate) configuration: Configuration,
    pub(crate) roster: Roster,
    pub(crate) has_writes: bool,
    pub(crate) version_offset: Index,
}

impl Log {
    pub(crate) fn empty(id: NodeId) -> Self {
        let (first, last, roster) = Default::default();
        Self {
            first,
            last,
            configuration: Configuration::bootstrap([id]),
            roster,
            has_writes: false,
            version_offset: 0,
        }
    }

    pub(crate) fn revision(&self) -> Index {
        self.last.index + self.version_offset
    }

    pub(crate) fn record(&mut self, id: NodeId, site: Site) {
        let record = self.roster.members.entry(id).or_default();
        (record.addresses.grpc, record.site) = (id.to_string(), Some(site));
    }
}

#[derive(Clone, Debug, Hash)]
pub(crate) struct Node {
    pub(crate) id: NodeId,
    pub(crate) site: Site,
    pub(crate) is_up: bool,
    /// Whether its site is cut off from the others.
    pub(crate) is_cut: bool,
    pub(crate) cluster: Option<ClusterId>,
    pub(crate) log: Rc<Log>,
    /// The cluster that it has left last, and its log there.
    pub(crate) aside: Option<(ClusterId, Rc<Log>)>,
    pub(crate) guard: Guard,
    version_floor: VersionFloor,
    /// The highest key version that it has served with this disk. Only the checks read it.
    pub(crate) served: Index,
}

impl Node {
    pub(crate) fn runs_raft(&self) -> bool {
        self.is_up && self.cluster.is_some()
    }

    fn takes_part(&self) -> bool {
        self.runs_raft() && self.log.last.index > 0 && !self.guard.state().is_replaced()
    }

    fn lists(&self, id: NodeId) -> bool {
        self.log.configuration.is_voter(id) || self.log.configuration.learners.contains(&id)
    }
}

/// The truth about a cluster, which no node knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Kind {
    /// The first cluster, or a replacement of one of these.
    Real,
    /// Rebuilt machines have founded it.
    Mistake,
    /// A copy, or another deployment.
    Foreign,
}

#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct World {
    pub(crate) nodes: Vec<Node>,
    /// The kind of each cluster. IDs are positions here, and so follow the order of the requests.
    pub(crate) kinds: Vec<Kind>,
    /// The nodes that have received `promote-site` since they started, with their new clusters.
    pub(crate) requests: Vec<(usize, ClusterId)>,
    pub(crate) backup: Option<Rc<Log>>,
    pub(crate) is_settled: bool,
    archive: Vec<(ClusterId, Lifetime, Rc<Log>)>,
    /// The clusters that served when the nodes had last settled.
    writers: Vec<ClusterId>,
}

pub(crate) fn view(id: NodeId, log: &Log, leader: Option<NodeId>) -> View<'_> {
    let &Log { first: snapshot, last, ref configuration, ref roster, .. } = log;
    let (committed, can_vote) = (configuration, last.index > 0);
    View {
        id,
        leader,
        last,
        snapshot,
        configuration,
        committed,
        roster,
        claim: None,
        can_vote,
        is_diverged: false,
        reshard: None,
    }
}

impl World {
    pub(crate) fn new(sizes: &[usize]) -> Self {
        let mut world = Self::default();
        let sites = sizes.iter().zip(["east", "west", "north"]);
        for (at, site) in sites.flat_map(|(size, name)| vec![name; *size]).enumerate() {
            let (id, site) = (format!("n{at}").parse().unwrap(), site.parse().unwrap());
            let (log, (cluster, aside, guard)) = (Log::empty(id).into(), Default::default());
            world.nodes.push(Node {
                id,
                site,
                is_up: true,
                is_cut: false,
                cluster,
                log,
                aside,
                guard,
                version_floor: VersionFloor::default(),
                served: 0,
            });
        }
        world.settle().unwrap();
        assert!(world.all().all(|at| world.serves(at)));
        world.backup = Some(Rc::clone(&world.nodes[0].log));
        world
    }

    pub(crate) fn all(&self) -> std::ops::Range<usize> {
        0..self.nodes.len()
    }

    pub(crate) fn site_of(&self, at: usize) -> Vec<usize> {
        self.all().filter(|it| self.nodes[*it].site == self.nodes[at].site).collect()
    }

    pub(crate) fn kind(&self, at: usize) -> Option<Kind> {
        self.nodes[at].cluster.map(|id| self.kinds[id.0 as usize])
    }

    pub(crate) fn new_cluster(&mut self, kind: Kind) -> ClusterId {
        self.kinds.push(kind);
        ClusterId(self.kinds.len() as u128 - 1)
    }

    pub(crate) fn reaches(&self, from: usize, to: usize) -> bool {
        let (from, to) = (&self.nodes[from], &self.nodes[to]);
        from.is_up && to.is_up && (from.site == to.site || !from.is_cut && !to.is_cut)
    }

    fn follows(&self, at: usize, leader: usize) -> bool {
        let (node, other) = (&self.nodes[at], &self.nodes[leader]);
        node.cluster == other.cluster
            && self.reaches(leader, at)
            && node.log.last <= other.log.last
            && !node.guard.state().is_replaced()
            && other.lists(node.id)
    }

    fn votes_for(&self, at: usize, leader: usize) -> bool {
        self.nodes[at].takes_part()
            && self.follows(at, leader)
            && self.nodes[leader].log.configuration.is_voter(self.nodes[at].id)
    }

    pub(crate) fn leader(&self, at: usize) -> Option<usize> {
        let leaders = self.all().filter(|it| self.follows(at, *it) && self.votes_for(*it, *it));
        let leaders = leaders.filter(|leader| {
            let votes = self.all().filter(|voter| self.votes_for(*voter, *leader)).count();
            votes * 2 > self.nodes[*leader].log.configuration.voters.len()
        });
        leaders.max_by_key(|leader| self.nodes[*leader].log.last)
    }

    pub(crate) fn view(&self, at: usize) -> View<'_> {
        view(self.nodes[at].id, &self.nodes[at].log, self.leader(at).map(|it| self.nodes[it].id))
    }

    /// Returns whether a node has a leader that accepts clients.
    pub(crate) fn serves(&self, at: usize) -> bool {
        self.leader(at).is_some_and(|it| !self.nodes[it].guard.is_suspended(&self.view(it)))
    }

    /// Restarts a node's process with all that it has stored.
    pub(crate) fn restart(&mut self, at: usize) {
        let guard = &self.nodes[at].guard;
        self.start(at, guard.stored(), false);
    }

    pub(crate) fn start(&mut self, at: usize, stored: Stored, holds_request: bool) {
        self.requests.retain(|(node, _)| *node != at);
        let node = &mut self.nodes[at];
        let (cluster, site) = (node.cluster, Some(node.site));
        let start = Start { cluster, site, holds_request, ..Start::default() };
        (node.guard, node.is_up) =
            (Guard::new(start, stored, &view(node.id, &node.log, None)), true);
    }

    /// Restarts a node with an empty data directory.
    pub(crate) fn wipe(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        (node.version_floor, node.served) = Default::default();
        self.enter(at, None, None);
    }

    /// Moves a node's data aside, and restarts the node in another cluster.
    pub(crate) fn enter(&mut self, at: usize, cluster: Option<ClusterId>, log: Option<Rc<Log>>) {
        let node = &mut self.nodes[at];
        let old =
            std::mem::replace(&mut node.log, log.unwrap_or_else(|| Log::empty(node.id).into()));
        node.aside = std::mem::replace(&mut node.cluster, cluster).map(|id| (id, old));
        self.start(at, Stored::default(), false);
    }

    pub(crate) fn return_to(&mut self, at: usize, parent: ClusterId) {
        let aside = self.nodes[at].aside.take().filter(|(id, _)| *id == parent);
        self.enter(at, Some(parent), aside.map(|(_, log)| log));
    }

    fn append(&mut self, leader: usize, change: impl FnOnce(&mut Log)) {
        let mut log = Log::clone(&self.nodes[leader].log);
        log.last.index += 1;
        change(&mut log);
        let (log, voters) = (Rc::new(log), self.all().filter(|at| self.votes_for(*at, leader)));
        for at in Vec::from_iter(voters) {
            self.nodes[at].log = Rc::clone(&log);
        }
    }

    pub(crate) fn add_learner(&mut self, leader: usize, at: usize) {
        let Node { id, site, .. } = self.nodes[at];
        if !self.nodes[leader].lists(id) {
            self.append(leader, |log| {
                log.configuration.learners.insert(id);
                log.roster.is_reconfigured = true;
                log.record(id, site);
            });
        }
    }

    pub(crate) fn settle(&mut self) -> Checked {
        for _ in 0..200 {
            if !self.advance()? {
                return Ok(());
            }
        }
        Err(("way out", "the nodes never settle".to_owned()))
    }

    /// Runs the nodes up to the next change of a state or a log. Returns false if there is none.
    pub(crate) fn advance(&mut self) -> Checked<bool> {
        // The later rounds spread the changes in which nodes say that they serve.
        for round in 0.. {
            let claims = |world: &Self| {
                Vec::from_iter(
                    world.nodes.iter().map(|it| (it.guard.is_serving(), it.version_floor)),
                )
            };
            let before = claims(self);
            for from in self.all() {
                if self.nodes[from].runs_raft() && self.poll_all(from)? {
                    return Ok(true);
                }
            }
            require!(round < 20, "way out", "the polls never settle");
            if before == claims(self) {
                break;
            }
        }
        for at in self.all() {
            if self.replicate(at) || self.start_empty(at)? {
                return Ok(true);
            }
        }
        self.write()
    }

    /// Returns whether `from` polls `to`, and if so, whether it does so as a member or awaited
    /// node.
    pub(crate) fn polls(&self, from: usize, to: usize) -> Option<bool> {
        let (node, id) = (&self.nodes[from], self.nodes[to].id);
        let is_fenced = || node.log.roster.fenced.iter().any(|it| it.1 == id);
        let polls_ancestors = !node.guard.state().is_candidate() || node.guard.is_taking_over();
        match node.lists(id) || node.guard.awaited().contains(&id) {
            _ if from == to || !node.runs_raft() => None,
            true => Some(true),
            false => (polls_ancestors && is_fenced()).then_some(false),
        }
    }

    fn call(&self, from: usize, to: usize) -> (Peer, bool) {
        let node = &self.nodes[from];
        let standing = node.guard.standing_with_seats(&view(node.id, &node.log, None));
        let lists = node.log.roster.is_reconfigured && node.lists(self.nodes[to].id);
        (Peer::new(node.id, node.cluster, standing), lists)
    }

    fn poll_all(&mut self, from: usize) -> Checked<bool> {
        if self.step(from, from, 0, Event::Tick)? {
            return Ok(true);
        }
        for to in self.all() {
            let Some(is_member) = self.polls(from, to) else { continue };
            let mut answer = None;
            if self.reaches(from, to) && self.nodes[to].runs_raft() {
                let (peer, lists_us) = self.call(from, to);
                if self.step(to, from, 0, Event::Contact { peer, lists_us })? {
                    return Ok(true);
                }
                let node @ Node { id, cluster, log, guard, .. } = &self.nodes[to];
                let peer = Peer::new(*id, *cluster, guard.standing(&view(*id, log, None)));
                answer = Some(Peer { can_vote: node.takes_part(), ..peer });
            }
            let event = match answer {
                _ if is_member => Event::Polled(self.nodes[to].id, answer),
                Some(peer) => Event::Contact { peer, lists_us: false },
                None => continue,
            };
            if self.step(from, to, 0, event)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Gives a node an event from `other`. Returns whether its state or its log has changed.
    pub(crate) fn step(&mut self, at: usize, other: usize, ms: u64, event: Event) -> Checked<bool> {
        let (leader, before) = (self.leader(at), self.nodes[at].guard.state());
        let leader_id = leader.map(|it| self.nodes[it].id);
        let was_taking_over = self.nodes[at].guard.is_taking_over();
        let heard = self.nodes[other].version_floor;
        let sender = match &event {
            _ if heard <= self.nodes[at].version_floor => None,
            Event::Contact { peer, .. } | Event::Polled(_, Some(peer)) => Some(peer.clone()),
            _ => None,
        };
        let Node { id, log, guard, cluster, version_floor, .. } = &mut self.nodes[at];
        let view = view(*id, log, leader_id);
        let effects = guard.step(&view, ms, event);
        sender.iter().for_each(|peer| version_floor.hear(heard, peer, guard));
        let floor = version_floor.step(log.revision(), guard, &view);
        let (after, cluster) = (guard.state(), cluster.unwrap());
        if was_taking_over && after == State::Serving {
            self.check_takeover(at)?;
        }
        if after.is_replaced() && before == State::Serving && leader.is_some() {
            let is_confirmed = |it: usize| {
                self.nodes[it].log.roster.predecessor.as_ref().is_none_or(|it| !it.is_tentative)
            };
            let is_entitled = match (self.kind(at), self.kind(other)) {
                (Some(Kind::Real), Some(Kind::Real)) => self.nodes[other].cluster > Some(cluster),
                kinds => kinds == (Some(Kind::Mistake), Some(Kind::Real)),
            };
            let serves = self.leader(other).is_some_and(is_confirmed);
            require!(is_entitled && serves, "stopping", "n{other} stops n{at}");
        }
        match effects.moves {
            Some(Move::Join { cluster, can_return, .. }) => {
                self.enter(at, Some(cluster), None);
                self.start(at, Stored { can_return, ..Stored::default() }, false);
            }
            Some(Move::Return) => {
                require!(!self.nodes[at].log.has_writes, "way out", "n{at} drops served data");
                self.return_to(at, self.nodes[at].aside.as_ref().unwrap().0);
            }
            Some(Move::Adopt(_)) => unreachable!("no restored node has peer flags"),
            None if effects.confirms && leader == Some(at) => {
                let is_requested = self.requests.iter().any(|(_, id)| *id == cluster);
                require!(is_requested, "request", "n{at} confirms a promotion by itself");
                self.append(at, |log| {
                    log.roster.predecessor.as_mut().unwrap().is_tentative = false
                });
            }
            None if let Some(floor) = floor.filter(|_| leader == Some(at)) => {
                let is_bounded = floor < (self.kinds.len() as u64) << 24;
                require!(is_bounded, "versions", "n{at} raises its versions without end");
                self.append(at, |log| {
                    log.version_offset = floor + VERSION_FLOOR_STEP - log.last.index
                });
            }
            None => return Ok(before != after),
        }
        Ok(true)
    }

    /// Checks a node of `--replace` that begins to serve: no ancestor within its reach may serve.
    pub(crate) fn check_takeover(&self, at: usize) -> Checked {
        let ancestors = &self.nodes[at].log.roster.fenced;
        for other in self.all().filter(|it| self.reaches(at, *it) && self.serves(*it)) {
            let Node { id, cluster, .. } = self.nodes[other];
            let is_known = ancestors.iter().any(|it| (Some(it.0), it.1) == (cluster, id));
            require!(!is_known, "takeover", "n{at} takes over while n{other} serves");
        }
        Ok(())
    }

    /// Brings a node's log up to date, or else gives it the vote that it awaits.
    fn replicate(&mut self, at: usize) -> bool {
        let Some(leader) = self.leader(at) else { return false };
        let (id, log) = (self.nodes[at].id, Rc::clone(&self.nodes[leader].log));
        if self.nodes[at].log.last != log.last {
            self.nodes[at].log = log;
            return true;
        }
        let is_due = log.roster.members.get(&id).is_some_and(|it| it.awaits_promotion);
        if is_due {
            self.append(leader, |log| {
                log.configuration.voters.extend(log.configuration.learners.take(&id));
                log.roster.members.get_mut(&id).unwrap().awaits_promotion = false;
            });
            self.nodes[at].log = Rc::clone(&self.nodes[leader].log);
        }
        is_due
    }

    /// Returns the decision of an empty node. The main site's nodes name each other in
    /// `--grpc-peers`, and all others have `--join` with the first node.
    fn decision(&self, at: usize) -> Option<Decision> {
        let Node { id, site, is_up: true, cluster: None, .. } = self.nodes[at] else { return None };
        let flags =
            Flags { site: Some(site), join: site != self.nodes[0].site, ..Flags::default() };
        let start = Start { site: Some(site), ..Start::default() };
        let mut facts = Facts { flags, listened_ms: u64::MAX, ..Facts::default() };
        for from in self.all().filter(|it| self.polls(*it, at).is_some() && self.reaches(*it, at)) {
            let (peer, lists) = self.call(from, at);
            facts.heard.hear(id, &start, &peer.standing, peer.cluster.zip(lists.then_some(0)));
        }
        Some(decide(id, &facts))
    }

    fn start_empty(&mut self, at: usize) -> Checked<bool> {
        match self.decision(at) {
            Some(Decision::Join(Via::Caller(cluster))) => self.enter(at, Some(cluster), None),
            Some(Decision::Join(_)) if self.reaches(at, 0) && self.serves(0) => {
                self.add_learner(self.leader(0).unwrap(), at);
                self.enter(at, self.nodes[0].cluster, None);
            }
            Some(_)
                if self.site_of(0).iter().all(|it| self.decision(*it) == Some(Decision::Found)) =>
            {
                self.found()?
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn found(&mut self) -> Checked {
        let is_heard =
            |it| self.kind(it) == Some(Kind::Real) && self.serves(it) && self.reaches(it, 0);
        require!(!self.all().any(is_heard), "request", "a second cluster is founded within reach");
        let cluster =
            self.new_cluster(if self.kinds.is_empty() { Kind::Real } else { Kind::Mistake });
        let mut log = Log { last: EntryId { term: 1, index: 1 }, ..Log::empty(self.nodes[0].id) };
        log.configuration.cluster = Some(cluster);
        for &Node { id, site, .. } in self.site_of(0).into_iter().map(|at| &self.nodes[at]) {
            log.configuration.voters.insert(id);
            log.record(id, site);
        }
        for at in self.site_of(0) {
            self.enter(at, Some(cluster), Some(log.clone().into()));
        }
        Ok(())
    }

    /// Whenever the set of serving clusters has changed, each of them takes and archives a write.
    fn write(&mut self) -> Checked<bool> {
        let leaders = self.all().filter(|at| self.leader(*at) == Some(*at) && self.serves(*at));
        let leaders = Vec::from_iter(leaders.filter(|at| self.kind(*at) == Some(Kind::Real)));
        let writers = Vec::from_iter(leaders.iter().flat_map(|at| self.nodes[*at].cluster));
        if std::mem::replace(&mut self.writers, writers) == self.writers || leaders.is_empty() {
            return Ok(false);
        }
        let now = self.archive.iter().map(|(_, (_, end), _)| end + 1).max().unwrap_or(0);
        for (at, id) in leaders.into_iter().zip(self.writers.clone()) {
            self.append(at, |log| log.has_writes = true);
            match self.archive.iter_mut().find(|it| it.0 == id) {
                Some((_, (_, end), _)) => *end = now,
                None => self.archive.push((id, (now, now), Rc::clone(&self.nodes[at].log))),
            }
        }
        let histories = Vec::from_iter(self.archive.iter().map(|(id, lifetime, log)| {
            (*id, *lifetime, Vec::from_iter(log.roster.fenced.iter().map(|it| it.0)))
        }));
        if let Some((id, (_, end), _)) = choose_history(&histories).map(|at| &histories[at]) {
            require!(*end == now, "restore", "the archive gives {id}");
        }
        Ok(true)
    }
}
