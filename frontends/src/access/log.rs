//! ACL LOG: this node's recent denials and failed logins.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::acl::{Caller, Denial};

/// An event is counted with an equal one among this many recent entries, if that is this young.
const GROUPED_ENTRIES: usize = 10;
const GROUPED_AGE: Duration = Duration::from_secs(60);
/// Longer user names, which only failed logins have, are cut.
const NAME_BYTES_MAX: usize = 1024;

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
struct Entry {
    event: Event,
    count: i64,
    last: Instant,
    client: String,
}

/// A bounded log of [`Event`]s.
#[derive(Debug)]
pub struct AclLog(Mutex<Entries>);

#[derive(Debug)]
struct Entries {
    newest_first: VecDeque<Entry>,
    capacity: usize,
}

impl Default for AclLog {
    fn default() -> Self {
        Self(Mutex::new(Entries { newest_first: VecDeque::new(), capacity: 128 }))
    }
}

impl AclLog {
    /// Records an event. `client` describes the connection as in CLIENT LIST.
    pub fn record(&self, event: Event, client: String) {
        let Entries { newest_first, capacity } = &mut *self.lock();
        let is_same = |entry: &Entry| entry.event == event && entry.last.elapsed() < GROUPED_AGE;
        let earlier = newest_first.iter().take(GROUPED_ENTRIES).position(is_same);
        let count = earlier.and_then(|at| newest_first.remove(at)).map_or(0, |entry| entry.count);
        newest_first.push_front(Entry { event, count: count + 1, last: Instant::now(), client });
        newest_first.truncate(*capacity);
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
        let show = |Entry { event, count, last, client }: &Entry| {
            let fields = [
                ("count", Reply::Integer(*count)),
                ("reason", Reply::bulk(event.reason)),
                ("context", Reply::bulk(event.context)),
                ("object", Reply::bulk(&event.object)),
                ("username", Reply::bulk(&event.user)),
                ("age-seconds", Reply::Double(last.elapsed().as_millis() as f64 / 1000.0)),
                ("client-info", Reply::bulk(client)),
            ];
            Reply::Map(fields.map(|(name, value)| (Reply::bulk(name), value)).into())
        };
        Reply::Array(self.lock().newest_first.iter().take(count).map(show).collect())
    }

    fn lock(&self) -> MutexGuard<'_, Entries> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
