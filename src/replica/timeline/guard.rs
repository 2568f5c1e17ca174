//! The state machine of a node. [`Guard::step`] takes the first of rows 1 to 7 that matches. The
//! rows with a letter then decide what the node does in that state.
//!
//! | | State | Condition | Next state, or action |
//! |--:|---|---|---|
//! | 1 | A promotion's candidate | The request has ended, or a relative serves | In the parent |
//! | 1a | A candidate of `--replace` | A relative serves | Replaced |
//! | 2 | Not a candidate | A serving timeline outranks this one, or has its seats | Replaced |
//! | 3 | Replaced | It has a log, and its cluster does not serve without it | Replaced |
//! | 4 | Any | The timeline is new, and lacks its majority or looks for its parent | Candidate |
//! | 5 | Any | The log is empty | Empty |
//! | 5a | Empty | A cluster that is not replaced lists it | Join the newest |
//! | 5b | Empty | It has heard of its deployment in another way | Found no cluster |
//! | 6 | Any | The voters that are not replaced are no quorum | Replaced |
//! | 7 | Any | | Serving |
//! | 7a | Serving a shard | A later claim outranks its own | Refuse the slots |
//! | 7b | Serving a shard | No claim; another owner that it may not replace | Refuse the slots |
//! | 7c | Serving a shard | No claim | Claim the slots |
//! | 7d | Serving an automatic restore | Its parent serves | Pause; Replaced after an hour |
//! | 7e | Serving a shard | A peer has named an owner in a copy, which serves | Refuse the slots |
//!
//! In row 1, a node that has not kept its old data becomes replaced. In row 3, a node also stays
//! replaced for as long as it hears the replacement. `candidate` has the conditions of row 4,
//! `takeover` those of 1a, `empty` those of 5a and 5b, `automatic` those of 7d, and `shards` those
//! of the others.
//!
//! A node with a site also moves its data aside and joins a caller that lists it, in the cases of
//! `Guard::accepts_invitation`.

use std::collections::BTreeSet;

use raftkv_storage::keyspace::slots::Shard;
use raftkv_storage::members::{Addresses, Site};
use raftkv_storage::timeline::Purpose;
use raftkv_storage::types::{ClusterId, NodeId};
use raftkv_types::small_map::SmallMap;

use super::advice::Notice;
use super::automatic::Pause;
use super::candidate::{Electorate, Gathering, Promotion};
use super::empty::Heard;
use super::peer::{Origin, Peer, Replacements, Seat, Standing, State, seats};
use super::record::{Timeline, View};
use super::shards::{self, Ownership};
use super::takeover::{Lookout, Source, StoppedBy};

/// How long the request for a promotion lasts while no majority of the site takes part.
const REQUEST_MS: u64 = 25_000;
const REQUEST_MS_MAX: u64 = 600_000;
/// The disk syncs that an invited node may need to restart in the new cluster. It makes about 50.
const SYNCS_PER_MOVE: u64 = 80;
/// How long a contact with another node counts as recent.
pub(super) const CONTACT_MS: u64 = 5_000;
/// After so long without an event, the process was suspended, and its peers' answers are outdated.
const SUSPENSION_MS: u64 = 3_000;

/// The facts that are fixed when a node starts.
#[derive(Clone, Debug, Default, Hash)]
pub struct Start {
    /// The data directory's cluster. It is known before the node has a log.
    pub cluster: Option<ClusterId>,
    /// The other nodes in `--grpc-peers`.
    pub named: BTreeSet<NodeId>,
    pub has_join_flag: bool,
    pub site: Option<Site>,
    pub shard: Option<Shard>,
    /// Whether this start is the one that `promote-site` has caused.
    pub holds_request: bool,
    /// If so, the duration of a disk sync.
    pub sync_ms: u64,
}

