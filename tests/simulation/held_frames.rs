//! Forwarding frames that the network holds until two or more further leaders have been elected.
//!
//! A gap resets a link, so a single late frame would only be ignored. Instead, one direction of a
//! link stalls, and later delivers all its frames in order. Requests arrive when their recipient
//! leads again, by which time another leader has usually executed their retries.

use raftkv_replica::router::{ToFollower, ToLeader};
use raftkv_storage::types::NodeId;
use raftkv_test_support::random::Random;

use crate::mechanisms::Case;
use crate::world::{Event, ServerEvent, World};

pub(crate) struct HeldFrames {
    random: Random,
    links: Vec<StalledLink>,
}

struct StalledLink {
    id: u64,
    /// The receiving server, and the `Server::life` of its process.
    recipient: (usize, u32),
    elections: u32,
    frames: Vec<ServerEvent>,
}

impl HeldFrames {
    pub(crate) fn new(seed: u64) -> Self {
        Self { random: Random::for_part(seed, "held frames"), links: Vec::new() }
    }
}

impl World {
    /// Holds a frame if its link has stalled. Returns the event if it is to be sent now.
    pub(crate) fn hold_frame(&mut self, to: usize, event: ServerEvent) -> Option<ServerEvent> {
        let (id, may_stall) = match &event {
            _ if !self.chaos || !self.plan.mechanisms.holds_frames => return Some(event),
            ServerEvent::ToLeader(_, it) => (it.link, !matches!(it.message, ToLeader::Ping { .. })),
            ServerEvent::ToFollower(_, it) => {
                (it.link, matches!(it.message, ToFollower::Response { .. }))
            }
            _ => return Some(event),
        };
        let HeldFrames { random, links } = &mut self.held_frames;
        let recipient = (to, self.servers[to].life);
        if let Some(link) = links.iter_mut().find(|it| (it.id, it.recipient) == (id, recipient)) {
            link.frames.push(event);
        } else if may_stall && links.iter().all(|it| it.elections > 0) && random.one_in(50) {
            // At most one link stalls per term, so that most requests still get through.
            links.push(StalledLink { id, recipient, elections: 0, frames: vec![event] });
        } else {
            return Some(event);
        }
        None
    }

    /// Releases the frames that are due now that `leader` has been elected.
    pub(crate) fn release_held_frames(&mut self, leader: NodeId) {
        for mut link in std::mem::take(&mut self.held_frames.links) {
            link.elections += 1;
            let (to, life) = link.recipient;
            let has_requests = matches!(link.frames[0], ServerEvent::ToLeader(..));
            if self.servers[to].life != life {
                continue;
            }
            if link.elections < 2 || (has_requests && self.names[to] != leader) {
                self.held_frames.links.push(link);
                continue;
            }
            self.count(if has_requests { Case::HeldRequests } else { Case::HeldResponses });
            for frame in link.frames {
                self.after(0, Event::Server(to, life, frame));
            }
        }
    }
}
