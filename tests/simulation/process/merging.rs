//! Merged batches in a simulated process: requests wait for a fixed time, in place of the node's
//! adaptive group commit, and the node's `Merger` combines them.

use std::collections::BTreeMap;

use raftkv_replica::RequestId;
use raftkv_storage::keyspace::command::{Batch, Merger};

use crate::check::violation;
use crate::mechanisms::Case;
use crate::world::{ServerEvent, World};

/// The ID that a request got on arrival, with its client and the client's number for it.
pub(super) type Recipient = (RequestId, (usize, u64));

#[derive(Default)]
pub(super) struct Merging {
    merger: Merger,
    /// The waiting writes, and the waiting reads.
    queues: [Vec<(Batch, Vec<Recipient>)>; 2],
    /// The clients of each batch that has left the queues.
    pub(super) submitted: BTreeMap<RequestId, Vec<Recipient>>,
}

impl Merging {
    /// Returns the waiting clients that only this stage tracks: all queued ones, and all but the
    /// first of each submitted batch. Later stages track that first client.
    pub(super) fn callers(&self) -> impl Iterator<Item = (usize, u64)> {
        let queued = self.queues.iter().flatten().flat_map(|(_, recipients)| recipients);
        queued.chain(self.submitted.values().flat_map(|all| &all[1..])).map(|it| it.1)
    }

    /// Returns the clients of a submitted batch, except the first.
    pub(super) fn joined(&self, request: RequestId) -> impl Iterator<Item = (usize, u64)> {
        self.submitted.get(&request).into_iter().flatten().skip(1).map(|it| it.1)
    }
}

impl World {
    pub(super) fn queue_batch(
        &mut self,
        at: usize,
        mut batch: Batch,
        recipient: Recipient,
        window: u64,
    ) {
        let process = self.servers[at].process.as_mut().unwrap();
        let Merging { merger, queues, .. } = &mut process.merging;
        let (is_first, is_read) = (queues.iter().all(Vec::is_empty), !batch.has_writes());
        let queue = &mut queues[usize::from(is_read)];
        let level = process.replica.keyspace().cluster().level;
        if !(is_read && process.forwarding.is_some())
            && let Some((group, recipients)) = queue.last_mut()
            && group.may_merge_at(level)
            && batch.may_merge_at(level)
            && merger.merge(group, &mut batch)
        {
            recipients.push(recipient);
            let (commands, clients) = (group.len(), recipients.len());
            if commands != clients {
                violation!("merged batch", "{commands} commands for {clients} clients");
            }
            self.count(if is_read { Case::MergedRead } else { Case::MergedWrite });
        } else {
            queue.push((batch, vec![recipient]));
        }
        if is_first {
            self.notify(at, window, ServerEvent::BatchesDue);
        }
    }

    pub(super) fn submit_queued_batches(&mut self, at: usize) {
        let queues = &mut self.servers[at].process.as_mut().unwrap().merging.queues;
        for (batch, recipients) in std::mem::take(queues).into_iter().flatten() {
            let process = self.servers[at].process.as_mut().unwrap();
            let (request, first) = (process.next_request(), recipients[0].1);
            process.merging.submitted.insert(request, recipients);
            self.dispatch_request(at, request, first, batch, None);
        }
    }
}
