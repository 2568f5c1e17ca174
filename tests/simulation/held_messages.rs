//! Raft messages that the network holds until two or more further leaders have been elected.
//!
//! Half of them also wait until the leader of their own term leads again, which might mistake them
//! or their responses for current ones.

use raftkv_raft::{Envelope, Message};
use raftkv_storage::members::Incarnation;
use raftkv_storage::types::{NodeId, Term};
use raftkv_test_support::random::Random;

use crate::mechanisms::Case;
use crate::world::{ServerEvent, World};

const HELD_PER_TERM_MAX: usize = 24;

pub(crate) struct HeldMessages {
    random: Random,
    messages: Vec<Held>,
    /// The highest term with a leader, and the number of messages held since its election.
    term: Term,
    held_in_term: usize,
}

struct Held {
    envelope: Envelope,
    sender: Incarnation,
    elections_left: u64,
    awaits_reelection: bool,
}

impl HeldMessages {
    pub(crate) fn new(seed: u64) -> Self {
        let random = Random::for_part(seed, "held messages");
        Self { random, messages: Vec::new(), term: 0, held_in_term: 0 }
    }

    /// Drops the messages to a node that loses its disk. Recovery assumes that they do not arrive
    /// later (`docs/internals/disk-loss.md`).
    pub(crate) fn forget(&mut self, node: NodeId) {
        self.messages.retain(|held| held.envelope.to != node);
    }
}

impl World {
    /// Sometimes holds a message or a copy of it. Returns true if it must not be delivered now.
    pub(crate) fn hold_message(&mut self, envelope: &Envelope, sender: Incarnation) -> bool {
        let HeldMessages { random, messages, held_in_term, .. } = &mut self.held_messages;
        if !self.chaos || !self.plan.mechanisms.holds_messages {
            return false;
        }
        let is_held = match envelope.message {
            Message::RequestVote { .. }
            | Message::RequestVoteResponse { .. }
            | Message::TimeoutNow => *held_in_term < HELD_PER_TERM_MAX && random.one_in(8),
            _ => *held_in_term < HELD_PER_TERM_MAX * 2 / 3 && random.one_in(50),
        };
        if is_held {
            *held_in_term += 1;
            let (elections_left, awaits_reelection) = (random.pick(&[2, 2, 3, 4]), random.coin());
            let envelope = envelope.clone();
            messages.push(Held { envelope, sender, elections_left, awaits_reelection });
        }
        is_held && random.coin()
    }

    /// Releases the messages that are due, if `leader` has just been elected in `term`.
    pub(crate) fn release_held_messages(&mut self, leader: NodeId, term: Term) {
        if !self.chaos || term <= self.held_messages.term {
            return;
        }
        (self.held_messages.term, self.held_messages.held_in_term) = (term, 0);
        self.release_held_frames(leader);
        for mut held in std::mem::take(&mut self.held_messages.messages) {
            held.elections_left =
                held.elections_left.saturating_sub((term > held.envelope.term).into());
            let is_reelected = self.checks.elections.leader(held.envelope.term) == Some(leader);
            if held.elections_left > 0 || (held.awaits_reelection && !is_reelected) {
                self.held_messages.messages.push(held);
                continue;
            }
            self.count(Case::HeldMessage);
            if is_reelected {
                self.count(Case::HeldUntilReelection);
            }
            let random = &mut self.held_messages.random;
            let spread = random.pick(&[4 * self.plan.latency.end, self.plan.election()]);
            let (delay, to) = (random.below_u64(spread), self.position(held.envelope.to));
            self.notify(to, delay, ServerEvent::Message(held.envelope, held.sender));
        }
    }
}
