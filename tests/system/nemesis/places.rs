//! Service discovery for the nemesis clients: the address of each slot, and which hold members.

use std::io;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use raftkv_storage::keyspace::slots::Shard;
use raftkv_test_support::process::Port;
use raftkv_test_support::process::client::{Http, Resp};
use raftkv_test_support::random::Random;

use super::links::Links;
use super::proxies::REPLY_TIMEOUT;

/// Addresses by slot. Clones share the list of members.
#[derive(Clone, Debug)]
pub(crate) struct Places {
    pub(crate) grpc: Vec<SocketAddr>,
    pub(crate) http: Vec<SocketAddr>,
    pub(crate) resp: Vec<SocketAddr>,
    /// The addresses of the proxies. If there are any, RESP clients use only them.
    pub(crate) proxies: Vec<SocketAddr>,
    /// The shard of the members, in a sharded deployment.
    pub(crate) shard: Option<Shard>,
    members: Arc<Mutex<Vec<usize>>>,
}

impl Places {
    pub(crate) fn new(links: &dyn Links, slots: usize, founders: usize) -> Self {
        let [grpc, http, resp] = [Port::Grpc, Port::Http, Port::Resp]
            .map(|port| (0..slots).map(|to| links.route(to, port)).collect());
        Self {
            grpc,
            http,
            resp,
            proxies: Vec::new(),
            shard: None,
            members: Arc::new(Mutex::new((0..founders).collect())),
        }
    }

    /// Returns the same addresses, with only one shard's nodes as members.
    pub(crate) fn of_shard(&self, shard: Shard, members: Range<usize>) -> Self {
        Self {
            shard: Some(shard),
            members: Arc::new(Mutex::new(members.collect())),
            ..self.clone()
        }
    }

    /// Multiplies a pause or a deadline by the number of shards, which share one machine.
    pub(crate) fn scaled(&self, time: Duration) -> Duration {
        time * self.shard.map_or(1, |shard| shard.count().into())
    }

    /// Returns the query parameters that select a prefix for a listing or a watch.
    pub(crate) fn query(&self, prefix: &str) -> String {
        let shard = self.shard.map(|shard| format!("&shard={}", shard.index()));
        format!("prefix={prefix}{}", shard.unwrap_or_default())
    }

    /// Returns the slots of the members, oldest first.
    pub(crate) fn members(&self) -> Vec<usize> {
        self.members.lock().unwrap().clone()
    }

    /// Connects to the HTTP port of a random member, and returns its slot too.
    pub(crate) fn connect_to_any(
        &self,
        random: &mut Random,
        timeout: Duration,
    ) -> Option<(usize, Http)> {
        let slot = random.pick(&self.members());
        Some((slot, Http::connect_within(self.http[slot], timeout).ok()?))
    }

    pub(crate) fn has_proxies(&self) -> bool {
        !self.proxies.is_empty()
    }

    /// Connects to the RESP port of a slot. With proxies, the slot only selects one of them, and
    /// the client waits for as long as that does.
    pub(crate) fn connect_resp(&self, slot: usize, timeout: Duration) -> io::Result<Resp> {
        match slot.checked_rem(self.proxies.len()) {
            Some(at) => Resp::connect_within(self.proxies[at], REPLY_TIMEOUT),
            None => Resp::connect_within(self.resp[slot], timeout),
        }
    }

    pub(crate) fn add_member(&self, slot: usize) {
        self.members.lock().unwrap().push(slot);
    }

    pub(crate) fn remove_member(&self, slot: usize) {
        self.members.lock().unwrap().retain(|member| *member != slot);
    }
}
