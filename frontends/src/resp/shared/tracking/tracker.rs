//! One tracking client: its options, and the delivery of its invalidations.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use crate::resp::shared::in_flight::{Due, InFlight};
use crate::resp::shared::push::{self, Pool};
use crate::resp::shared::registry::{Client, Registry};

/// A client's options from CLIENT TRACKING.
#[derive(Clone, Debug, Default)]
pub(crate) struct Mode {
    /// The ID of the redirect target; zero for none.
    pub(crate) redirect: u64,
    /// Whether the redirect target had disconnected when a message was due.
    pub(crate) is_broken: bool,
    /// BCAST: invalidate all keys with a prefix, rather than those that the client has read.
    pub(crate) is_broadcast: bool,
    pub(crate) prefixes: BTreeSet<Bytes>,
    /// NOLOOP: omit the invalidations for the client's own writes.
    pub(crate) is_noloop: bool,
    pub(crate) rule: Rule,
}

/// Which reads are tracked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Rule {
    #[default]
    All,
    /// Only reads after CLIENT CACHING YES.
    OptIn,
    /// All reads except those after CLIENT CACHING NO.
    OptOut,
}

/// When a connection is closed, if that is the only way to end its client's caching.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Closing {
    AtOnce,
    /// After the replies to the requests that it has read, which its client would otherwise resend.
    AfterReplies,
}

/// The connections, and the memory that their waiting invalidations share.
#[derive(Debug)]
pub(super) struct Receivers {
    pub(super) registry: Arc<Registry>,
    pub(super) pool: Pool,
}

#[derive(Debug)]
pub(super) struct Tracker {
    client: u64,
    pub(super) mode: Mode,
    pub(super) in_flight: Option<InFlight>,
}

impl Tracker {
    pub(super) fn new(client: u64) -> Self {
        Self { client, mode: Mode::default(), in_flight: None }
    }

    /// Sends or holds a message. `changes` are its keys, each with its origin.
    pub(super) fn notify<'a>(
        &mut self,
        receivers: &Receivers,
        message: &[u8],
        changes: impl IntoIterator<Item = (Option<&'a [u8]>, u64)>,
    ) {
        let (client, pool) = (self.client, self.pool(receivers));
        let is_redirected = self.in_flight.is_some() && self.target(receivers).is_some();
        let Some(in_flight) = &mut self.in_flight else { return self.send(receivers, message) };
        in_flight.was_notified = true;
        let due = changes.into_iter().map(|(key, origin)| in_flight.due(client, key, origin)).min();
        match due.unwrap_or(Due::Now) {
            Due::Now => self.send(receivers, message),
            // Messages on another connection have no order relative to this client's replies.
            Due::AfterReplies if is_redirected => self.send(receivers, message),
            due if in_flight.hold(message, due, pool) => {
                // A blocked client releases its own writes' invalidations without a reply.
                receivers.registry.find(client).inspect(|client| client.notify());
            }
            _ if self.mode.is_broadcast => {
                in_flight.hold(&push::everything(), Due::AfterReplies, None);
            }
            _ => self.close(receivers, Closing::AtOnce),
        }
    }

    /// Sends the held messages that are due at a point between the client's replies.
    pub(super) fn release(&mut self, receivers: &Receivers, point: Due) {
        let Some(in_flight) = &mut self.in_flight else { return };
        for message in in_flight.release(point) {
            self.send(receivers, &message);
        }
    }

    /// Closes the connection and its redirect target, so that the client drops its cache.
    pub(super) fn close(&self, receivers: &Receivers, closing: Closing) {
        for client in [self.client, self.mode.redirect].map(|id| receivers.registry.find(id)) {
            match (client, closing) {
                (Some(client), Closing::AtOnce) => client.kill(),
                (Some(client), Closing::AfterReplies) => client.ask_to_stop(),
                (None, _) => {}
            }
        }
    }

    /// Returns the other connection that receives the messages, if it is still open.
    pub(super) fn target(&self, receivers: &Receivers) -> Option<Arc<Client>> {
        self.redirect().and_then(|id| receivers.registry.find(id))
    }

    fn redirect(&self) -> Option<u64> {
        Some(self.mode.redirect).filter(|id| *id != 0 && *id != self.client)
    }

    /// Nothing limits the messages for a BCAST client, so it must not use up the pool.
    fn pool<'a>(&self, receivers: &'a Receivers) -> Option<&'a Pool> {
        (!self.mode.is_broadcast).then_some(&receivers.pool)
    }

    fn send(&mut self, receivers: &Receivers, message: &[u8]) {
        let target = self.target(receivers);
        let broken = self.redirect().filter(|_| target.is_none()).map(push::redirect_broken);
        self.mode.is_broken |= broken.is_some();
        let Some(receiver) = target.or_else(|| receivers.registry.find(self.client)) else {
            return;
        };
        if receiver.push(broken.as_deref().unwrap_or(message), self.pool(receivers)) {
            return;
        }
        if self.mode.is_broadcast {
            receiver.push(&push::everything(), None);
        } else {
            self.close(receivers, Closing::AtOnce);
        }
    }
}
