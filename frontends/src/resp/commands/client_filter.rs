//! The filters of CLIENT KILL and CLIENT LIST. A client must match all of them.

use raftkv_storage::keyspace::Reply;

use crate::resp::codec::scanner;
use crate::resp::errors;
use crate::resp::shared::ServerState;
use crate::resp::shared::registry::{Client, ClientInfo};

#[derive(Default)]
pub(super) struct Filter<'a> {
    id: Option<u64>,
    peer: Option<&'a [u8]>,
    local: Option<&'a [u8]>,
    kind: Option<fn(&ClientInfo) -> bool>,
    user: Option<&'a [u8]>,
    /// MAXAGE selects the clients that are at least this old.
    age_seconds_min: u64,
    with_me: bool,
}

impl<'a> Filter<'a> {
    /// Parses pairs of a name and a value. `with_me` applies unless SKIPME is given.
    pub(super) fn parse(
        shared: &ServerState,
        args: &[&'a [u8]],
        with_me: bool,
    ) -> Result<Self, Reply> {
        let mut filter = Self { with_me, ..Self::default() };
        let (pairs, []) = args.as_chunks::<2>() else { return Err(errors::syntax()) };
        let is_user =
            |name| shared.access.in_force().is_some_and(|it| it.users.get(name).is_some());
        for &[option, value] in pairs {
            match option.to_ascii_lowercase().as_slice() {
                b"id" => filter.id = Some(positive(value, "client-id")?),
                b"maxage" if scanner::integer(value).is_none() => {
                    return Err(Reply::error("ERR maxage is not an integer or out of range"));
                }
                b"maxage" => filter.age_seconds_min = positive(value, "maxage")?,
                b"addr" => filter.peer = Some(value),
                b"laddr" => filter.local = Some(value),
                b"type" => filter.kind = Some(client_type(value)?),
                b"user" if is_user(value) => filter.user = Some(value),
                b"user" => return Err(Reply::error_quoting("ERR No such user '", value, "'")),
                b"skipme" if value.eq_ignore_ascii_case(b"yes") => filter.with_me = false,
                b"skipme" if value.eq_ignore_ascii_case(b"no") => filter.with_me = true,
                _ => return Err(errors::syntax()),
            }
        }
        Ok(filter)
    }

    /// Returns the user, if the filter selects all of that user's clients.
    pub(super) fn whole_user(&self) -> Option<&'a [u8]> {
        let is_narrower = self.id.is_some() || self.kind.is_some() || self.age_seconds_min > 0;
        self.user.filter(|_| !is_narrower && self.peer.or(self.local).is_none())
    }

    pub(super) fn matches(&self, client: &Client, me: &Client) -> bool {
        self.kind.is_none_or(|is_of_type| is_of_type(&client.info()))
            && self.user.is_none_or(|user| client.info().user() == user)
            && self.id.is_none_or(|id| client.id == id)
            && self.peer.is_none_or(|peer| client.peer.as_bytes() == peer)
            && self.local.is_none_or(|local| client.local.as_bytes() == local)
            && client.since.elapsed().as_secs() >= self.age_seconds_min
            && (self.with_me || client.id != me.id)
    }
}

/// Parses a TYPE filter. Peers do not use RESP, so no client is a master or a replica.
fn client_type(kind: &[u8]) -> Result<fn(&ClientInfo) -> bool, Reply> {
    match kind.to_ascii_lowercase().as_slice() {
        b"normal" => Ok(|info| !info.is_subscribed()),
        b"pubsub" => Ok(ClientInfo::is_subscribed),
        b"master" | b"replica" | b"slave" => Ok(|_| false),
        _ => Err(Reply::error_quoting("ERR Unknown client type '", kind, "'")),
    }
}

fn positive(text: &[u8], name: &str) -> Result<u64, Reply> {
    let number = scanner::integer(text).filter(|number| *number > 0).map(i64::unsigned_abs);
    number.ok_or_else(|| Reply::error(format!("ERR {name} should be greater than 0")))
}
