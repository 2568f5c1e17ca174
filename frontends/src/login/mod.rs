//! Authentication state of a connection or an HTTP request.
//!
//! A client that has not authenticated is the `default` user for as long as that needs no password.

pub(crate) mod freshness;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::acl::{
    Caller, DEFAULT_USER, Hash, NO_AUTH, Revoked, TRANSACTION_DENIED, Users,
};
use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::outcome::Error;
use raftkv_storage::types::Term;
use tokio::time::{Instant, sleep, timeout};
use tracing::field::display;
use tracing::{info, warn};

use freshness::{Freshness, catch_up};

use crate::backend::Backend;
use crate::services::access::{Access, Event, InForce, ProxiedLogin, Source};

/// How long a connection may stay without a login.
pub(crate) const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a client waits for a locked node, which most often is about to catch up.
const UNLOCK_TIMEOUT: Duration = Duration::from_millis(1_500);
/// How many requests a connection may send without a login. Their replies then fit into the socket.
const ANONYMOUS_REQUESTS_MAX: u32 = 256;

/// Why a login failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LoginError {
    Loading,
    TooManyAttempts,
    WrongPassword,
}

/// The credentials that a client presents.
#[derive(Clone, Copy)]
pub(crate) enum Credentials<'a> {
    Password {
        user: &'a [u8],
        password: &'a [u8],
    },
    /// The password of `default`, a password that only one user has, or `user:password`.
    Token(&'a [u8]),
}

impl Credentials<'_> {
    fn resolve(self, users: &Users) -> (Vec<u8>, Hash) {
        let token = match self {
            Self::Password { user, password } => return (user.to_vec(), Hash::of(password)),
            Self::Token(token) => token,
        };
        let hash = Hash::of(token);
        let is_default = users.get(DEFAULT_USER).is_some_and(|it| it.passwords().contains(&hash));
        let owner = if is_default { Some(DEFAULT_USER) } else { users.owner_of(&hash) };
        let colon = token.iter().position(|byte| *byte == b':');
        match (owner, colon.filter(|colon| users.get(&token[..*colon]).is_some())) {
            (None, Some(colon)) => (token[..colon].to_vec(), Hash::of(&token[colon + 1..])),
            // An unknown token names no user. A `default` without a password would accept it.
            (owner, _) => (owner.unwrap_or_default().to_vec(), hash),
        }
    }
}

/// The authentication state of one client.
#[derive(Debug, Default)]
pub(crate) struct Login {
    peer: Option<SocketAddr>,
    /// The address of the proxy that has named `peer`. Anybody can claim to be a proxy.
    proxy: Option<IpAddr>,
    /// Set if the client or its proxy is on another host, although `peer` may not show that.
    is_remote: bool,
    /// The secret of that proxy, and the password of the client's last login through it.
    proxy_secret: Option<u128>,
    proxied: Option<Arc<ProxiedLogin>>,
    /// Set while a proxy repeats the session of an open connection.
    pub(crate) is_restoring: bool,
    caller: Option<Arc<Caller>>,
    /// The [`Access::generation`] that `caller` reflects.
    generation: u64,
    /// Set once the store has accepted the caller, which confirms the login.
    is_accepted: AtomicBool,
    /// Set if this node was the leader of that term when the client connected. That confirms the
    /// login, unless the node had been deposed without knowing it.
    pub(crate) leader_term: Option<Term>,
    /// Whether the client has shown the node token.
    pub(crate) has_node_token: bool,
    is_deleted: bool,
    /// When a client without a login is disconnected.
    deadline: Option<Instant>,
    anonymous_requests: u32,
}

impl Login {
    /// Returns the state of a new client. Call [`Login::refresh`] before each use.
    pub(crate) fn new(peer: Option<SocketAddr>) -> Self {
        Self { peer, ..Self::default() }
    }

    /// Names the proxy of a new client, if it has one.
    pub(crate) fn through(self, proxy: Option<SocketAddr>) -> Self {
        let proxy = proxy.map(|proxy| proxy.ip().to_canonical());
        Self { proxy, is_remote: proxy.is_some_and(|proxy| !proxy.is_loopback()), ..self }
    }

