//! ACL LOG: this node's recent denials and failed logins.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::panic::AssertUnwindSafe;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::acl::{Caller, Denial};

/// An event is merged with an equal entry among this many recent ones, within this time.
const GROUPED_ENTRIES: usize = 10;
const GROUPED_AGE: Duration = Duration::from_secs(60);
/// Longer user names, which only failed logins have, are cut.
const NAME_BYTES_MAX: usize = 1024;

/// Each `reason` of an event, and its name in INFO.
const REASONS: [(&str, &str); 4] =
    [("auth", "auth"), ("command", "cmd"), ("key", "key"), ("channel", "channel")];

/// A denial or a failed login.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    reason: &'static str,
    context: &'static str,
    object: Vec<u8>,
    user: Vec<u8>,
}

impl Event {
    /// Describes a denial. `context` is `toplevel`, `multi` or `lua`.
    #[must_use]
    pub fn denied(caller: &Caller, denial: &Denial, context: &'static str) -> Self {
        let (object, user) = (denial.object().to_vec(), caller.name().to_vec());
        Self { reason: denial.reason(), context, object, user }
    }

    pub(crate) fn failed_login(user: &[u8]) -> Self {
        let user = user[..user.len().min(NAME_BYTES_MAX)].to_vec();
        Self { reason: "auth", context: "toplevel", object: b"AUTH".to_vec(), user }
    }
}

#[derive(Debug)]
struct AclLogEntry {
    event: Event,
    count: i64,
    id: i64,
    created_ms: i64,
    updated_ms: i64,
    last: Instant,
    client: String,
}

/// A bounded log of [`Event`]s.
#[derive(Debug)]
pub struct AclLog {
    entries: Mutex<AclLogEntries>,
    clients: OnceLock<AssertUnwindSafe<Box<dyn Clients>>>,
}

/// The connections of this node.
pub(crate) trait Clients: Debug + Send + Sync {
    /// Returns a client's line of CLIENT LIST, if it is connected.
    fn describe(&self, id: u64) -> Option<String>;
}

#[derive(Debug)]
struct AclLogEntries {
    newest_first: VecDeque<AclLogEntry>,
    capacity: usize,
    next_id: i64,
    /// The events so far, in the order of [`REASONS`].
    totals: [u64; REASONS.len()],
}

impl Default for AclLog {
    fn default() -> Self {
        let (newest_first, totals) = Default::default();
        let entries = Mutex::new(AclLogEntries { newest_first, capacity: 128, next_id: 0, totals });
        Self { entries, clients: OnceLock::new() }
    }
}

impl AclLog {
    /// Records an event. `client` describes the connection as in CLIENT LIST.
    pub fn record(&self, event: Event, client: String) {
        let AclLogEntries { newest_first, capacity, next_id, totals } = &mut *self.lock();
        if let Some(at) = REASONS.iter().position(|(reason, _)| *reason == event.reason) {
            totals[at] += 1;
        }
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let (updated_ms, last) = (now.as_millis() as i64, Instant::now());
        let is_same =
            |entry: &AclLogEntry| entry.event == event && entry.last.elapsed() < GROUPED_AGE;
        let earlier = newest_first.iter().take(GROUPED_ENTRIES).position(is_same);
        let (count, id, created_ms) = match earlier.and_then(|at| newest_first.remove(at)) {
            Some(entry) => (entry.count + 1, entry.id, entry.created_ms),
            None => (1, std::mem::replace(next_id, *next_id + 1), updated_ms),
        };
        newest_first.push_front(AclLogEntry {
            event,
            count,
            id,
            created_ms,
            updated_ms,
            last,
            client,
        });
        newest_first.truncate(*capacity);
    }

    /// Records an event of the client with this ID. For a client of another node it shows only the
    /// user.
    pub fn record_for(&self, event: Event, id: u64) {
        let client = self.clients.get().and_then(|clients| clients.describe(id));
        let user = || format!("user={}", String::from_utf8_lossy(&event.user));
        let client = client.unwrap_or_else(user);
        self.record(event, client);
    }

    /// Sets where [`AclLog::record_for`] finds clients. Only the first call has an effect.
    pub(crate) fn set_clients(&self, clients: Box<dyn Clients>) {
        let _ = self.clients.set(AssertUnwindSafe(clients));
    }

    /// Returns the number of events for each reason, by its name in INFO.
    pub(crate) fn totals(&self) -> impl Iterator<Item = (&'static str, u64)> + use<> {
        REASONS.map(|(_, name)| name).into_iter().zip(self.lock().totals)
    }

    pub(crate) fn reset_totals(&self) {
        self.lock().totals = Default::default();
    }

    /// Sets `acllog-max-len`.
    pub(crate) fn set_capacity(&self, capacity: usize) {
        self.lock().capacity = capacity;
    }

    pub(crate) fn clear(&self) {
        self.lock().newest_first.clear();
    }

    /// Returns the newest entries, as the reply to ACL LOG.
    pub(crate) fn reply(&self, count: usize) -> Reply {
        let show = |entry: &AclLogEntry| {
            let AclLogEntry { event, count, id, created_ms, updated_ms, last, client } = entry;
            let fields = [
                ("count", Reply::Integer(*count)),
                ("reason", Reply::bulk(event.reason)),
                ("context", Reply::bulk(event.context)),
                ("object", Reply::bulk(&event.object)),
                ("username", Reply::bulk(&event.user)),
                ("age-seconds", Reply::Double(last.elapsed().as_millis() as f64 / 1000.0)),
                ("client-info", Reply::bulk(client)),
                ("entry-id", Reply::Integer(*id)),
                ("timestamp-created", Reply::Integer(*created_ms)),
                ("timestamp-last-updated", Reply::Integer(*updated_ms)),
            ];
            Reply::Map(fields.map(|(name, value)| (Reply::bulk(name), value)).into())
        };
        Reply::Array(self.lock().newest_first.iter().take(count).map(show).collect())
    }

    fn lock(&self) -> MutexGuard<'_, AclLogEntries> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
