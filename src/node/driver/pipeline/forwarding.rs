//! The router's I/O: the streams to its peers.

use std::sync::Arc;
use std::time::Duration;

use raftkv_replica::Replica;
use raftkv_replica::requests::Requests;
use raftkv_replica::router::{Frame, Output};
use raftkv_storage::keyspace::memory::Reservation;
use raftkv_storage::types::NodeId;
use raftkv_transport::forward::{Downstream, Event, Offer, Streams};

use super::followers::RelayedProgress;
use super::offers::{Grant, Offers, Waiting};
use crate::requests::client::Client;
use crate::shared::NodeShared;

#[derive(Debug)]
pub(super) struct Forwarding {
    streams: Streams,
    shared: Arc<NodeShared>,
    pub(super) progress: RelayedProgress,
    offers: Offers,
}

impl Forwarding {
    pub(super) fn new(streams: Streams, shared: Arc<NodeShared>) -> Self {
        Self { streams, shared, progress: RelayedProgress::default(), offers: Offers::default() }
    }

    pub(super) fn handle_event(
        &mut self,
        peer: NodeId,
        event: Event,
        requests: &mut Requests<Client>,
        replica: &mut Replica,
    ) {
        if !self.streams.observe(peer, &event) {
            return;
        }
        let router = &mut requests.router;
        match event {
            Event::Requests(frames) => {
                for frame in frames {
                    router.handle_from_follower(peer, frame, replica);
                }
            }
            Event::Responses(frames) => {
                for Frame { link, sequence, message } in frames {
                    match message {
                        Downstream::Message(message) => {
                            let frame = Frame { link, sequence, message };
                            requests.router.handle_from_leader(peer, frame);
                        }
                        Downstream::Offer(message) => {
                            self.handle_offer(peer, Frame { link, sequence, message }, requests);
                        }
                    }
                }
            }
            Event::Fetched(fetched) => {
                let (Offer { tag, applied, .. }, outcome, _reservation) = *fetched;
                router.handle_fetched(peer, tag, applied, outcome);
            }
            Event::Opened(_, reply_bytes_max) => {
                router.report_stream_ended(peer, replica);
                router.limit_replies(peer, reply_bytes_max);
            }
            Event::Ended => router.report_stream_ended(peer, replica),
            Event::Unreachable => router.report_unreachable(peer),
        }
        requests.yield_memory(self.offers.lacks_memory);
    }

    fn handle_offer(
        &mut self,
        leader: NodeId,
        offer: Frame<Offer>,
        requests: &mut Requests<Client>,
    ) {
        let Frame { link, sequence, message: Offer { tag, .. } } = offer;
        requests.router.handle_offer(leader, &Frame { link, sequence, message: tag });
        let own = requests.get(tag.request).and_then(|request| request.reservation.clone());
        let reservation = own.unwrap_or_else(|| Reservation::new(&self.shared.working_memory));
        // Release the reserved estimate: waiting for memory while holding it could deadlock.
        if requests.router.awaits(leader, tag) {
            reservation.hold(&[]);
        }
        self.decide(Waiting { leader, offer, reservation, since: None }, Duration::MAX, requests);
    }

    /// Fetches offered replies, discards them, or lets them wait.
    fn decide(&mut self, mut waiting: Waiting, timeout: Duration, requests: &mut Requests<Client>) {
        let (leader, tag) = (waiting.leader, waiting.offer.message.tag);
        if !requests.router.awaits(leader, tag) {
            return self.streams.decide(leader, waiting.offer, None);
        }
        // A blocking command may have taken an element, so its reply is always fetched.
        let grant = match requests.get(tag.request).filter(|request| !request.is_blocking()) {
            Some(request) if request.is_closed() => Grant::Never,
            Some(request) if !request.clients().iter().any(Client::is_waiting) => Grant::Later,
            _ => self.offers.reserve(&mut waiting, &self.shared.working_memory, timeout),
        };
        match grant {
            Grant::Now => self.streams.decide(leader, waiting.offer, Some(waiting.reservation)),
            Grant::Later => self.offers.push(waiting),
            Grant::Never => {
                requests.router.decline_offer(tag.request);
                self.streams.decide(leader, waiting.offer, None);
            }
        }
    }

    pub(super) fn tick(&mut self, requests: &mut Requests<Client>, request_timeout: Duration) {
        for waiting in self.offers.take_all() {
            self.decide(waiting, request_timeout, requests);
        }
        requests.yield_memory(self.offers.lacks_memory);
        if !self.progress.has_subscribers() {
            requests.router.unwatch_progress();
        }
    }

    /// Returns whether offered replies are waiting to be fetched.
    pub(super) fn has_offers(&self) -> bool {
        !self.offers.is_empty()
    }

    pub(super) fn send(&mut self, output: Output) {
        match output {
            Output::Progress(progress) => self.progress.publish(&progress),
            Output::ToLeader(peer, frame) => self.streams.queue_request(peer, frame),
            Output::ToFollower(peer, frame) => self.streams.queue_response(peer, frame),
            _ => unreachable!("the request path performs the other effects"),
        }
    }

    /// Sends the frames of this iteration.
    pub(super) fn flush(&mut self) {
        self.streams.flush(self.shared.limits, &self.shared.working_memory);
    }
}