/// The part of the state that must survive a restart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Stored {
    /// Whether a restored cluster has yet to include a majority of the named nodes.
    pub is_unconfirmed: bool,
    /// Absent if the node did not start from that snapshot, or has served without its peers.
    pub origin: Option<Origin>,
    /// Whether the node has put its old data aside for a promotion that has not served yet.
    pub can_return: bool,
    pub is_replaced: bool,
    /// Present from a command with `--replace` until the timeline first serves.
    pub takeover: Option<Source>,
    /// Present while the node is replaced, if it has heard the other cluster itself.
    pub stopped_by: Option<StoppedBy>,
}

impl Start {
    /// Returns how long the request for a promotion lasts. The site's other nodes probably have
    /// disks like this one's, and answer no poll until they have moved their data aside. They must
    /// copy it if the log is on a volume of its own, which is the case if this node cannot return.
    fn request_ms(&self, stored: Stored) -> u64 {
        let needed_ms = REQUEST_MS.saturating_add(self.sync_ms.saturating_mul(SYNCS_PER_MOVE));
        if stored.can_return { needed_ms.min(REQUEST_MS_MAX) } else { REQUEST_MS_MAX }
    }
}

#[derive(Clone, Debug)]
pub enum Event {
    Tick,
    /// A poll has arrived, or an answer from a node that is no member. `lists_us` says whether that
    /// node's cluster has this one as a member.
    Contact {
        peer: Peer,
        lists_us: bool,
    },
    /// A poll of a member or of an [awaited](Guard::awaited) node has ended, with its answer.
    Polled(NodeId, Option<Peer>),
    /// The latest answers of the other shards.
    Shards(Box<shards::Facts>),
}

/// A change of cluster. The node restarts for it, and deletes no data that has been served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Move {
    /// Take the first snapshot of another restore of the same data.
    Adopt(Origin),
    /// Put the data aside, and copy that of `cluster`, which has the member `via`.
    Join { cluster: ClusterId, via: NodeId, can_return: bool },
    /// Put the promotion's data aside, and take back that of its parent.
    Return,
}

#[derive(Debug, Default)]
pub struct Effects {
    pub moves: Option<Move>,
    /// Whether a leader must log the confirmation of the promotion.
    pub confirms: bool,
    /// The nodes that a leader must add as members.
    pub admits: Vec<(NodeId, Addresses)>,
    /// The answer to [`Event::Shards`].
    pub slots: Option<shards::Decision>,
}

/// The last poll of each node; `None` if the node did not answer it.
pub(super) type Answers = SmallMap<NodeId, Option<Peer>>;

/// The state machine of one node. The default awaits no poll, for a replica that is sent none.
#[derive(Clone, Debug, Default, Hash)]
pub struct Guard {
    pub(super) start: Start,
    pub(super) stored: Stored,
    pub(super) state: State,
    /// The time until the current state expires: the request for a promotion, the period as a
    /// witness, or the wait for a contact with this node's cluster.
    timer_ms: u64,
    pub(super) timeline: Option<Timeline>,
    pub(super) answers: Answers,
    /// The members whose site may have been promoted while this voter was down.
    unpolled_standby: BTreeSet<NodeId>,
    is_serving: bool,
    pub(super) gathering: Gathering,
    pub(super) electorate: Electorate,
    pub(super) promotion: Option<Promotion>,
    pub(super) notice: Option<Notice>,
    pub(crate) heard: Heard,
    pub(super) ownership: Ownership,
    pub(super) pause: Pause,
    pub(super) lookout: Lookout,
    replacements: Replacements,
}

impl Guard {
    pub fn new(start: Start, stored: Stored, view: &View<'_>) -> Self {
        let (state, timer_ms) = match start.holds_request {
            _ if stored.is_replaced => (State::Replaced { is_witness: false }, 0),
            true => (State::Candidate { holds_request: true }, start.request_ms(stored)),
            // A restarted candidate leaves at once. Otherwise its vote could commit a confirmation
            // that was logged before the crash, and so resume an abandoned promotion.
            false if view.tentative().is_some() => (State::Empty, 0),
            false => (State::Empty, CONTACT_MS),
        };
        let unpolled_standby = view.configuration.members();
        let pause = Pause::at_start(view.roster);
        let mut guard =
            Self { start, stored, state, timer_ms, unpolled_standby, pause, ..Self::default() };
        guard.step(view, 0, Event::Tick);
        guard
    }

