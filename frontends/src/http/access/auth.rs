//! HTTP authentication (Basic and Bearer), and the permission that each route needs.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, header};
use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use raftkv_storage::keyspace::acl::{Caller, DEFAULT_USER, Denial, User};
use raftkv_storage::keyspace::command::{Batch, lookup};
use raftkv_storage::outcome::{Error, Unavailable};

use crate::backend::{Backend, Routing};
use crate::http::message::error::Failure;
use crate::login::freshness::{self, Freshness, SHORT_TIMEOUT, pass_barrier};
use crate::login::{self, Credentials, Login, LoginError};
use crate::services::access::{Access, Event, TOKEN_HEADER};

const NODE_TOKEN: HeaderName = HeaderName::from_static(TOKEN_HEADER);
const LOADING: Failure = Failure::Store(Error::Unavailable(Unavailable::Loading));

/// The permission that a route requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Needs {
    /// Nothing.
    Nothing,
    /// A login. The store checks the permission for each key.
    Key,
    /// A login.
    Login,
    /// A login, for a listing, which is limited to the keys that the user may read.
    Listing,
    /// A login, for a route that any node serves, and that checks the permissions for keys itself.
    Data,
    /// The same, for a route that is served as in forward mode on every node.
    RoutedData,
    /// Permission for this Redis command and these arguments.
    Command(&'static str, &'static [&'static [u8]]),
    /// An administrator, according to users that a quorum has confirmed.
    Admin,
    /// Such an administrator who may read every key. The node token replaces the quorum.
    AllData,
    /// An administrator in this node's copy of the users: promoting a site cannot ask a quorum.
    LocalAdmin,
}

impl Needs {
    pub(crate) fn check(self, user: &User) -> Result<(), Denial> {
        match self {
            Self::Nothing | Self::Key | Self::Login | Self::Listing => Ok(()),
            Self::Data | Self::RoutedData => Ok(()),
            Self::Command(name, args) => authorize_command(user, name, args),
            Self::Admin | Self::LocalAdmin => user.authorize_admin(),
            Self::AllData if user.readable().contains(&&b"*"[..]) => user.authorize_admin(),
            Self::AllData => user.authorize_admin().and(Err(Denial::Key(0, b"*".to_vec()))),
        }
    }
}

/// Checks the permission for the Redis command that a request stands for.
pub(crate) fn authorize_command(user: &User, name: &str, args: &[&[u8]]) -> Result<(), Denial> {
    user.authorize(lookup(name.as_bytes()).expect("the command is in the table"), args)
}

/// The origin of a request.
#[derive(Clone, Debug)]
pub(crate) struct Requester {
    pub(crate) login: Arc<Login>,
    /// Set if the node could not confirm that the request's credentials may be ignored. It is
    /// returned when the handler needs the user, so that input errors take precedence.
    unverified: Option<Box<Failure>>,
}

impl Requester {
    fn new(login: Login) -> Self {
        Self { login: login.into(), unverified: None }
    }

    pub(crate) fn caller(&self) -> Result<&Arc<Caller>, Failure> {
        if let Some(failure) = &self.unverified {
            return Err(Failure::clone(failure));
        }
        self.login.caller().ok_or(Failure::Unauthorized)
    }

    /// Returns the requester with the latest permissions.
    pub(crate) async fn synced(&self, access: &Access, backend: &Backend) -> Self {
        let mut login = self.login.duplicate();
        let _ = login.sync(access, backend, Freshness::Preferred).await;
        Self { login: login.into(), unverified: self.unverified.clone() }
    }

    /// Returns the requester with the users that this node has applied since the request arrived.
    pub(crate) fn refreshed(&self, access: &Access) -> Self {
        let mut login = self.login.duplicate();
        login.refresh(access);
        Self { login: login.into(), unverified: self.unverified.clone() }
    }

    /// Checks a route's permission again, as [refreshed](Requester::refreshed).
    pub(crate) fn reauthorize(&self, access: &Access, needs: Needs) -> Result<(), Failure> {
        self.refreshed(access).authorize(access, |user| needs.check(user))
    }

    /// Runs a permission check, and records a denial for ACL LOG.
    pub(crate) fn authorize(
        &self,
        access: &Access,
        check: impl FnOnce(&User) -> Result<(), Denial>,
    ) -> Result<(), Failure> {
        let caller = self.caller()?;
        check(caller.user()).map_err(|denial| {
            let client = describe(self.login.peer());
            access.log.record(Event::denied(caller, &denial, "toplevel"), client);
            let (kind, name) = (denial.reason(), denial.object().escape_ascii());
            let user = caller.name().escape_ascii();
            Failure::Forbidden(format!("user {user} has no permission for the {kind} '{name}'"))
        })
    }
}

/// Authenticates a request, and checks what its route needs.
pub(crate) async fn admit(
    access: &Access,
    backend: &Backend,
    head: &Parts,
    needs: Needs,
) -> Result<Requester, Failure> {
    let headers = &head.headers;
    let mut login = Login::new(head.extensions.get::<SocketAddr>().copied());
    if needs == Needs::Nothing {
        return Ok(Requester::new(login));
    }
    login.refresh(access);
    let mut unverified = None;
    // The first user may be newer than this node's replica.
    if headers.contains_key(header::AUTHORIZATION)
        && !access.has_users()
        && !access.is_current_leader(&backend.cluster())
    {
        let synced = Box::pin(sync_first_user(&mut login, access, backend, needs)).await;
        let failure = |error| Failure::from_store(error, &backend.cluster(), &head.uri);
        unverified = synced.err().map(failure).map(Box::new);
    }
    // Without users the header is ignored: it may be meant for a proxy.
    let had_users = access.has_users();
    if had_users {
        Box::pin(authenticate(&mut login, access, backend, headers, needs)).await?;
    }
    let has_token = login.caller().is_some() && has_node_token(access, headers)?;
    let needs_quorum = needs == Needs::Admin || needs == Needs::AllData && !has_token;
    if needs_quorum && login.caller().is_some() {
        Box::pin(confirm(&mut login, access, backend, needs)).await?;
        if !had_users && access.has_users() {
            Box::pin(authenticate(&mut login, access, backend, headers, needs)).await?;
        }
    }
    login.has_node_token = has_token;
    let requester = Requester::new(login);
    requester.authorize(access, |user| needs.check(user))?;
    Ok(Requester { unverified: unverified.filter(|_| !had_users), ..requester })
}

/// Returns whether a request has the node token. Fails if it has a wrong one.
fn has_node_token(access: &Access, headers: &HeaderMap) -> Result<bool, Failure> {
    let Some(sent) = headers.get(NODE_TOKEN) else { return Ok(false) };
    if access.token.as_ref().is_some_and(|token| token.matches(sent.as_bytes())) {
        return Ok(true);
    }
    let message = "the node token is wrong: use the TOKEN file in this node's data directory";
    Err(Failure::Forbidden(message.to_owned()))
}

/// Fails unless a quorum confirms that `login` reflects the latest users.
async fn confirm(
    login: &mut Login,
    access: &Access,
    backend: &Backend,
    needs: Needs,
) -> Result<(), Failure> {
    if needs == Needs::Admin {
        return login.sync(access, backend, Freshness::Required).await.map_err(Failure::Store);
    }
    // The client may have the node token, so it is told early.
    let token_file = || access.token.as_ref().map(|token| token.path.display().to_string());
    let confirmed = freshness::confirm(access, backend, SHORT_TIMEOUT).await;
    confirmed.map_err(|error| Failure::Unconfirmed { error, token_file: token_file() })?;
    login.refresh(access);
    Ok(())
}

/// Waits for this node to apply the cluster's first user, if there is one. A request for keys needs
/// a read barrier: it could outlast a short wait, and would then run as `default`.
async fn sync_first_user(
    login: &mut Login,
    access: &Access,
    backend: &Backend,
    needs: Needs,
) -> Result<(), Error> {
    let result = match needs {
        _ if !access.is_replicated() => Ok(()),
        // An ordinary read barrier fails as the request would, so a follower redirects at once.
        Needs::Key | Needs::Listing if backend.store.routing() == Routing::Redirect => {
            backend.store.execute(Batch::new()).await.map(drop)
        }
        Needs::Key | Needs::Listing | Needs::Data => pass_barrier(backend).await,
        Needs::RoutedData => freshness::pass_routed_barrier(backend).await,
        _ => login.sync(access, backend, Freshness::Preferred).await.or(Ok(())),
    };
    login.refresh(access);
    result
}

async fn authenticate(
    login: &mut Login,
    access: &Access,
    backend: &Backend,
    headers: &HeaderMap,
    needs: Needs,
) -> Result<(), Failure> {
    let Some(header) = headers.get(header::AUTHORIZATION) else {
        login::wait_until_unlocked(access).await;
        login.refresh(access);
        if access.is_locked() {
            return Err(LOADING);
        }
        if needs != Needs::Key && login.caller().is_some() {
            let _ = login.sync(access, backend, Freshness::Preferred).await;
        }
        return Ok(());
    };
    let (is_basic, secret) = parse(header.as_bytes()).ok_or(Failure::Unauthorized)?;
    let credentials = match secret.iter().position(|byte| *byte == b':') {
        _ if !is_basic => Credentials::Token(&secret),
        Some(0) => Credentials::Password { user: DEFAULT_USER, password: &secret[1..] },
        Some(at) => Credentials::Password { user: &secret[..at], password: &secret[at + 1..] },
        None => return Err(Failure::Unauthorized),
    };
    let peer = login.peer();
    let client = move || describe(peer);
    let result = match needs {
        // The store verifies the login, at no extra cost.
        Needs::Key => login.authenticate(access, backend, credentials, client).await,
        _ => {
            login
                .authenticate_connection(access, backend, credentials, Freshness::Preferred, client)
                .await
        }
    };
    result.map_err(|error| match error {
        LoginError::Loading => LOADING,
        LoginError::TooManyAttempts => Failure::TooManyAttempts,
        LoginError::WrongPassword => Failure::Unauthorized,
    })
}

/// Returns whether the scheme is Basic rather than Bearer, and the decoded credentials.
fn parse(header: &[u8]) -> Option<(bool, Vec<u8>)> {
    let (scheme, rest) = header.split_at(header.iter().position(|byte| *byte == b' ')?);
    match &scheme.to_ascii_lowercase()[..] {
        b"basic" => {
            let unpadded = str::from_utf8(rest.trim_ascii()).ok()?.trim_end_matches('=');
            Some((true, STANDARD_NO_PAD.decode(unpadded).ok()?))
        }
        b"bearer" => Some((false, rest.trim_ascii().to_vec())),
        _ => None,
    }
}

/// Returns the `client-info` of ACL LOG.
fn describe(peer: Option<SocketAddr>) -> String {
    format!("addr={} cmd=http", peer.map(|peer| peer.to_string()).unwrap_or_default())
}
