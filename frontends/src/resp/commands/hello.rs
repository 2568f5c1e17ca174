//! Connection handshake: HELLO and AUTH.

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::acl::{DEFAULT_USER, User};

use super::{client, info};
use crate::backend::Backend;
use crate::login::freshness::Freshness;
use crate::login::{self, Credentials, Login};
use crate::resp::codec::encode::Protocol;
use crate::resp::codec::scanner;
use crate::resp::errors::{self, Failure};
use crate::resp::session::Session;
use crate::resp::shared::ServerState;
use crate::resp::shared::registry::Client;
use crate::services::access::Access;

const NO_PASSWORD: &str = "ERR AUTH <password> called without any password configured for the \
                           default user. Are you sure your configuration is correct?";
const NO_AUTH: &str = "NOAUTH HELLO must be called with the client already authenticated, \
    otherwise the HELLO AUTH <user> <pass> option can be used to authenticate the client and \
    select the RESP protocol version at the same time";

/// Runs AUTH or HELLO on the RESP port.
pub(super) async fn run(
    session: &mut Session,
    shared: &ServerState,
    client: &Client,
    command: &str,
    args: &[&[u8]],
) -> Result<Reply, Failure> {
    let describe = || client::describe(shared, client);
    let (access, backend, login) = (&*shared.access, &shared.backend, &mut session.login);
    let handshake = Handshake { access, backend, client, login, describe: &describe };
    let result = match command {
        "auth" => handshake.auth(args).await.map(|()| Reply::Ok),
        _ => match handshake.hello(args).await {
            Ok(protocol) => {
                session.protocol = protocol;
                Ok(greeting(shared, client, protocol).await)
            }
            Err(error) => Err(error),
        },
    };
    session.publish_login(shared, client);
    result
}

/// The handshake of one connection, on the RESP or the Sentinel port.
pub(crate) struct Handshake<'a> {
    pub(crate) access: &'a Access,
    pub(crate) backend: &'a Backend,
    pub(crate) client: &'a Client,
    pub(crate) login: &'a mut Login,
    /// Describes the connection for ACL LOG.
    pub(crate) describe: &'a (dyn Fn() -> String + Sync),
}

impl Handshake<'_> {
    /// `AUTH [user] password`.
    pub(crate) async fn auth(mut self, args: &[&[u8]]) -> Result<(), Failure> {
        match args {
            [user, password] => self.log_in(user, password).await,
            [password] => {
                let fresh = self.login.fresh();
                let before = std::mem::replace(self.login, fresh);
                let result = self.log_in(DEFAULT_USER, password).await;
                let is_open = self.access.in_force().is_some_and(|in_force| {
                    in_force.users.get(DEFAULT_USER).is_some_and(User::needs_no_password)
                });
                if is_open || result.is_err() {
                    *self.login = before;
                }
                if is_open { Err(Reply::error(NO_PASSWORD).into()) } else { result }
            }
            _ => Err(errors::syntax().into()),
        }
    }

    /// `HELLO [version [AUTH user password] [SETNAME name]]`: all or nothing. Records the client's
    /// name, and returns its protocol.
    pub(crate) async fn hello(mut self, args: &[&[u8]]) -> Result<Protocol, Failure> {
        let protocol = match args.first().map(|version| scanner::integer(version)) {
            None => self.client.info().protocol,
            Some(Some(2)) => Protocol::Resp2,
            Some(Some(3)) => Protocol::Resp3,
            Some(Some(_)) => {
                return Err(Reply::error("NOPROTO unsupported protocol version").into());
            }
            Some(None) => {
                return Err(
                    Reply::error("ERR Protocol version is not an integer or out of range").into()
                );
            }
        };
        let (mut options, mut credentials, mut name) =
            (args.get(1..).unwrap_or_default(), None, None);
        while let [option, rest @ ..] = options {
            options = match rest {
                [user, password, rest @ ..] if option.eq_ignore_ascii_case(b"auth") => {
                    credentials = Some((user, password));
                    rest
                }
                [wanted, rest @ ..] if option.eq_ignore_ascii_case(b"setname") => {
                    name = Some(client::checked_name(wanted)?);
                    rest
                }
                _ => {
                    // It may be the rest of a password.
                    let shown = if credentials.is_some() { &b"..."[..] } else { option };
                    return Err(Reply::error_quoting(
                        "ERR Syntax error in HELLO option '",
                        shown,
                        "'",
                    )
                    .into());
                }
            };
        }
        match credentials {
            Some((user, password)) => self.log_in(user, password).await?,
            None => self.require_login().await?,
        }
        let mut info = self.client.info();
        info.protocol = protocol;
        if let Some(name) = name {
            info.name = name;
        }
        Ok(protocol)
    }

    async fn require_login(&mut self) -> Result<(), Failure> {
        login::wait_until_unlocked(self.access).await;
        self.login.refresh(self.access);
        match self.login.caller() {
            Some(_) => Ok(()),
            None if self.access.is_locked() => Err(Failure::Locked),
            None => Err(Reply::error(NO_AUTH).into()),
        }
    }

    async fn log_in(&mut self, user: &[u8], password: &[u8]) -> Result<(), Failure> {
        let (access, backend, describe) = (self.access, self.backend, self.describe);
        let credentials = Credentials::Password { user, password };
        let result = self
            .login
            .authenticate_connection(access, backend, credentials, Freshness::IfPossible, describe)
            .await;
        Ok(result?)
    }
}

async fn greeting(shared: &ServerState, client: &Client, protocol: Protocol) -> Reply {
    let redis_version = super::version::current(&shared.backend);
    let is_standalone = shared.looks_standalone(client);
    let role = if info::is_primary(shared, &shared.backend.cluster(), is_standalone) {
        "master"
    } else {
        "replica"
    };
    let id = i64::try_from(client.id).unwrap_or(i64::MAX);
    Reply::Map(vec![
        (Reply::bulk("server"), Reply::bulk("redis")),
        (Reply::bulk("version"), Reply::bulk(redis_version)),
        (Reply::bulk("proto"), Reply::Integer(protocol.version())),
        (Reply::bulk("id"), Reply::Integer(id)),
        (Reply::bulk("mode"), Reply::bulk(info::mode_name(is_standalone))),
        (Reply::bulk("role"), Reply::bulk(role)),
        (Reply::bulk("modules"), Reply::Array(Vec::new())),
    ])
}
