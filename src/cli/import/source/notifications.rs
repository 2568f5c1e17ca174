//! Collects the keys that a server names in its keyspace notifications.
//!
//! Notifications can be disabled, incomplete or lost, and the importer never changes the source's
//! settings. They only keep the copy close; a comparison decides whether it is complete.

use std::collections::BTreeSet;
use std::net::{Shutdown, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{Builder, JoinHandle};

use super::connection::{Connection, Value};
use super::server::{Access, Address, COMMAND_TIMEOUT};

/// Further keys are left to the next comparison.
const KEYS_BYTES_MAX: usize = 64 << 20;
const KEY_OVERHEAD_BYTES: usize = 64;

/// Databases and keys.
pub(crate) type Keys = BTreeSet<(u64, Vec<u8>)>;

#[derive(Default)]
struct Changed {
    keys: Keys,
    bytes: usize,
    /// Whether an event was not an expiry.
    has_writes: bool,
    has_deletions: bool,
}

/// A subscription, which a thread reads until this is dropped or the connection ends.
pub(crate) struct Notifications {
    socket: TcpStream,
    changed: Arc<Mutex<Changed>>,
    thread: Option<JoinHandle<()>>,
    /// Why the server will probably not report every write.
    pub(crate) limitation: Option<&'static str>,
}

fn lock(changed: &Mutex<Changed>) -> MutexGuard<'_, Changed> {
    changed.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Notifications {
    pub(super) fn start(access: &Access, address: &Address) -> anyhow::Result<Self> {
        let mut connection = access.connect(address, COMMAND_TIMEOUT)?;
        let setting = "notify-keyspace-events";
        let config = connection.call_if_allowed(&[b"CONFIG", b"GET", setting.as_bytes()])?;
        let is_incomplete = config.is_some_and(|config| {
            let classes = config.field(setting);
            !(classes.contains(['K', 'E']) && classes.contains('A'))
        });
        let subscribe: [&[u8]; 3] = [b"PSUBSCRIBE", b"__keyevent@*__:*", b"__keyspace@*__:*"];
        let is_subscribed = connection.call_if_allowed(&subscribe)?.is_some();
        let limitation = match (is_subscribed, is_incomplete) {
            (false, _) => Some("it refuses PSUBSCRIBE"),
            (true, true) => Some("its notify-keyspace-events does not include EA"),
            (true, false) => None,
        };
        connection.socket.set_read_timeout(None)?;
        let (socket, changed) = (connection.socket.try_clone()?, Arc::default());
        let shared = Arc::clone(&changed);
        let listen = || {
            Builder::new().name("notifications".into()).spawn(move || listen(connection, &shared))
        };
        Ok(Self { socket, changed, thread: is_subscribed.then(listen).transpose()?, limitation })
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.thread.as_ref().is_some_and(JoinHandle::is_finished)
    }

    /// Returns the keys that have changed since the last call, and whether a client changed one.
    /// A replica reports an expiry as a deletion, so its deletions do not count.
    pub(crate) fn take(&self, is_replica: bool) -> (Keys, bool) {
        let Changed { keys, has_writes, has_deletions, .. } =
            std::mem::take(&mut *lock(&self.changed));
        (keys, has_writes || has_deletions && !is_replica)
    }
}

impl Drop for Notifications {
    fn drop(&mut self) {
        let _ = self.socket.shutdown(Shutdown::Both);
    }
}

fn listen(mut connection: Connection, changed: &Mutex<Changed>) {
    while let Ok(message) = connection.receive() {
        let Some((db, key, event)) = parse(&message).filter(|it| it.2 != b"keymiss") else {
            continue;
        };
        let mut changed = lock(changed);
        match event {
            b"expired" | b"hexpired" => {}
            b"del" | b"hdel" => changed.has_deletions = true,
            _ => changed.has_writes = true,
        }
        if changed.bytes < KEYS_BYTES_MAX && changed.keys.insert((db, key.to_vec())) {
            changed.bytes += key.len() + KEY_OVERHEAD_BYTES;
        }
    }
}

/// Returns the database, the key and the event of a notification.
fn parse(message: &Value) -> Option<(u64, &[u8], &[u8])> {
    let [_, _, channel, payload] = message.items() else { return None };
    let (kind, rest) = channel.bytes().split_at_checked("__keyevent@".len())?;
    let (db, rest) = rest.split_at(rest.iter().position(|byte| *byte == b'_')?);
    let (db, name) = (str::from_utf8(db).ok()?.parse().ok()?, rest.strip_prefix(b"__:")?);
    Some(if kind == b"__keyevent@" {
        (db, payload.bytes(), name)
    } else {
        (db, name, payload.bytes())
    })
}
