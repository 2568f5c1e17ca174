//! Runs the memory profiler for a request: on a worker thread, for a limited time.

use std::cmp::Reverse;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use raftkv_storage::keyspace::acl::User;
use raftkv_storage::keyspace::profile::{DatabaseProfile, LargeKey, Usage};
use raftkv_storage::outcome::{Error, Unavailable};
use raftkv_support::task;
use tokio::time::{Instant, sleep, timeout};

use super::Backend;
use crate::cluster::memory_profile::{DatabaseMemory, KeyMemory, MemoryProfile, PrefixMemory};

/// A request starts no further step after this time.
const TIME_LIMIT: Duration = Duration::from_millis(1_400);
/// A request fails after this time, because the event loop or the worker threads are stuck.
const TIMEOUT: Duration = Duration::from_secs(5);

impl Backend {
    /// Returns what fills this node's memory, with up to `limit` prefixes and keys. It covers the
    /// keys that `user` may see, or all keys. It needs no leader.
    ///
    /// # Errors
    ///
    /// The node is loading, stopping or overloaded.
    pub async fn memory_profile(
        &self,
        user: Option<&User>,
        limit: usize,
    ) -> Result<MemoryProfile, Error> {
        Ok(summarize(self.profile_databases(user).await?, limit))
    }

    /// Measures keys until all are measured or the time is up. The next call continues from there.
    pub(crate) async fn profile_databases(
        &self,
        user: Option<&User>,
    ) -> Result<Vec<DatabaseProfile>, Error> {
        let busy = || Error::Unavailable(Unavailable::Busy);
        let deadline = Instant::now() + TIME_LIMIT;
        let steps = async {
            let mut profiler = self.services.profilers.lock(user).await;
            let mut cursor = profiler.resume();
            loop {
                let slice = self.admin.profile_slice(cursor).await?;
                let start = Instant::now();
                let step = task::spawn_blocking(move || (profiler.measure(slice), profiler));
                let next;
                (next, profiler) = step.await.map_err(|_| busy())?;
                let Some(next) = next.filter(|_| Instant::now() < deadline) else { break };
                cursor = next;
                // Leaves the core to clients for a third of the time.
                sleep(start.elapsed() / 2).await;
            }
            task::spawn_blocking(move || profiler.report()).await.map_err(|_| busy())
        };
        timeout(TIMEOUT, steps).await.map_err(|_| busy())?
    }
}

fn summarize(databases: Vec<DatabaseProfile>, limit: usize) -> MemoryProfile {
    let mut profile = MemoryProfile::default();
    for database in databases {
        let (db, Usage { keys, bytes }) = (database.db, database.size);
        profile.is_estimate |= database.is_estimate;
        profile.sampled_keys += database.measured_keys;
        profile.databases.extend((keys > 0).then_some(DatabaseMemory { db, keys, bytes }));
        for (prefix, Usage { keys, bytes }) in database.prefixes {
            let (prefix, prefix_base64) = text(&prefix);
            profile.prefixes.push(PrefixMemory { db, prefix, prefix_base64, keys, bytes });
        }
        profile.largest_keys.extend(database.largest_keys.iter().map(|key| describe(db, key)));
    }
    profile.prefixes.sort_by_key(|prefix| Reverse(prefix.bytes));
    profile.prefixes.truncate(limit);
    profile.largest_keys.sort_by_key(|key| Reverse(key.bytes));
    profile.largest_keys.truncate(limit);
    profile
}

fn describe(db: u8, large: &LargeKey) -> KeyMemory {
    let (key, key_base64) = match str::from_utf8(&large.name) {
        // The cut has split a character.
        Err(error) if large.is_cut && error.error_len().is_none() => {
            text(&large.name[..error.valid_up_to()])
        }
        _ => text(&large.name),
    };
    let (kind, elements, bytes) = (large.type_name.to_owned(), large.length, large.bytes);
    KeyMemory { db, key, key_base64, is_truncated: large.is_cut, kind, elements, bytes }
}

/// Returns a name as text, and also as base64 if it is not UTF-8.
fn text(name: &[u8]) -> (String, Option<String>) {
    let base64 = str::from_utf8(name).is_err().then(|| STANDARD.encode(name));
    (String::from_utf8_lossy(name).into_owned(), base64)
}