    /// Returns the state of a client that has authenticated on another connection.
    pub(crate) fn resume(peer: Option<SocketAddr>, caller: Arc<Caller>) -> Self {
        Self { caller: Some(caller), ..Self::new(peer) }
    }

    /// Returns a copy, to be refreshed on its own.
    pub(crate) fn duplicate(&self) -> Self {
        let (caller, proxied) = (self.caller.clone(), self.proxied.clone());
        Self { caller, proxied, is_accepted: false.into(), ..*self }
    }

    pub(crate) fn reset(&mut self) {
        self.leader_term = None;
        *self =
            Self { caller: None, proxied: None, generation: 0, is_accepted: false.into(), ..*self };
    }

    /// Returns the state of a new client from the same place.
    pub(crate) fn fresh(&self) -> Self {
        let Self { proxy, is_remote, proxy_secret, is_restoring, .. } = *self;
        Self { proxy, is_remote, proxy_secret, is_restoring, ..Self::new(self.peer) }
    }

    pub(crate) fn set_proxy_secret(&mut self, secret: Option<u128>) {
        self.proxy_secret = secret;
    }

    /// Returns how the client has logged in, if it has sent a password through a proxy.
    pub(crate) fn proxied(&self) -> Option<Arc<ProxiedLogin>> {
        self.proxied.clone()
    }

    fn through_proxy(&self, password: Hash) -> Option<ProxiedLogin> {
        Some(ProxiedLogin { password, secret: self.proxy_secret? })
    }

    /// Continues the login of an open connection whose password has been removed.
    fn restore(
        &self,
        access: &Access,
        users: &InForce,
        user: &[u8],
        password: Hash,
    ) -> Option<Caller> {
        let login = self.through_proxy(password).filter(|_| self.is_restoring)?;
        let caller = Caller::without_password(&users.users, users.revision, user)?;
        access.kept_logins.contains(&login.token(&caller)).then_some(caller)
    }

    /// Logs out, and treats the client as one on another host.
    pub(crate) fn restart_as_remote(&mut self) {
        *self = Self { is_remote: true, ..self.fresh() };
    }

    pub(crate) fn caller(&self) -> Option<&Arc<Caller>> {
        self.caller.as_ref()
    }

    pub(crate) fn peer(&self) -> Option<SocketAddr> {
        self.peer
    }

    /// Returns whether the user was deleted, so that the connection must close.
    pub(crate) fn is_deleted(&self) -> bool {
        self.is_deleted
    }

    /// Counts a request. Returns false if the connection must close instead.
    #[inline]
    pub(crate) fn admit(&mut self) -> bool {
        if self.leader_term.is_some() && *self.is_accepted.get_mut() {
            self.confirm();
        }
        self.anonymous_requests =
            if self.caller.is_some() { 0 } else { self.anonymous_requests + 1 };
        let is_late = self.deadline.is_some_and(|deadline| deadline <= Instant::now());
        self.anonymous_requests <= ANONYMOUS_REQUESTS_MAX && !is_late && !self.is_deleted
    }

