//! Connection handshake: HELLO and AUTH.

use raftkv_storage::keyspace::Reply;

use super::{client, info};
use crate::resp::codec::encode::Protocol;
use crate::resp::codec::scanner;
use crate::resp::errors;
use crate::resp::session::Session;
use crate::resp::shared::Shared;
use crate::resp::shared::registry::Client;

/// HELLO [version [AUTH user password] [SETNAME name]]: all or nothing.
pub(super) fn hello(
    session: &mut Session,
    shared: &Shared,
    client: &Client,
    args: &[&[u8]],
) -> Reply {
    match negotiate(client, args) {
        Ok(protocol) => {
            session.protocol = protocol;
            greeting(shared, client, protocol)
        }
        Err(error) => error,
    }
}

/// Parses the arguments of HELLO, and records the client's protocol and name.
pub(crate) fn negotiate(client: &Client, args: &[&[u8]]) -> Result<Protocol, Reply> {
    let mut protocol = client.info().protocol;
    let mut options = args;
    if let Some((version, rest)) = args.split_first() {
        protocol = match scanner::integer(version) {
            Some(2) => Protocol::Resp2,
            Some(3) => Protocol::Resp3,
            Some(_) => return Err(Reply::error("NOPROTO unsupported protocol version")),
            None => {
                return Err(Reply::error("ERR Protocol version is not an integer or out of range"));
            }
        };
        options = rest;
    }
    let mut name = None;
    while let [option, rest @ ..] = options {
        options = match rest {
            [user, _password, rest @ ..] if option.eq_ignore_ascii_case(b"auth") => {
                if let Some(refused) = refuse(user) {
                    return Err(refused);
                }
                rest
            }
            [wanted, rest @ ..] if option.eq_ignore_ascii_case(b"setname") => {
                name = Some(client::checked_name(wanted)?);
                rest
            }
            _ => {
                return Err(Reply::error_quoting(
                    "ERR Syntax error in HELLO option '",
                    option,
                    "'",
                ));
            }
        };
    }
    let mut info = client.info();
    info.protocol = protocol;
    if let Some(name) = name {
        info.name = name;
    }
    Ok(protocol)
}

fn greeting(shared: &Shared, client: &Client, protocol: Protocol) -> Reply {
    let role =
        if info::is_primary(shared, &shared.kv.cluster().borrow()) { "master" } else { "replica" };
    let version = match protocol {
        Protocol::Resp2 => 2,
        Protocol::Resp3 => 3,
    };
    let id = i64::try_from(client.id).unwrap_or(i64::MAX);
    Reply::Map(vec![
        (Reply::bulk("server"), Reply::bulk("redis")),
        (Reply::bulk("version"), Reply::bulk(info::REDIS_VERSION)),
        (Reply::bulk("proto"), Reply::Integer(version)),
        (Reply::bulk("id"), Reply::Integer(id)),
        (Reply::bulk("mode"), Reply::bulk(info::mode_name(shared))),
        (Reply::bulk("role"), Reply::bulk(role)),
        (Reply::bulk("modules"), Reply::Array(Vec::new())),
    ])
}

/// `AUTH [user] password`. No password is configured, so, as in Redis, the default user is accepted
/// with any.
pub(crate) fn auth(args: &[&[u8]]) -> Reply {
    match args {
        [_password] => Reply::error(
            "ERR AUTH <password> called without any password configured for the default user. \
             Are you sure your configuration is correct?",
        ),
        [user, _password] => refuse(user).unwrap_or(Reply::Ok),
        _ => errors::syntax(),
    }
}

fn refuse(user: &[u8]) -> Option<Reply> {
    let text = "WRONGPASS invalid username-password pair or user is disabled.";
    (user != b"default").then(|| Reply::error(text))
}
