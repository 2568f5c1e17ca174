//! Leadership transfer over slow links, with a client that proposes at every tick.

use std::collections::{BTreeMap, VecDeque};

use raftkv_raft::{Envelope, Message, Raft, Role};
use raftkv_test_raft::{Cluster, id};
use raftkv_types::{EntryId, NodeId};

/// The default minimum election timeout.
const TIMEOUT_TICKS: u32 = 40;

/// Three voters, of which n1 leads. Only the links of n1 are slow, and they keep messages in order.
struct SlowLeader {
    cluster: Cluster,
    delay_ticks: u32,
    now: u32,
    /// The messages on each link, with their times of arrival.
    links: BTreeMap<(NodeId, NodeId), VecDeque<(u32, Envelope)>>,
    loses: fn(&Envelope) -> bool,
    last_proposal: Option<EntryId>,
}

impl SlowLeader {
    /// Raises the one-way delay step by step, because a jump would look like a partition.
    fn new(delay_ticks: u32) -> Self {
        let mut cluster = Cluster::voters(3);
        cluster.elect(id("n1"));
        let (links, loses) = (BTreeMap::new(), |_: &Envelope| false);
        let mut this = Self { cluster, delay_ticks: 0, now: 0, links, loses, last_proposal: None };
        while this.delay_ticks < delay_ticks {
            this.delay_ticks += 1;
            this.tick();
        }
        (0..=2 * delay_ticks).for_each(|_| this.tick());
        assert_eq!(this.n1().role(), Role::Leader);
        this
    }

    fn n1(&self) -> &Raft {
        self.cluster.raft(id("n1"))
    }

    fn tick(&mut self) {
        self.now += 1;
        ["n1", "n2", "n3"].into_iter().for_each(|name| self.cluster.tick(id(name)));
        self.last_proposal = self.cluster.propose(id("n1"), "x").or(self.last_proposal);
        for envelope in self.cluster.network.drain(..).filter(|it| !(self.loses)(it)) {
            let link = (envelope.from, envelope.to);
            let is_slow = link.0 == id("n1") || link.1 == id("n1");
            let due = self.now + if is_slow { self.delay_ticks } else { 0 };
            self.links.entry(link).or_default().push_back((due, envelope));
        }
        for link in self.links.values_mut() {
            while let Some((_, envelope)) = link.pop_front_if(|(due, _)| *due <= self.now) {
                self.cluster.bring(envelope);
            }
        }
    }

    /// Transfers leadership to n3. Returns for how many ticks n1 refuses proposals as the leader.
    fn transfer(&mut self) -> u32 {
        let begin = |raft: &mut Raft| raft.transfer_leadership_among(|it| it == id("n3"));
        assert_eq!(self.cluster.event(id("n1"), begin), Some(Some(id("n3"))));
        let start = self.now;
        while self.n1().is_transferring() {
            assert!(self.now - start < 20 * TIMEOUT_TICKS, "the transfer does not end");
            self.tick();
        }
        self.now - start
    }
}

#[test]
fn transfer_leaves_no_proposal_uncommitted_at_any_round_trip() {
    for delay_ticks in [0, 5, 10, 15, 19, 25, 40] {
        let mut slow = SlowLeader::new(delay_ticks);
        slow.transfer();
        assert_eq!(slow.n1().role(), Role::Follower, "delay of {delay_ticks} ticks");
        assert_eq!(slow.last_proposal.unwrap().index, slow.n1().committed());
        (0..2 * delay_ticks + 5).for_each(|_| slow.tick());
        assert_eq!(slow.cluster.leaders(), [id("n3")], "delay of {delay_ticks} ticks");
    }
}

#[test]
fn silent_target_pauses_proposals_for_one_election_timeout() {
    for delay_ticks in [0, 15] {
        let mut slow = SlowLeader::new(delay_ticks);
        slow.loses = |it| it.to == id("n3") || it.from == id("n3");
        let paused_ticks = slow.transfer();
        // The responses that are on their way still arrive.
        assert!(paused_ticks <= TIMEOUT_TICKS + delay_ticks, "{paused_ticks} ticks");
        assert_eq!(slow.n1().role(), Role::Leader);
    }
}

#[test]
fn lost_timeout_now_pauses_proposals_for_a_few_round_trips() {
    let mut slow = SlowLeader::new(15);
    slow.loses = |it| it.message == Message::TimeoutNow;
    let paused_ticks = slow.transfer();
    assert!((90..120).contains(&paused_ticks), "{paused_ticks} ticks");
    assert_eq!(slow.n1().role(), Role::Leader);
}

#[test]
fn target_that_responds_but_answers_no_heartbeat_pauses_proposals_for_five_timeouts() {
    let mut slow = SlowLeader::new(0);
    slow.loses = |it| it.to == id("n3");
    slow.tick();
    let begin = |raft: &mut Raft| raft.transfer_leadership_among(|it| it == id("n3"));
    slow.cluster.event(id("n1"), begin);
    for _ in 0..5 * TIMEOUT_TICKS {
        assert!(slow.n1().is_transferring());
        // A follower sends this while a large entry arrives, ahead of the heartbeats.
        let (term, message) = (slow.n1().term(), Message::AppendEntriesResponse { matched: 0 });
        slow.cluster.bring(Envelope { from: id("n3"), to: id("n1"), term, message });
        slow.tick();
    }
    assert!(!slow.n1().is_transferring());
}
