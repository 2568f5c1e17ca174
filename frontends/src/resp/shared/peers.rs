//! Gathers the other members' parts of a reply, and records which members have not answered.
//!
//! Such replies are needed most during an outage, and programs parse them. So a missing part causes
//! neither an error nor an invented row. INFO and the log name the member instead.

use bytes::Bytes;
use parking_lot::Mutex;
use raftkv_storage::keyspace::Reply;
use raftkv_storage::types::NodeId;
use tokio::time::Instant;
use tracing::{info, warn};

use super::registry::Client;
use crate::backend::Backend;

/// The queries that this node sends to the other members on behalf of its clients.
#[derive(Debug, Default)]
pub(crate) struct Peers {
    /// The members that have not answered the latest query, separated by commas.
    unanswered: Mutex<String>,
}

impl Peers {
    /// Sends a command to all other members, and returns the replies that `decode` accepts.
    pub(crate) async fn gather<T>(
        &self,
        backend: &Backend,
        client: &Client,
        (name, args): (&'static str, &[&[u8]]),
        decode: fn(Reply) -> Option<T>,
    ) -> Vec<T> {
        let args = args.iter().map(|word| Bytes::copy_from_slice(word));
        let words = std::iter::once(name.into()).chain(args).collect();
        let started = Instant::now();
        let replies = backend.admin.query_peers(words).await.unwrap_or_default();
        client.add_peer_wait(started.elapsed());
        let (mut parts, mut missing) = (Vec::new(), Vec::new());
        for (member, reply) in replies {
            match reply.and_then(decode) {
                Some(part) => parts.push(part),
                None => missing.push(member),
            }
        }
        self.record(&missing);
        parts
    }

    /// Returns the members that have not answered the latest query, separated by commas.
    pub(crate) fn unanswered(&self) -> String {
        self.unanswered.lock().clone()
    }

    fn record(&self, missing: &[NodeId]) {
        let members = Vec::from_iter(missing.iter().map(NodeId::as_str)).join(",");
        if std::mem::replace(&mut *self.unanswered.lock(), members.clone()) == members {
            return;
        }
        if members.is_empty() {
            info!("SLOWLOG and CLIENT LIST cover all members again");
        } else {
            warn!(members, "SLOWLOG and CLIENT LIST omit members that do not answer");
        }
    }
}
