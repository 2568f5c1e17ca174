//! Gives the S3 client the process's resolver.
//!
//! The HTTP library counts a lookup towards its connect timeout. A lookup outlives a connection
//! attempt, so the transport awaits it and then connects again, with the whole timeout.

use std::sync::{Arc, Mutex, PoisonError};

use raftkv_support::resolver::resolve;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};

/// Holds the host name of a lookup that has begun, and whose result nobody has received.
#[derive(Clone, Debug, Default)]
pub(super) struct Lookups(Arc<Mutex<Option<String>>>);

impl Lookups {
    /// Awaits a lookup that an attempt has left unfinished. Returns whether there was one, and it
    /// has succeeded.
    pub(super) async fn finish(&self) -> bool {
        let host = self.0.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let Some(host) = host else { return false };
        self.clone().look_up(host).await.is_ok()
    }

    async fn look_up(self, host: String) -> std::io::Result<Addrs> {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(host.clone());
        // The library fills in the port.
        let found = resolve(&host, 0).await;
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = None;
        Ok(Box::new(found?.into_iter()))
    }
}

impl Resolve for Lookups {
    fn resolve(&self, name: Name) -> Resolving {
        let lookup = self.clone().look_up(name.as_str().to_owned());
        Box::pin(async move { Ok(lookup.await?) })
    }
}
