//! REPLCONF, SYNC and PSYNC: enough of Redis' replication protocol for `redis-cli --rdb` and
//! `redis-cli --cluster backup`.
//!
//! ```text
//! > REPLCONF capa eof    > SYNC    < $EOF:<mark> CRLF <RDB file> <mark>
//!                        > SYNC    < $<length> CRLF <RDB file>
//! ```
//!
//! The connection then closes. No stream of writes follows the file, so a replica is refused: it
//! would load the file again and again.

use std::borrow::Cow;

use bytes::Bytes;
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::acl::{Denial, NO_AUTH};
use raftkv_storage::keyspace::command::Spec;

use super::acl::random_hex;
use super::client::describe;
use super::outcome::Outcome;
use crate::resp::errors::{self, Failure};
use crate::resp::session::{Session, SyncRequest};
use crate::resp::shared::ServerState;
use crate::resp::shared::registry::Client;
use crate::services::access::Event;

const MARK_BYTES: usize = 40;

pub(super) const NO_REPLICAS: Reply = Reply::Error(Cow::Borrowed(
    b"ERR raftkv cannot have Redis replicas; copy its data with 'redis-cli --rdb' or \
      'raftkv export'",
));

/// `REPLCONF [option value ...]`. Options that only concern a replica have no effect.
pub(super) fn replconf(session: &mut Session, args: &[&[u8]]) -> Outcome {
    let (pairs, []) = args.as_chunks() else { return errors::syntax().into() };
    let request = &mut session.sync;
    request.is_configured = true;
    for [option, value] in pairs {
        match &option.to_ascii_lowercase()[..] {
            b"capa" if value.eq_ignore_ascii_case(b"eof") => request.reads_to_mark = true,
            b"capa" | b"listening-port" | b"ip-address" => request.is_replica = true,
            b"rdb-only" if matches!(*value, b"0" | b"1") => request.is_rdb_only = *value == b"1",
            b"rdb-only" => {
                return Reply::error("ERR value is out of range, value must between 0 and 1")
                    .into();
            }
            b"rdb-filter-only" => {
                let mut filters = value.split(|byte| *byte == b' ').filter(|it| !it.is_empty());
                let omits_functions = filters.clone().next().is_none();
                if let Some(other) = filters.find(|it| !it.eq_ignore_ascii_case(b"functions")) {
                    let text = "ERR Unsupported rdb-filter-only option: ";
                    return Reply::error_quoting(text, other, "").into();
                }
                request.options.omits_keys = true;
                request.options.omits_functions = omits_functions;
            }
            b"ack" | b"getack" => return Outcome::NoReply,
            b"version" => {}
            _ => {
                return Reply::error_quoting("ERR Unrecognized REPLCONF option: ", option, "")
                    .into();
            }
        }
    }
    Reply::Ok.into()
}

/// `SYNC`: starts an export from this node.
pub(super) async fn sync(
    session: &mut Session,
    shared: &ServerState,
    client: &Client,
    spec: &Spec,
) -> Result<Outcome, Failure> {
    let SyncRequest { reads_to_mark, is_rdb_only, is_replica, options, .. } = session.sync;
    // `redis-cli --replica` asks for an empty file, because it wants only the stream.
    if !is_rdb_only && (is_replica || options.omits_keys) {
        return Err(NO_REPLICAS.into());
    }
    authorize(session, shared, client, spec)?;
    if let Some(refusal) = shared.backend.services.shards.as_ref().and_then(|it| it.refusal()) {
        return Err(Failure::Shard(refusal));
    }
    session.login.audit("export");
    // The mark ends the transfer. It is random, so that no value can contain it.
    let mark = reads_to_mark.then(|| random_hex(MARK_BYTES).map(Bytes::from)).transpose()?;
    let started =
        shared.backend.admin.export(options, !reads_to_mark).await.map_err(Failure::Local)?;
    // The export has everything that the node has applied, so check against those users too.
    session.refresh_login(shared, client);
    authorize(session, shared, client, spec)?;
    let chunks = started.map_err(|reason| Reply::error(format!("ERR {reason}")))?;
    Ok(Outcome::File { chunks, mark })
}

/// Requires permission for the command and for reading every key, and records a denial.
fn authorize(
    session: &Session,
    shared: &ServerState,
    client: &Client,
    spec: &Spec,
) -> Result<(), Reply> {
    let caller = session.login.caller().ok_or(NO_AUTH)?;
    let denial = match caller.user().authorize(spec, &[]) {
        Ok(()) if caller.user().readable_by(spec).contains(&&b"*"[..]) => return Ok(()),
        Ok(()) => Denial::Key(0, b"*".to_vec()),
        Err(denial) => denial,
    };
    shared.access.log.record(Event::denied(caller, &denial, "toplevel"), describe(shared, client));
    Err(denial.reply())
}