    /// Handles an event that comes `elapsed_ms` after the last one.
    pub fn step(&mut self, view: &View<'_>, elapsed_ms: u64, event: Event) -> Effects {
        self.pass_time(elapsed_ms);
        let cluster = view.configuration.cluster.or(self.start.cluster);
        self.timeline = cluster.map(|id| Timeline::of(id, self.start.shard, view));
        self.promotion = Promotion::of(view);
        let (mut slots, is_named_answer) = (None, matches!(event, Event::Polled(..)));
        let (peer, lists_us) = match event {
            Event::Tick => (None, false),
            Event::Shards(facts) => {
                slots = Some(self.ownership.step(&facts, self.timeline.as_ref()));
                (None, false)
            }
            Event::Contact { peer, lists_us } => {
                self.name_caller(&peer, view);
                (Some(peer), lists_us)
            }
            Event::Polled(id, answer) => {
                self.unpolled_standby.remove(&id);
                self.answers.insert(id, answer.clone());
                (answer, false)
            }
        };
        self.unpolled_standby.retain(|id| may_have_taken_over(*id, view));
        if let Some((ours, peer)) = self.timeline.as_ref().zip(peer.as_ref()) {
            self.pause.hear(ours, peer, view);
            self.note_unknown_parent(peer);
            self.compare_data(peer, lists_us, is_named_answer, view);
        }
        let mut effects = Effects { slots, ..self.gather(view, elapsed_ms) };
        self.state = self.next_state(peer.as_ref(), view, &mut effects);
        self.is_serving = self.can_serve(view);
        self.update_stored(peer.as_ref());
        effects.confirms = effects.moves.is_none() && self.may_confirm(view);
        effects.admits.retain(|_| !self.is_looking());
        if let Some(peer) = &peer {
            Notice::update(self, peer, lists_us, view);
            if cluster.is_none() && !lists_us {
                self.heard.hear(view.id, &self.start, &peer.standing, None);
            } else if self.introduces(peer) {
                self.replacements.note(peer);
            } else if let Some((ours, theirs)) = self.timeline.as_ref().zip(peer.serving())
                && ours.shard.is_some()
                && ours.is_rival_of(theirs)
                && ours.outranks(theirs)
            {
                self.ownership.earlier_rival = Some(theirs.cluster);
            }
            if let Some(cluster) = peer.cluster.filter(|_| lists_us && !self.is_ours(peer))
                && self.accepts_invitation(peer, view)
            {
                let can_return = peer.standing.state.is_candidate();
                effects.moves = Some(Move::Join { cluster, via: peer.id, can_return });
            }
        }
        self.assert_follows_table(&effects, view);
        effects
    }

    /// Checks the result of a step against the table. No answer of a peer can make this fail.
    fn assert_follows_table(&self, effects: &Effects, view: &View<'_>) {
        if self.state == State::Serving {
            assert!(self.promotion.is_none(), "a promotion serves only after its confirmation");
            assert!(view.last.index > 0, "a node without a log does not serve");
        }
        assert!(
            !self.holds_request() || self.start.holds_request,
            "only the start that promote-site has caused holds its request"
        );
        assert!(
            effects.moves != Some(Move::Return) || self.state.is_candidate(),
            "only a candidate returns to its parent"
        );
        assert!(
            !effects.confirms || self.state.is_candidate() && effects.moves.is_none(),
            "only a candidate that stays in its cluster confirms a promotion"
        );
    }

    fn update_stored(&mut self, peer: Option<&Peer>) {
        self.stored.is_replaced = self.state.is_replaced();
        self.stored.can_return &= !self.is_serving;
        self.stored.stopped_by.take_if(|_| !self.stored.is_replaced);
        let member_serves = peer.is_some_and(|it| self.is_ours(it) && it.standing.is_serving);
        self.stored.takeover.take_if(|_| self.state == State::Serving || member_serves);
        assert!(!self.is_serving || self.state == State::Serving, "only that state serves");
        assert!(!self.is_serving || !self.starts_empty(), "served data must not be deleted");
    }

