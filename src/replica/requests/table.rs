//! The table of unanswered requests, by their IDs.

use std::collections::BTreeMap;

use super::request::{Client, Request, Stage, Ticket};
use crate::state_machine::RequestId;

type Map<C> = BTreeMap<RequestId, Box<Request<C>>>;

#[derive(Debug)]
pub(super) struct Table<C: Client> {
    last_id: u64,
    batches: Map<C>,
    /// Blocking commands and the requests of operators. Thousands may wait for hours, so they are
    /// kept apart from the batches, which every tick visits.
    others: Map<C>,
    tickets: BTreeMap<Ticket, RequestId>,
}

impl<C: Client> Default for Table<C> {
    fn default() -> Self {
        Self { last_id: 0, batches: Map::new(), others: Map::new(), tickets: BTreeMap::new() }
    }
}

impl<C: Client> Table<C> {
    pub(super) fn next_id(&mut self) -> RequestId {
        self.last_id += 1;
        RequestId(self.last_id)
    }

    /// Adds a request that has reached a stage.
    pub(super) fn insert(
        &mut self,
        id: RequestId,
        mut request: Box<Request<C>>,
        stage: Stage,
        now: C::Time,
    ) {
        if std::mem::replace(&mut request.stage, stage) != stage || request.since.is_none() {
            request.since = Some(now);
        }
        if let Some(ticket) = &request.ticket {
            self.tickets.insert(**ticket, id);
        }
        let map = if request.bytes.is_some() { &mut self.batches } else { &mut self.others };
        map.insert(id, request);
    }

    pub(super) fn remove(&mut self, id: RequestId) -> Option<Box<Request<C>>> {
        let request = self.batches.remove(&id).or_else(|| self.others.remove(&id))?;
        if let Some(ticket) = &request.ticket {
            self.tickets.remove(ticket);
        }
        Some(request)
    }

    /// Removes a request whose outcome is due from the replica. A routed request remains in the
    /// table after its first attempt has timed out.
    pub(super) fn remove_submitted(&mut self, id: RequestId) -> Option<Box<Request<C>>> {
        self.get(id).filter(|request| matches!(request.stage, Stage::Submitted { .. }))?;
        self.remove(id)
    }

    pub(super) fn get(&self, id: RequestId) -> Option<&Request<C>> {
        self.batches.get(&id).or_else(|| self.others.get(&id)).map(|request| &**request)
    }

    pub(super) fn get_mut(&mut self, id: RequestId) -> Option<&mut Request<C>> {
        self.batches.get_mut(&id).or_else(|| self.others.get_mut(&id)).map(|request| &mut **request)
    }

    /// Returns the request that a ticket cancels.
    pub(super) fn find(&mut self, ticket: Ticket) -> Option<(RequestId, &mut Request<C>)> {
        let id = self.tickets.get(&ticket).copied().or_else(|| {
            let Ticket::Job(job) = ticket else { return None };
            let first = self.others.get_key_value(&job.request());
            let mut attempts = first.into_iter().chain(&self.batches);
            attempts.find(|(_, request)| request.job() == Some(job)).map(|(id, _)| *id)
        })?;
        Some((id, self.get_mut(id)?))
    }

    /// Returns the batches, oldest first.
    pub(super) fn batches_mut(
        &mut self,
    ) -> impl Iterator<Item = (&RequestId, &mut Box<Request<C>>)> {
        self.batches.iter_mut()
    }

    pub(super) fn all(&self) -> impl Iterator<Item = (&RequestId, &Box<Request<C>>)> {
        self.batches.iter().chain(&self.others)
    }
}
