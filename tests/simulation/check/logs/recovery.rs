//! Recovery check: a recovered log contains every durable entry, and only entries that were
//! written.

use raftkv_raft::Recovered;
use raftkv_storage::types::{Index, NodeId};

use super::{Log, Logs, matching, violation};

impl Logs {
    /// Checks the log that a server has recovered. Before the crash, the server knew it to be
    /// durable up to `persisted`.
    pub(crate) fn recovers(&mut self, node: NodeId, recovered: &Recovered, persisted: Index) {
        let log = self.replay(node, recovered);
        let snapshot = log.commit;
        let reach = log.last().index.max(snapshot);
        // A server in recovery mode has declared a loss of data, so it is exempt.
        if let Some(known) = self.servers.get(&node).filter(|_| !recovered.is_recovering) {
            if reach < persisted {
                violation!("recovery", "{node} knew {persisted} to be durable, recovers {reach}");
            }
            // If no write was in flight at the crash, the recovered log cannot be longer than
            // before.
            if known.last().index == persisted && log.last().index > persisted {
                let (was, is) = (known.last(), log.last());
                violation!("recovery", "{node} ended with {was}, comes back with {is}");
            }
            for index in known.base.index + 1..=persisted {
                let (was, is) = (known.term(index), log.term(index));
                if index > snapshot && was != is {
                    violation!("recovery", "{node}: {index} was of term {was:?}, is of {is:?}");
                }
            }
        }
        self.servers.insert(node, log);
    }

    /// A server's disk is replaced: it may come back with less than was durable.
    pub(crate) fn loses_disk(&mut self, node: NodeId) {
        self.servers.remove(&node);
    }

    fn replay(&mut self, node: NodeId, recovered: &Recovered) -> Log {
        let mut log = Log { base: recovered.base, ..Log::default() };
        for entry in &recovered.entries {
            let before = log.last();
            if entry.id.index != before.index + 1 {
                violation!("recovery", "{node} recovers {} behind {before}", entry.id);
            }
            log.terms.push(entry.id.term);
            // Each recovered entry after index 1 must have been seen in some log before.
            if before.index > 0 && !self.entries.contains_key(&entry.id) {
                violation!("recovery", "{node} recovers {}, which was never written", entry.id);
            }
            matching::matches(&mut self.entries, node, entry, before.term);
        }
        log.commit = recovered.snapshot.as_ref().map_or(0, |meta| meta.last.index);
        log
    }
}
