//! Asks a server when a key expires.

use std::time::UNIX_EPOCH;

use anyhow::Context;

use super::connection::{Connection, encode};

/// Returns this machine's time in Unix milliseconds.
pub(super) fn now_ms() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64
}

#[derive(Clone, Copy)]
pub(super) struct TtlQuery {
    /// Whether the server has PEXPIRETIME. If not, PTTL gives an approximate deadline.
    pub(super) is_absolute: bool,
}

/// The answer for a key that exists.
#[derive(Clone, Copy)]
pub(super) struct Ttl {
    pub(super) deadline_ms: Option<u64>,
}

impl TtlQuery {
    pub(super) fn probe(connection: &mut Connection) -> anyhow::Result<Self> {
        let is_absolute = match connection.call_if_allowed(&[b"PEXPIRETIME", b""]) {
            Ok(reply) => reply.is_some(),
            // Another shard has that key.
            Err(error) if error.to_string().starts_with("MOVED") => true,
            Err(error) => return Err(error),
        };
        Ok(Self { is_absolute })
    }

    pub(super) fn encode(self, key: &[u8], request: &mut Vec<u8>) {
        encode(&[if self.is_absolute { b"PEXPIRETIME" } else { b"PTTL" }, key], request);
    }

    /// Reads the reply to a query that was sent at `sent_ms`. It is `None` for a missing key.
    pub(super) fn receive(
        self,
        connection: &mut Connection,
        sent_ms: u64,
    ) -> anyhow::Result<Option<Ttl>> {
        let ttl: i64 = connection.receive()?.text().parse().context("its TTL is malformed")?;
        let start_ms = if self.is_absolute { 0 } else { sent_ms };
        let deadline_ms = u64::try_from(ttl).ok().map(|ttl| start_ms + ttl);
        Ok((ttl != -2).then_some(Ttl { deadline_ms }))
    }
}