    fn pass_time(&mut self, elapsed_ms: u64) {
        if elapsed_ms > SUSPENSION_MS {
            self.answers.clear();
        }
        // A node that waits for a contact could not receive one while it was suspended.
        let waits = matches!(self.state, State::Empty | State::Candidate { holds_request: false });
        let counted_ms = if waits { elapsed_ms.min(SUSPENSION_MS) } else { elapsed_ms };
        self.timer_ms = self.timer_ms.saturating_sub(counted_ms);
        self.ownership.pass_time(elapsed_ms);
        self.pause.pass_time(elapsed_ms.min(SUSPENSION_MS));
        if self.is_taking_over() {
            self.pass_lookout_time(elapsed_ms.min(SUSPENSION_MS));
        }
        self.notice.take_if(|notice| notice.expires(elapsed_ms));
    }

    /// The table.
    fn next_state(&mut self, peer: Option<&Peer>, view: &View<'_>, effects: &mut Effects) -> State {
        let (state, replaced) = (self.state, State::Replaced { is_witness: false });
        let is_promotion =
            self.promotion.is_some() || view.last.index == 0 && self.stored.can_return;
        // Row 1.
        if state.is_candidate() && is_promotion && self.must_give_up(peer) {
            (self.timer_ms, effects.moves) = (0, self.stored.can_return.then_some(Move::Return));
            let returning = State::Candidate { holds_request: false };
            return if self.stored.can_return { returning } else { replaced };
        }
        // Row 1a.
        if let Some(peer) =
            peer.filter(|it| state.is_candidate() && self.prevents_takeover(it, view))
        {
            self.note_stop(peer.cluster.map(|cluster| (peer.id, cluster)));
            return replaced;
        }
        // Row 2, and the end of row 7d.
        let winner = peer.filter(|it| self.yields_to(it, view));
        if !state.is_candidate() && (winner.is_some() || self.pause.is_final()) {
            self.note_stop(winner.and_then(|it| Some((it.id, it.cluster?))).or(self.pause.cause));
            self.timer_ms = CONTACT_MS;
            return State::Replaced { is_witness: true };
        }
        // Row 3.
        if let State::Replaced { is_witness } = state {
            let is_witness = is_witness && self.timer_ms > 0;
            if is_witness || view.last.index > 0 && !self.is_left_behind(view) {
                return State::Replaced { is_witness };
            }
        }
        self.renew_timer(peer, view);
        // Rows 4 to 7.
        let is_gathering = self.start.awaits_peers(&self.stored) || self.starts_empty();
        if is_promotion || is_gathering || self.is_looking() {
            State::Candidate { holds_request: self.holds_request() }
        } else if view.last.index == 0 {
            State::Empty
        } else if !view.is_quorum(|id| !self.member(id, |it| it.standing.state.is_replaced())) {
            replaced
        } else {
            State::Serving
        }
    }

    /// Keeps the first node that has stopped this one, and so the time of that stop.
    fn note_stop(&mut self, by: Option<(NodeId, ClusterId)>) {
        let stop = by.map(|(node, cluster)| StoppedBy::new(node, cluster, 0));
        self.stored.stopped_by = self.stored.stopped_by.or(stop);
    }

    pub(super) fn holds_request(&self) -> bool {
        self.state == State::Candidate { holds_request: true }
    }

    /// A candidate has not logged the confirmation, and so holds no client's write. It may
    /// therefore leave at any time: for a cluster that was confirmed without it, that is a lost
    /// disk.
    fn must_give_up(&self, peer: Option<&Peer>) -> bool {
        self.timer_ms == 0 || self.holds_request() && self.prevents_promotion(peer)
    }

