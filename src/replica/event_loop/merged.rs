//! Splits the outcome of a merged batch among its clients, each of which sent one command.

use raftkv_storage::outcome::Error;

use crate::state_machine::Outcome;

#[derive(Debug)]
pub struct MergedOutcome {
    outcome: Outcome,
    is_merged: bool,
}

impl MergedOutcome {
    /// A batch with only one client is not merged, and that client gets all replies.
    #[inline]
    pub fn new(mut outcome: Outcome, clients: usize) -> Self {
        let is_merged = clients > 1;
        match outcome.as_mut().ok().filter(|_| is_merged) {
            Some(replies) if replies.len() == clients => replies.reverse(),
            // The number of replies is wrong. They may come from a faulty peer, so do not panic.
            Some(_) => outcome = Err(Error::Unknown),
            None => {}
        }
        Self { outcome, is_merged }
    }

    /// Takes the next client's outcome. Call it once per client.
    #[inline]
    pub fn take_next(&mut self) -> Outcome {
        match &mut self.outcome {
            Ok(replies) if self.is_merged => Ok(vec![replies.pop().expect("they were counted")]),
            Ok(replies) => Ok(std::mem::take(replies)),
            Err(error) => Err(error.clone()),
        }
    }
}
