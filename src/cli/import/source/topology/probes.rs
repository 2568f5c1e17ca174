//! Cached connections with a short timeout, for asking servers about their roles.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};

use crate::import::source::connection::{Connection, Value, is_permanent};
use crate::import::source::server::{Access, Address, Info};

const TIMEOUT: Duration = Duration::from_secs(3);
/// How long a server that has timed out or refused us is left out, unless the import needs it.
const SKIP_TIME: Duration = Duration::from_secs(30);
/// The most servers of one kind that are remembered.
pub(super) const SERVERS_MAX: usize = 1000;

pub(super) struct Probes {
    access: Access,
    are_sentinels: bool,
    connections: BTreeMap<Address, Connection>,
    failures: BTreeMap<Address, Instant>,
}

impl Probes {
    pub(super) fn new(access: Access, are_sentinels: bool) -> Self {
        Self { access, are_sentinels, connections: BTreeMap::new(), failures: BTreeMap::new() }
    }

    pub(super) fn uses_tls(&self) -> bool {
        self.access.tls.is_some()
    }

    /// Closes a connection, so that the host name is resolved again.
    pub(super) fn disconnect(&mut self, from: &Address) {
        self.connections.remove(from);
    }

    /// Fails if the server has recently timed out or refused us. It must not delay every round, or
    /// get a failed login each time.
    pub(super) fn unless_failing(&mut self, address: &Address) -> anyhow::Result<&mut Self> {
        self.failures.retain(|_, at| at.elapsed() < SKIP_TIME);
        ensure!(!self.failures.contains_key(address), "{address} does not answer");
        Ok(self)
    }

    pub(super) fn info(&mut self, of: &Address) -> anyhow::Result<Info> {
        self.ask(of, Info::read)
    }

    pub(super) fn call(&mut self, to: &Address, args: &[&[u8]]) -> anyhow::Result<Value> {
        self.ask(to, |connection| connection.call(args))
    }

    fn ask<T>(
        &mut self,
        address: &Address,
        request: impl Fn(&mut Connection) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let started = Instant::now();
        let mut answer = |mut connection| {
            let answer = request(&mut connection).with_context(|| self.access.url(address))?;
            Ok((connection, answer))
        };
        let result = match self.connections.remove(address).map(&mut answer) {
            Some(result) if result.is_ok() || started.elapsed() >= TIMEOUT => result,
            // The server may have closed the cached connection.
            _ if self.are_sentinels => {
                self.access.connect_to_sentinel(address, TIMEOUT).and_then(answer)
            }
            _ => self.access.connect(address, TIMEOUT).and_then(answer),
        };
        if result.as_ref().is_err_and(|error| is_permanent(error) || started.elapsed() >= TIMEOUT) {
            self.failures.insert(address.clone(), Instant::now());
        }
        let (connection, answer) = result?;
        if self.connections.len() < SERVERS_MAX {
            self.connections.insert(address.clone(), connection);
        }
        Ok(answer)
    }
}