    /// Returns whether `peer` serves an ancestor or a rival. An earlier rival does not count if it
    /// is an automatic restore, because no operator has chosen its data.
    fn prevents_promotion(&self, peer: Option<&Peer>) -> bool {
        let both = self.timeline.as_ref().zip(peer.and_then(Peer::serving));
        both.is_some_and(|(ours, theirs)| {
            let is_unrequested =
                theirs.purpose == Purpose::AutomaticRestore && ours.is_rival_of(theirs);
            theirs.outranks(ours) || ours.outranks(theirs) && !is_unrequested
        })
    }

    /// Returns whether a replaced node's cluster serves. The node may have missed a change of
    /// voters.
    fn is_left_behind(&self, view: &View<'_>) -> bool {
        let serves = |id| self.member(id, |it| it.standing.is_serving);
        view.is_quorum(serves)
            || view.leader.is_some_and(|id| serves(id) && !view.configuration.is_voter(id))
    }

    fn renew_timer(&mut self, peer: Option<&Peer>, view: &View<'_>) {
        let is_active = |Peer { standing, .. }: &Peer| {
            let holds_request = standing.state == State::Candidate { holds_request: true };
            standing.is_serving || holds_request
        };
        if self.holds_request() {
            let takes_part = |id| id == view.id || self.member(id, |_| true);
            if view.leader.is_some()
                && self.promotion.as_ref().is_some_and(|it| it.is_majority(takes_part))
            {
                self.timer_ms = self.start.request_ms(self.stored);
            }
        } else if matches!(self.state, State::Serving | State::Replaced { .. })
            || view.leader.is_some_and(|leader| leader != view.id)
            || peer.is_some_and(|peer| self.is_ours(peer) && is_active(peer))
        {
            self.timer_ms = CONTACT_MS;
        }
    }

    fn may_confirm(&self, view: &View<'_>) -> bool {
        let Some(promotion) = self.promotion.as_ref().filter(|_| self.state.is_candidate()) else {
            return false;
        };
        // A node that answers without a state may be serving, and would not stop.
        let is_clear = |answer: &Option<Peer>| {
            !self.prevents_promotion(answer.as_ref())
                && !answer.as_ref().is_some_and(Peer::is_unknown)
        };
        (self.holds_request() || self.has_member_in(State::Candidate { holds_request: true }, view))
            && promotion.is_majority(|id| view.committed.voters.contains(&id))
            && promotion.others.iter().all(|id| self.answers.get(id).is_some_and(is_clear))
    }

    fn yields_to(&self, peer: &Peer, view: &View<'_>) -> bool {
        let (Some(ours), Some(theirs)) = (&self.timeline, peer.serving()) else { return false };
        theirs.outranks(ours) || self.is_founded_by_mistake(peer, view)
    }

    /// Returns whether this cluster began without an operator's request, on machines that all
    /// belong to the deployment of `peer` (rule 5).
    fn is_founded_by_mistake(&self, peer: &Peer, view: &View<'_>) -> bool {
        let (Some(ours), Some(theirs)) = (&self.timeline, peer.serving()) else { return false };
        let is_known = |id| {
            let is_member = view.configuration.members().contains(&id);
            view.roster.is_removed(id)
                || is_member && (id == peer.id || !view.configuration.is_voter(id))
        };
        let is_unrequested = match ours.purpose {
            // It has taken over a shard, with the consent of the other shards.
            _ if view.claim.is_some_and(|claim| claim.epoch > 0) => false,
            // A copy never stops its source, even if that returns to the copy's machines.
            _ if theirs.purpose == Purpose::Copy && theirs.sources.contains(&ours.cluster) => false,
            // If the peer's cluster votes on other machines of this one, it may be the mistake.
            Purpose::Original if view.roster.is_reconfigured && theirs.replaces.is_empty() => {
                !peer.standing.seats.iter().map(|it| it.id).chain([peer.id]).any(is_known)
            }
            Purpose::Original => true,
            Purpose::AutomaticRestore => {
                theirs.purpose != Purpose::Copy
                    || view.roster.lineage.is_some_and(|it| it.parent == theirs.cluster)
            }
            _ => false,
        };
        let has_seat = |id: &NodeId| {
            view.roster.members.get(id).is_some_and(|member| {
                let mut seats = peer.standing.seats_of(*id, member.site, self.start.shard);
                seats.any(|seat| seat.grpc == member.addresses.grpc)
            })
        };
        // A caller omits its own seat. It has that of a voter if it answers at the voter's address.
        let is_taken =
            |id| matches!(self.answers.get(id), Some(Some(it)) if it.cluster == peer.cluster);
        is_unrequested
            && view.configuration.voters.iter().any(has_seat)
            && theirs.cluster != ours.cluster
            && !ours.outranks(theirs)
            && view.configuration.voters.iter().all(|id| has_seat(id) || is_taken(id))
    }

