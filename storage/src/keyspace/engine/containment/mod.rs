//! Panic containment in the keyspace: a bug in a command costs that command.
//!
//! Code that cannot change the keyspace catches its own panics: reads, dry runs, estimates, and the
//! commands of a script on its fork. A panic while an entry is applied leaves the data half
//! changed, so the replica must load it again. It then finds the command by a [`diagnosis`], and
//! the replicas agree on a [`skip`] through the log.

pub(in crate::keyspace) mod diagnosis;
mod listing;
pub(in crate::keyspace) mod skip;

use super::blame::report;
use super::entry::decode;
use super::keyspace::Keyspace;
use crate::keyspace::db::database::Garbage;
use crate::keyspace::primitives::panics::{self, Panic};
use crate::types::Payload;

impl Keyspace {
    /// Runs `apply`, which applies an entry with this payload. If that panics, reports the panic,
    /// withdraws the entry's events and messages, [drops the keys](Keyspace::drop_keys), and
    /// returns the panic.
    #[inline(always)]
    pub fn contain<T>(
        &mut self,
        payload: &Payload,
        apply: impl FnOnce(&mut Self) -> T,
    ) -> Result<T, Panic> {
        let (outputs, before) = (self.database.recorder.savepoint(), (self.now, self.applied));
        let panic = match panics::catch(|| apply(self)) {
            Ok(result) => return Ok(result),
            Err(panic) => panic,
        };
        if let Payload::Command(payload) = payload {
            report(&panic, &mut decode(payload).into_iter().map(|(_, commands)| commands));
        }
        self.database.recorder.roll_back(outputs);
        self.database.recorder.changes.follow(false);
        (self.now, self.applied) = before;
        self.drop_keys();
        Err(panic)
    }

    /// Moves all keys to the garbage, and keeps the cluster state for the node's own use. Nothing
    /// may read, apply or save the keyspace until [`Keyspace::replace_data`].
    #[cold]
    pub fn drop_keys(&mut self) {
        self.database.drop_tables();
    }

    /// Takes all replicated state from `loaded`, and keeps the unpublished changes, events and
    /// messages. Returns the old state.
    pub fn replace_data(&mut self, mut loaded: Self) -> Garbage {
        std::mem::swap(&mut self.database.recorder, &mut loaded.database.recorder);
        Box::new(std::mem::replace(self, loaded))
    }
}
