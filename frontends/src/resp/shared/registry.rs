//! Client registry: the open connections, and the signals that other tasks send them (kill,
//! unblock, push, shutdown).

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::SocketAddr;
use std::ops::Range;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::Poll;
use std::time::{Duration, Instant};

use atomic_waker::AtomicWaker;
use raftkv_storage::keyspace::DbIndex;
use raftkv_storage::keyspace::acl::{Caller, DEFAULT_USER, User};

use super::blocked_keys::BlockedKeys;
use super::client_limits::IdleTime;
use super::mailbox::{Frame, Mailbox, OutputLimit};
use super::push::{Pool, Pushes};
use crate::resp::codec::encode::Protocol;
use crate::services::access::ProxiedLogin;
use crate::services::metrics::Counter;
use crate::services::subscriptions::Topic;

/// The range in which random client IDs start. It lies above the IDs of older releases, which count
/// from 1. It leaves room for 10^13 connections within 14 digits, which Lua still prints exactly.
const FIRST_IDS: Range<u64> = 10_000_000_000_000..90_000_000_000_000;

/// All clients, by their id.
#[derive(Debug, Default)]
pub(crate) struct Registry {
    last_id: AtomicU64,
    clients: Mutex<BTreeMap<u64, Arc<Client>>>,
    is_stopping: AtomicBool,
}

impl Registry {
    /// Creates an empty registry. Behind a load balancer, a command such as CLIENT KILL can name
    /// the ID of another node or process. With a random first ID, it then finds no client here.
    pub(crate) fn new(has_random_ids: bool) -> Self {
        let offset = RandomState::new().hash_one(()) % (FIRST_IDS.end - FIRST_IDS.start);
        let last_id = if has_random_ids { FIRST_IDS.start + offset } else { 0 };
        Self { last_id: last_id.into(), ..Self::default() }
    }

    /// Registers a new connection and assigns its ID.
    pub(crate) fn register(&self, peer: String, local: String) -> Arc<Client> {
        let id = self.last_id.fetch_add(1, Ordering::Relaxed) + 1;
        let client = Arc::new(Client::new(id, peer, local));
        self.lock().insert(id, Arc::clone(&client));
        // A client that races with stop() is either in its list or sees the flag here.
        if self.is_stopping.load(Ordering::SeqCst) {
            client.ask_to_stop();
        }
        client
    }

    pub(crate) fn unregister(&self, id: u64) {
        self.lock().remove(&id);
    }

    /// Asks all clients, including any that are registering now, to finish and close.
    pub(crate) fn stop(&self) {
        self.is_stopping.store(true, Ordering::SeqCst);
        self.all().iter().for_each(|client| client.ask_to_stop());
    }

    /// Closes the streams on a proxy's link whose clients are blocked.
    pub(crate) fn kill_blocked_behind(&self, proxy: SocketAddr) {
        let is_blocked =
            |info: &ClientInfo| info.proxy == Some(proxy) && info.blocked_keys.is_some();
        self.all().iter().filter(|client| is_blocked(&client.info())).for_each(|it| it.kill());
    }

    /// Returns all clients, by age. A killed client is gone at once, although its thread may take a
    /// while to unregister it.
    pub(crate) fn all(&self) -> Vec<Arc<Client>> {
        self.lock().values().filter(|client| !client.is_killed()).cloned().collect()
    }

    pub(crate) fn len(&self) -> usize {
        self.lock().len()
    }