    /// Returns whether to join the other cluster of `peer`, which lists this node. A node without a
    /// site waits for the operator instead.
    fn accepts_invitation(&self, peer: &Peer, view: &View<'_>) -> bool {
        let site = view.roster.site(view.id).or(self.start.site);
        let Some(ours) = self.timeline.as_ref().filter(|_| site.is_some()) else { return false };
        let is_polled = |id: &NodeId| *id == view.id || self.answers.contains_key(id);
        match (self.state, peer.standing.invitation) {
            (State::Empty | State::Serving, Some((parent, last))) => {
                peer.standing.state == State::Candidate { holds_request: true }
                    && parent == ours.cluster
                    && (view.last <= last || view.is_diverged)
                    && view.configuration.voters.iter().all(is_polled)
                    && !self.reaches_voters(view)
            }
            // The replacement may be gone, and another timeline of the deployment may serve.
            (State::Replaced { is_witness }, None) => {
                let is_related = peer.serving().is_some_and(|theirs| self.is_related(theirs));
                self.yields_to(peer, view) || !is_witness && is_related
            }
            // The cluster that this node has joined cannot send it a log.
            (State::Empty, None) => {
                self.timer_ms == 0 && peer.serving().is_some_and(|it| it.shard == ours.shard)
            }
            _ => false,
        }
    }

    /// Returns whether this cluster serves now. A replacement supersedes others, so it also needs
    /// a quorum that answers polls, and the claim to its shard (rule 4).
    fn can_serve(&self, view: &View<'_>) -> bool {
        let Some(ours) = self.timeline.as_ref().filter(|_| self.state == State::Serving) else {
            return false;
        };
        let is_proven = || {
            view.is_quorum(|id| id == view.id || self.member(id, |it| it.can_vote))
                && view.claim.is_none_or(|claim| claim.owner == Some(ours.cluster))
        };
        // A single voter is about to lead.
        let has_leader = view.leader.is_some() || view.is_quorum(|id| id == view.id);
        has_leader
            && !self.ownership.is_lost
            && self.ownership.pause.is_none()
            && !self.pause.is_active()
            && !self.has_witness(view)
            && (view.roster.fenced.is_empty() && (ours.ancestors.is_empty() || ours.order().0 == 0)
                || is_proven())
    }

    /// Returns whether a member hears a serving replacement. Its word pauses this node only for as
    /// long as that lasts.
    pub(super) fn has_witness(&self, view: &View<'_>) -> bool {
        self.has_member_in(State::Replaced { is_witness: true }, view)
    }

    fn has_member_in(&self, state: State, view: &View<'_>) -> bool {
        let mut peers = self.answers.values().flatten().filter(|it| it.standing.state == state);
        peers.any(|it| self.is_ours(it) && view.configuration.members().contains(&it.id))
    }

    /// Returns whether a node has answered from this cluster, with an answer for which `holds`.
    fn member(&self, id: NodeId, holds: impl Fn(&Peer) -> bool) -> bool {
        matches!(self.answers.get(&id), Some(Some(peer)) if self.is_ours(peer) && holds(peer))
    }

    pub(super) fn is_ours(&self, peer: &Peer) -> bool {
        self.timeline.as_ref().is_some_and(|ours| peer.cluster == Some(ours.cluster))
    }

