//! A deadline for client threads that is set only once the faults have ended.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

/// The time that clients have to finish on a healthy cluster.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Clones share the deadline.
#[derive(Clone, Debug, Default)]
pub(crate) struct Deadline(Arc<OnceLock<Instant>>);

impl Deadline {
    pub(crate) fn set(&self) {
        self.0.get_or_init(|| Instant::now() + TIMEOUT);
    }

    pub(crate) fn is_set(&self) -> bool {
        self.0.get().is_some()
    }

    /// Fails if the deadline has passed.
    pub(crate) fn check(&self, action: &str) -> Result<(), String> {
        match self.0.get() {
            Some(deadline) if Instant::now() > *deadline => {
                Err(format!("could not {action} within {TIMEOUT:?} on a healthy cluster"))
            }
            _ => Ok(()),
        }
    }
}