    pub(crate) fn find(&self, id: u64) -> Option<Arc<Client>> {
        self.lock().get(&id).filter(|client| !client.is_killed()).cloned()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<Client>>> {
        self.clients.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The part of a connection that other tasks can access.
#[derive(Debug)]
pub(crate) struct Client {
    /// The number that CLIENT ID returns.
    pub(crate) id: u64,
    pub(crate) peer: String,
    pub(crate) local: String,
    description: OnceLock<Arc<str>>,
    pub(crate) since: Instant,
    pub(crate) input_bytes: Counter,
    pub(crate) output_bytes: Counter,
    pub(crate) commands: Counter,
    pub(crate) idle: IdleTime,
    /// How long the current command has waited for the replies of other members.
    peer_wait_us: AtomicU64,
    info: Mutex<ClientInfo>,
    pub(crate) pushes: Pushes,
    pub(crate) mailbox: Mailbox,
    /// Wakes the connection's task, which then polls the three flags below. Signals are rare, and
    /// registering with a `Notify` for each would cost more than a request.
    task: AtomicWaker,
    is_killed: AtomicBool,
    is_notified: AtomicBool,
    is_stopping: AtomicBool,
    /// Set while the client waits for its own change of the users.
    is_changing_users: AtomicBool,
    /// Set once it has revoked its own subscriptions. It gets no further messages.
    is_muted: AtomicBool,
    is_proxied: AtomicBool,
    /// Set while a proxy repeats commands that have already run on another connection.
    is_replaying: AtomicBool,
    /// Set if a proxy must be told that its client is killed; see [`Client::dismiss`].
    is_dismissed: AtomicBool,
}

/// How CLIENT UNBLOCK ends a blocking command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unblock {
    /// As if it had timed out.
    Timeout,
    /// With an error.
    Error,
}

/// The session fields of CLIENT LIST, updated once per socket read.
#[derive(Clone, Debug)]
pub(crate) struct ClientInfo {
    pub(crate) name: String,
    pub(crate) library: String,
    pub(crate) library_version: String,
    pub(crate) last_command: &'static str,
    pub(crate) last_active: Instant,
    pub(crate) protocol: Protocol,
    /// The number of queued commands, inside MULTI.
    pub(crate) queued: Option<usize>,
    /// Keys that are watched.
    pub(crate) watched: usize,
    /// Set while the client is in a blocking command.
    pub(crate) blocked_keys: Option<BlockedKeys>,
    /// The pending CLIENT UNBLOCK for that command.
    unblock: Option<Unblock>,
    /// Whether READONLY is in effect.
    pub(crate) is_readonly: bool,
    /// Whether CLIENT NO-TOUCH is on. It is only displayed: access times are not recorded.
    pub(crate) is_no_touch: bool,
    /// Whether MONITOR is in effect. It is always current.
    pub(crate) is_monitor: bool,
    /// Whether it is an HTTP request rather than a connection.
    pub(crate) is_direct: bool,
    /// Whether it is a network client that takes this node for a standalone Redis.
    pub(crate) expects_standalone: bool,
    /// Whether a node in redirect mode must not tell it of the cluster.
    pub(crate) hides_cluster: bool,
    /// The address of the link on which it has arrived, if any. The proxy has named `peer`.
    pub(crate) proxy: Option<SocketAddr>,
    pub(crate) db: DbIndex,
    /// The login, if any. It names the current user.
    pub(crate) caller: Option<Arc<Caller>>,
    /// How a client of a proxy has logged in.
    pub(crate) proxied_login: Option<Arc<ProxiedLogin>>,
    /// A value of `caller`, and the same login after a later change of its user. An idle connection
    /// does not refresh its login, but is still sent key names.
    pub(super) refreshed: Option<(Arc<Caller>, Caller)>,
    /// See [`Login::leader_term`](crate::login::Login::leader_term).
    pub(crate) leader_term: Option<u64>,
    /// The number of confirmed subscriptions by [`Topic`]. It is always current.
    pub(crate) subscriptions: [usize; Topic::ALL.len()],
}

impl ClientInfo {
    /// Returns the user's name. As in Redis, a client without a login is shown as `default`.
    pub(crate) fn user(&self) -> &[u8] {
        self.caller.as_deref().map_or(DEFAULT_USER, Caller::name)
    }

    /// Returns the client's latest permissions, unless it may learn the names of all keys.
    pub(crate) fn viewer(&self) -> Option<&User> {
        let caller = self.caller.as_ref()?;
        let refreshed = self.refreshed.as_ref().filter(|(of, _)| Arc::ptr_eq(of, caller));
        let user = refreshed.map_or(caller.user(), |(_, latest)| latest.user());
        Some(user).filter(|user| !user.sees_all_keys())
    }

    /// Returns whether the client may learn the name of a key.
    pub(crate) fn may_see(&self, key: &[u8]) -> bool {
        self.viewer().is_none_or(|user| user.may_see(key))
    }

    pub(crate) fn is_subscribed(&self) -> bool {
        self.subscriptions.iter().any(|count| *count > 0)
    }
}

impl Default for ClientInfo {
    fn default() -> Self {
        Self {
            name: String::new(),
            library: String::new(),
            library_version: String::new(),
            last_command: "NULL",
            last_active: Instant::now(),
            protocol: Protocol::default(),
            queued: None,
            watched: 0,
            blocked_keys: None,
            unblock: None,
            is_readonly: false,
            is_no_touch: false,
            is_monitor: false,
            is_direct: false,
            expects_standalone: false,
            hides_cluster: false,
            proxy: None,
            db: DbIndex::ZERO,
            caller: None,
            proxied_login: None,
            refreshed: None,
            leader_term: None,
            subscriptions: Default::default(),
        }
    }
}

impl Client {
    /// Creates a client that is in no registry.
    pub(crate) fn new(id: u64, peer: String, local: String) -> Self {
        Self {
            id,
            peer,
            local,
            description: OnceLock::new(),
            since: Instant::now(),
            input_bytes: Counter::default(),
            output_bytes: Counter::default(),
            commands: Counter::default(),
            idle: IdleTime::default(),
            peer_wait_us: AtomicU64::new(0),
            info: Mutex::new(ClientInfo::default()),
            pushes: Pushes::default(),
            mailbox: Mailbox::default(),
            task: AtomicWaker::new(),
            is_killed: AtomicBool::new(false),
            is_notified: AtomicBool::new(false),
            is_stopping: AtomicBool::new(false),
            is_changing_users: AtomicBool::new(false),
            is_muted: AtomicBool::new(false),
            is_proxied: AtomicBool::new(false),
            is_replaying: AtomicBool::new(false),
            is_dismissed: AtomicBool::new(false),
        }
    }

    /// Returns the fields of CLIENT LIST that identify the client and its node.
    pub(crate) fn description(&self) -> Arc<str> {
        let Self { id, peer, local, .. } = self;
        let describe = || format!("id={id} addr={peer} laddr={local}").into();
        Arc::clone(self.description.get_or_init(describe))
    }

    /// Returns the IP address to which the client has connected, if it uses a socket.
    pub(crate) fn local_host(&self) -> Option<String> {
        Some(self.local.parse::<SocketAddr>().ok()?.ip().to_canonical().to_string())
    }

    pub(crate) fn info(&self) -> MutexGuard<'_, ClientInfo> {
        self.info.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn add_peer_wait(&self, wait: Duration) {
        self.peer_wait_us.fetch_add(wait.as_micros() as u64, Ordering::Relaxed);
    }

    /// Takes the time for which the finished command has waited for other members' replies.
    #[inline]
    pub(crate) fn take_peer_wait(&self) -> Option<Duration> {
        let has_waited = self.peer_wait_us.load(Ordering::Relaxed) > 0;
        has_waited.then(|| Duration::from_micros(self.peer_wait_us.swap(0, Ordering::Relaxed)))
    }

    /// Closes the connection immediately.
    pub(crate) fn kill(&self) {
        self.signal(&self.is_killed);
    }

    /// Marks the connection as that of a proxy.
    pub(crate) fn set_proxied(&self, shows_cluster: bool) {
        self.is_proxied.store(true, Ordering::Relaxed);
        let mut info = self.info();
        (info.expects_standalone, info.hides_cluster) = (true, !shows_cluster);
    }

    #[inline]
    pub(crate) fn is_proxied(&self) -> bool {
        self.is_proxied.load(Ordering::Relaxed)
    }

    pub(crate) fn set_replaying(&self, is_replaying: bool) {
        self.is_replaying.store(is_replaying, Ordering::Relaxed);
    }

    pub(crate) fn is_replaying(&self) -> bool {
        self.is_replaying.load(Ordering::Relaxed)
    }

    /// Announces a [`Client::kill`] that an operator wants. A proxy would take the end of the
    /// connection for a fault, and keep its client. So the task gets one more poll to tell it.
    pub(crate) fn dismiss(&self) {
        self.is_dismissed.store(self.is_proxied(), Ordering::SeqCst);
    }

    /// Returns whether a proxy's client has been [dismissed](Client::dismiss).
    #[inline]
    pub(crate) fn is_dismissed(&self) -> bool {
        self.is_dismissed.load(Ordering::SeqCst)
    }

    fn signal(&self, flag: &AtomicBool) {
        flag.store(true, Ordering::SeqCst);
        self.task.wake();
    }

    /// Runs the connection's future until it ends or the client is killed.
    pub(crate) async fn run_until_killed(
        &self,
        connection: impl Future<Output = io::Result<()>>,
    ) -> io::Result<()> {
        let mut connection = pin!(connection);
        poll_fn(|context| {
            // Register first, so that no later signal is missed.
            self.task.register(context.waker());
            if self.is_killed() {
                if self.is_dismissed.load(Ordering::SeqCst) {
                    let _ = connection.as_mut().poll(context);
                }
                return Poll::Ready(Ok(()));
            }
            connection.as_mut().poll(context)
        })
        .await
    }

    /// Records the start or the end of a block. An unblock request never outlives its block.
    pub(crate) fn set_blocked(&self, keys: Option<BlockedKeys>) {
        let mut info = self.info();
        (info.blocked_keys, info.unblock) = (keys, None);
    }

    /// Interrupts the client's blocking command, and returns whether there was one.
    pub(crate) fn unblock(&self, how: Unblock) -> bool {
        let mut info = self.info();
        if info.blocked_keys.is_some() {
            info.unblock = Some(how);
            self.signal(&self.is_notified);
        }
        info.blocked_keys.is_some()
    }

    /// Takes the pending unblock request, if any.
    pub(crate) fn take_unblock(&self) -> Option<Unblock> {
        self.info().unblock.take()
    }

    pub(crate) fn is_killed(&self) -> bool {
        self.is_killed.load(Ordering::SeqCst)
    }

    /// Ends the connection after the requests that it has read.
    pub(crate) fn ask_to_stop(&self) {
        self.is_stopping.store(true, Ordering::SeqCst);
        self.signal(&self.is_notified);
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::SeqCst)
    }

    /// Waits for shutdown. Works only inside [`Client::run_until_killed`], which registers the
    /// waker.
    pub(crate) async fn asked_to_stop(&self) {
        poll_fn(|_| if self.is_stopping() { Poll::Ready(()) } else { Poll::Pending }).await;
    }

    /// Queues a tracking message, if the client can receive one. Returns false on overflow.
    pub(super) fn push(&self, message: &[u8], pool: Option<&Pool>) -> bool {
        let Some(protocol) = self.push_protocol() else { return true };
        let fits = self.pushes.add(message, protocol, pool);
        self.signal(&self.is_notified);
        fits
    }

    /// Returns whether invalidations or messages wait to be sent.
    #[inline]
    pub(crate) fn has_pushes(&self) -> bool {
        self.pushes.is_any() || self.mailbox.end().is_some()
    }

    /// Waits until an invalidation is queued. Works only inside [`Client::run_until_killed`].
    pub(crate) async fn invalidated(&self) {
        poll_fn(|_| if self.pushes.is_any() { Poll::Ready(()) } else { Poll::Pending }).await;
    }

    /// Ends a wait in [`Client::notified`].
    pub(super) fn notify(&self) {
        self.signal(&self.is_notified);
    }

    /// Returns the client's protocol if it can parse out-of-band messages. With RESP2, only a
    /// subscriber can.
    pub(crate) fn push_protocol(&self) -> Option<Protocol> {
        let info = self.info();
        (info.protocol == Protocol::Resp3 || info.is_subscribed()).then_some(info.protocol)
    }

    /// Queues a pub/sub message or a MONITOR line. Returns false if that reaches the limit.
    pub(crate) fn deliver(&self, frame: &Arc<Frame>, limit: OutputLimit) -> bool {
        if self.is_killed.load(Ordering::SeqCst) || self.is_muted.load(Ordering::SeqCst) {
            return true;
        }
        let fits = self.mailbox.push(frame, limit);
        if !self.is_notified.load(Ordering::SeqCst) {
            self.signal(&self.is_notified);
        }
        fits
    }

    pub(crate) fn set_changing_users(&self, is_changing: bool) {
        self.is_changing_users.store(is_changing, Ordering::SeqCst);
    }

    /// Disconnects a subscriber or monitor that has lost its permission. If it is changing the
    /// users itself, it first gets its reply, but no further messages.
    pub(super) fn revoke_subscriber(&self) {
        if self.is_changing_users.load(Ordering::SeqCst) {
            self.is_muted.store(true, Ordering::SeqCst);
            self.mailbox.clear();
            self.ask_to_stop();
        } else if !self.is_muted.load(Ordering::SeqCst) {
            self.drop_subscriber();
        }
    }

    /// Kills the client and frees its messages at once. Returns false if it was killed already.
    pub(crate) fn drop_subscriber(&self) -> bool {
        let was_killed = self.is_killed.load(Ordering::SeqCst);
        self.kill();
        self.mailbox.clear();
        !was_killed
    }

    /// Waits for a push, an unblock request or shutdown, and may return spuriously. Works only
    /// inside [`Client::run_until_killed`].
    pub(crate) async fn notified(&self) {
        let is_notified = || self.is_notified.swap(false, Ordering::SeqCst);
        poll_fn(|_| if is_notified() { Poll::Ready(()) } else { Poll::Pending }).await;
    }
}
