//! Splits the outcome of a merged batch among its clients, each of which sent one command.
//!
//! The command of a client that has left is removed from the batch, unless the batch has started.
//! After a failover, either the full batch or a shortened one may be the attempt that took effect.
//! Commands are only ever removed, so the number of replies tells which of them it was.

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::dedup::REPLIES_UNAVAILABLE;
use raftkv_storage::outcome::Error;

use crate::router::{WITHDRAWN, Withdrawal};
use crate::state_machine::Outcome;

/// The original positions of a batch's clients that have left, in the order of their withdrawal.
#[derive(Debug, Default)]
pub(super) struct DepartedClients(Box<[u8]>);

impl DepartedClients {
    /// Records the clients for whose original position `has_left` is true. Returns what to withdraw
    /// if any of them is new.
    #[inline]
    pub(super) fn update(
        &mut self,
        clients: usize,
        has_left: impl Fn(usize) -> bool,
    ) -> Option<Withdrawal> {
        let present = (0..clients).filter(|client| !self.0.contains(&(*client as u8)));
        let (positions, new): (Vec<usize>, Vec<u8>) = present
            .enumerate()
            .filter(|(_, client)| has_left(*client))
            .map(|(position, client)| (position, client as u8))
            .unzip();
        if new.is_empty() {
            return None;
        }
        self.0 = [&self.0[..], &new].concat().into();
        let is_whole = self.0.len() == clients;
        Some(if is_whole { Withdrawal::Whole } else { Withdrawal::Commands(positions) })
    }
}

#[derive(Debug)]
pub(super) struct MergedOutcome<'a> {
    outcome: Outcome,
    is_merged: bool,
    /// The clients whose commands were not in the batch that ran.
    absent: &'a [u8],
    next_client: u8,
}

impl<'a> MergedOutcome<'a> {
    /// A batch with only one client is not merged, and that client gets all replies.
    #[inline]
    pub(super) fn new(mut outcome: Outcome, clients: usize, departed: &'a DepartedClients) -> Self {
        let (is_merged, mut absent) = (clients > 1, &[][..]);
        if let Some(replies) = outcome.as_mut().ok().filter(|_| is_merged) {
            replies.reverse();
            match clients.checked_sub(replies.len()).and_then(|count| departed.0.get(..count)) {
                Some(removed) => absent = removed,
                // The number of replies is wrong. They may come from a faulty peer, so do not
                // panic.
                None => outcome = Err(Error::Unknown),
            }
        }
        Self { outcome, is_merged, absent, next_client: 0 }
    }

    /// Takes the next client's outcome. Call it once per client.
    #[inline(always)]
    pub(super) fn take_next(&mut self) -> Outcome {
        let is_absent = !self.absent.is_empty() && self.absent.contains(&self.next_client);
        self.next_client += 1;
        match &mut self.outcome {
            Ok(_) if is_absent => Err(WITHDRAWN),
            Ok(replies) if self.is_merged => match replies.pop().expect("they were counted") {
                // The command had an ID of its own, which was fenced or may have been forgotten.
                reply @ Reply::Error(_) if reply == REPLIES_UNAVAILABLE => Err(Error::Unknown),
                reply => Ok(vec![reply]),
            },
            Ok(replies) => Ok(std::mem::take(replies)),
            Err(error) => Err(error.clone()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_client_gets_its_own_reply_from_any_version_of_the_batch() {
        let mut departed = DepartedClients::default();
        assert_eq!(departed.update(4, |_| false), None);
        assert_eq!(departed.update(4, |it| it == 2), Some(Withdrawal::Commands(vec![2])));
        assert_eq!(departed.update(4, |it| it == 2), None);
        assert_eq!(departed.update(4, |it| it != 1), Some(Withdrawal::Commands(vec![0, 2])));
        assert_eq!(departed.update(4, |_| true), Some(Withdrawal::Whole));
        for ran in [&[0, 1, 2, 3][..], &[0, 1, 3], &[1]] {
            let replies = ran.iter().copied().map(Reply::Integer).collect();
            let mut outcome = MergedOutcome::new(Ok(replies), 4, &departed);
            for client in 0..4 {
                let own = ran.contains(&client).then(|| vec![Reply::Integer(client)]);
                assert_eq!(outcome.take_next(), own.ok_or(WITHDRAWN), "{client} of {ran:?}");
            }
        }
    }
}