    /// Returns when the connection must close, if the client has no login.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.deadline
    }

    /// Applies changes to the users, and returns whether there were any.
    #[inline]
    pub(crate) fn refresh(&mut self, access: &Access) -> bool {
        let is_outdated = self.generation != access.generation();
        if is_outdated {
            self.reload(access);
        }
        is_outdated
    }

    #[cold]
    fn reload(&mut self, access: &Access) {
        self.generation = access.generation();
        let in_force = access.in_force();
        let was_leader = self.leader_term.is_some_and(|term| !access.has_changed_after(term));
        if std::mem::take(self.is_accepted.get_mut()) || was_leader {
            self.confirm();
        }
        let caller = in_force.and_then(|in_force| {
            let known = self.caller.as_ref();
            let refreshed = known.map(|it| it.refreshed(&in_force.users, in_force.revision));
            self.is_deleted |= refreshed == Some(Err(Revoked::Deleted));
            let anonymous = || self.attempt(access, &in_force, DEFAULT_USER, None);
            refreshed.and_then(Result::ok).or_else(anonymous).filter(|_| !self.is_deleted)
        });
        self.set_caller(caller);
    }

    fn set_caller(&mut self, caller: Option<Caller>) {
        let deadline = || self.deadline.unwrap_or_else(|| Instant::now() + LOGIN_TIMEOUT);
        self.deadline = caller.is_none().then(deadline);
        (self.caller, self.is_accepted) = (caller.map(Arc::new), false.into());
        self.leader_term = None;
    }

    fn attempt(
        &self,
        access: &Access,
        InForce { users, revision }: &InForce,
        user: &[u8],
        password: Option<Hash>,
    ) -> Option<Caller> {
        let is_remote = self.is_remote || self.source().is_some_and(|it| !it.is_loopback());
        let is_exposed = |caller: &Caller| {
            access.is_protected && is_remote && user == DEFAULT_USER && caller.user().accepts(None)
        };
        let caller = Caller::log_in(users, *revision, user, password)?;
        if is_exposed(&caller) && access.throttle.may_warn() {
            warn!(
                client = self.peer.map(display),
                "the user default has no password, so only loopback clients may use it; set one, \
                 or pass --insecure-listen"
            );
        }
        Some(caller).filter(|caller| !is_exposed(caller))
    }

    fn source(&self) -> Option<IpAddr> {
        self.peer.map(|peer| peer.ip().to_canonical())
    }

    /// Makes the login outlive a change of the password.
    pub(crate) fn confirm(&mut self) {
        self.leader_term = None;
        if let Some(caller) = self.caller.as_mut().filter(|caller| !caller.is_confirmed()) {
            *caller = Arc::new(caller.confirmed());
        }
    }

    /// Sets the caller of a batch, unless it has one. That caller authorized the first command, so
    /// it has the oldest revision.
    pub(crate) fn attach_caller(&self, batch: &mut Batch) {
        if let (None, Some(caller)) = (batch.caller(), &self.caller) {
            batch.set_caller(Arc::clone(caller));
        }
    }

    /// Records whether the store accepted the caller, given the replies to its batch.
    pub(crate) fn note_replies(&self, replies: &[Reply]) {
        if !self.is_accepted.load(Ordering::Relaxed)
            && replies.first().is_some_and(|it| *it != NO_AUTH && *it != TRANSACTION_DENIED)
        {
            self.is_accepted.store(true, Ordering::Relaxed);
        }
    }

    /// As [`Login::refresh`], after waiting for this node to apply the latest users.
    pub(crate) async fn sync(
        &mut self,
        access: &Access,
        backend: &Backend,
        freshness: Freshness,
    ) -> Result<(), Error> {
        let is_current = catch_up(access, backend, freshness).await;
        self.refresh(access);
        if is_current? {
            self.confirm();
        }
        Ok(())
    }

    /// Logs in against the users that this node knows. A failure leaves the login as it was.
    /// `client` describes the connection for ACL LOG.
    pub(crate) async fn authenticate(
        &mut self,
        access: &Access,
        backend: &Backend,
        credentials: Credentials<'_>,
        client: impl FnOnce() -> String,
    ) -> Result<(), LoginError> {
        let attempt = |login: &Self| {
            let (generation, in_force) = (access.generation(), access.in_force()?);
            let (user, hash) = credentials.resolve(&in_force.users);
            let caller = login.attempt(access, &in_force, &user, Some(hash));
            let caller = caller.or_else(|| login.restore(access, &in_force, &user, hash));
            let caller = caller.map(|caller| (caller, hash));
            Some((generation, caller.ok_or((in_force.users.get(&user).is_some(), user, hash))))
        };
        wait_until_unlocked(access).await;
        let (mut generation, mut result) = attempt(self).ok_or(LoginError::Loading)?;
        let name = match (credentials, &result) {
            // Which user a token names depends on whether it is right.
            (Credentials::Token(_), _) | (_, Err((false, ..))) => None,
            (Credentials::Password { user, .. }, _) => Some(user),
        };
        let source = Source { client: self.source(), proxy: self.proxy };
        let wrong = result.as_ref().err().map(|(_, user, hash)| (&user[..], hash));
        let admission =
            access.throttle.admit(source, name, wrong).map_err(|_| LoginError::TooManyAttempts)?;
        if !admission.wait.is_zero() {
            sleep(admission.wait).await;
        }
        if result.is_err() || !admission.wait.is_zero() {
            // The user may be newer than this node's replica.
            let _ = catch_up(access, backend, Freshness::Preferred).await;
            (generation, result) = attempt(self).ok_or(LoginError::Loading)?;
        }
        let (caller, password) =
            result.map_err(|(exists, user, _)| self.fail(access, &user, exists, client()))?;
        access.throttle.refund(admission);
        self.generation = generation;
        self.set_caller(Some(caller));
        self.proxied = self.through_proxy(password).map(Arc::new);
        Ok(())
    }

    /// As [`Login::authenticate`], but against the latest users, and the login is confirmed.
    pub(crate) async fn authenticate_connection(
        &mut self,
        access: &Access,
        backend: &Backend,
        credentials: Credentials<'_>,
        freshness: Freshness,
        client: impl Fn() -> String,
    ) -> Result<(), LoginError> {
        let mut next = self.fresh();
        next.authenticate(access, backend, credentials, &client).await?;
        let is_current =
            catch_up(access, backend, freshness).await.map_err(|_| LoginError::Loading)?;
        if next.generation != access.generation() {
            next.authenticate(access, backend, credentials, &client).await?;
        }
        if is_current {
            next.confirm();
        }
        *self = next;
        Ok(())
    }

    fn fail(&self, access: &Access, user: &[u8], exists: bool, client: String) -> LoginError {
        access.log.record(Event::failed_login(user), client);
        if access.throttle.may_warn() {
            // A name that does not exist may be a password in the wrong place.
            let user = if exists { user.escape_ascii().to_string() } else { "(unknown)".into() };
            let (client, proxy) = (self.peer.map(display), self.proxy.map(display));
            warn!(%user, client, proxy, "authentication failed");
        }
        LoginError::WrongPassword
    }

    /// Writes an administrative action and its user to the audit log.
    pub(crate) fn audit(&self, action: &str) {
        let user = self.caller.as_ref().map(|caller| display(caller.name().escape_ascii()));
        let (client, proxy) = (self.peer.map(display), self.proxy.map(display));
        info!(user, client, proxy, action, "administrative request");
    }
}