    /// Returns whether another timeline belongs to this node's deployment and shard.
    pub fn is_related(&self, theirs: &Timeline) -> bool {
        self.timeline.as_ref().is_some_and(|ours| ours.is_related_to(theirs))
    }

    /// Returns whether this node hears a leader, or enough voters to elect one.
    pub fn reaches_voters(&self, view: &View<'_>) -> bool {
        let can_vote = |id| id == view.id && view.can_vote || self.member(id, |it| it.can_vote);
        view.leader.is_some() || view.last.index > 0 && view.is_quorum(can_vote)
    }

    pub fn state(&self) -> State {
        self.state
    }

    pub fn stored(&self) -> Stored {
        self.stored
    }

    pub fn is_serving(&self) -> bool {
        self.is_serving
    }

    /// Returns the nodes to poll in addition to the members.
    pub fn awaited(&self) -> &BTreeSet<NodeId> {
        self.promotion.as_ref().map_or(&self.gathering.awaited, |promotion| &promotion.others)
    }

    pub(crate) fn is_polling_standby(&self) -> bool {
        !self.unpolled_standby.is_empty()
    }

    /// Returns whether clients must be refused.
    pub fn is_suspended(&self, view: &View<'_>) -> bool {
        !matches!(self.state, State::Empty | State::Serving)
            || self.gathering.is_paused
            || self.pause.is_active()
            || self.is_polling_standby()
            || self.has_witness(view)
    }

    /// Returns this node's part of an answer.
    pub fn standing(&self, view: &View<'_>) -> Standing {
        let parent = self.timeline.as_ref().and_then(|it| it.replaces.first().copied());
        Standing {
            state: self.state,
            is_serving: self.is_serving,
            timeline: self.timeline.clone(),
            invitation: parent.zip(view.tentative().map(|it| it.last)),
            awaited: self.gathering.awaited.clone(),
            origin: self.stored.origin,
            chosen: self.gathering.chosen,
            ..Standing::default()
        }
    }

    /// Returns whether an earlier standing is current, provided that the roster has not changed.
    #[inline]
    pub fn still_has(&self, standing: &Standing) -> bool {
        let key = |it: &Timeline| it.rank_ms;
        (self.state, self.is_serving) == (standing.state, standing.is_serving)
            && self.timeline.as_ref().map(key) == standing.timeline.as_ref().map(key)
    }

    fn introduces(&self, caller: &Peer) -> bool {
        self.timeline.as_ref().zip(caller.standing.timeline.as_ref()).is_some_and(|(ours, it)| {
            (self.state.is_replaced() || ours.rank_ms.is_none())
                && !self.is_ours(caller)
                && (ours.is_related_to(it) || ours.shares_ancestry(it))
        })
    }

    /// Returns the later replacements to name to a caller that has replaced this cluster too.
    pub fn rivals_of(&self, caller: &Peer) -> Vec<Seat> {
        if self.introduces(caller) { self.replacements.later_than(caller) } else { Vec::new() }
    }

    /// Returns this node's part of a poll. Founders have no seats to defend: they list each other
    /// in their flags. Neither has a copy that does not know its source.
    pub fn standing_with_seats(&self, view: &View<'_>) -> Standing {
        let has_seats = self.state == State::Serving
            && view.roster.is_reconfigured
            && self
                .timeline
                .as_ref()
                .is_some_and(|it| it.purpose != Purpose::Copy || !it.sources.is_empty());
        Standing { seats: if has_seats { seats(view) } else { Vec::new() }, ..self.standing(view) }
    }
}

/// Returns whether a member's site could have been promoted without this voter.
fn may_have_taken_over(
    id: NodeId,
    &View { id: own, configuration, roster, .. }: &View<'_>,
) -> bool {
    configuration.is_voter(own)
        && roster.site(id) != roster.site(own)
        && (roster.is_standby(id, configuration) || !configuration.outgoing.is_empty())
        && configuration.members().contains(&id)
        && roster.members.get(&id).is_some_and(|record| !record.addresses.grpc.is_empty())
}