/// Returns whether a caller of the gRPC port is an administrator, given `credentials` of the form
/// `USER:PASSWORD`, or none. With `needs_quorum`, a quorum must confirm this node's users.
pub async fn log_in_node(
    access: &Access,
    backend: &Backend,
    address: SocketAddr,
    credentials: &[u8],
    needs_quorum: bool,
) -> bool {
    if needs_quorum && freshness::confirm(access, backend, Duration::ZERO).await.is_err() {
        return false;
    }
    let mut login = Login::new(Some(address));
    login.refresh(access);
    let is_admin = |it: &Login| it.caller().is_some_and(|it| it.user().authorize_admin().is_ok());
    if let Some(at) = credentials.iter().position(|byte| *byte == b':')
        && !is_admin(&login)
    {
        let sent =
            Credentials::Password { user: &credentials[..at], password: &credentials[at + 1..] };
        let _ =
            login.authenticate(access, backend, sent, || format!("addr={address} cmd=grpc")).await;
    }
    if is_admin(&login) {
        login.audit("log in as a node");
    }
    is_admin(&login)
}

/// Waits briefly while the node is locked.
pub(crate) async fn wait_until_unlocked(access: &Access) {
    if access.is_locked() {
        let _ = timeout(UNLOCK_TIMEOUT, access.wait_for(|_, is_locked| !is_locked)).await;
    }
}
