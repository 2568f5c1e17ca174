//! CLIENT subcommands: naming, listing, pausing, unblocking and killing connections.

use std::collections::BTreeSet;
use std::time::Instant;

use raftkv_storage::keyspace::Reply;
use raftkv_storage::outcome::Error;

use super::caching;
use super::client_filter::Filter;
use super::help::help;
use super::outcome::Outcome;
use crate::resp::codec::scanner;
use crate::resp::errors::{self, Failure};
use crate::resp::session::{ReplyMode, Session};
use crate::resp::shared::ServerState;
use crate::resp::shared::rediscovery::is_down_for;
use crate::resp::shared::registry::{Client, ClientInfo, Unblock};
use crate::resp::shared::tracking::Mode;

/// The longest client name. Other clients see it in CLIENT LIST.
const NAME_BYTES_MAX: usize = 1024;

/// `args` begin with the name of the subcommand as the client wrote it.
pub(in crate::resp) fn run(
    session: &mut Session,
    shared: &ServerState,
    client: &Client,
    subcommand: &str,
    args: &[&[u8]],
) -> Outcome {
    let Some((typed, args)) = args.split_first() else { return errors::syntax().into() };
    match subcommand {
        "id" => Reply::Integer(number(client.id)),
        "info" => Reply::Verbatim(format!("{}\n", describe(shared, client)).into()),
        "list" => match list(shared, client, args, "\n") {
            Ok(text) => Reply::Verbatim(text.into()),
            Err(error) => error,
        },
        "getname" => match client.info().name.as_str() {
            "" => Reply::Null,
            name => Reply::bulk(name),
        },
        "setname" => match checked_name(args[0]) {
            Ok(name) => {
                client.info().name = name;
                Reply::Ok
            }
            Err(error) => error,
        },
        // Libraries send it when they connect, and back off only if that fails.
        "setinfo" if is_down_for(client, &shared.backend) => {
            return Outcome::Failed(Failure::Local(Error::NoLeader));
        }
        "setinfo" => set_info(client, args[0], args[1]),
        "reply" => return reply(session, args[0]),
        "kill" => return kill(shared, client, args),
        "no-evict" if is_on_or_off(args[0]) => Reply::Ok,
        "no-touch" if is_on_or_off(args[0]) => {
            client.info().is_no_touch = args[0].eq_ignore_ascii_case(b"on");
            Reply::Ok
        }
        "no-evict" | "no-touch" => errors::syntax(),
        // Valkey ignores the capabilities that it has no use for.
        "capa" => Reply::Ok,
        "getredir" => Reply::Integer(caching::redirect(&shared.tracking.mode(client.id))),
        "trackinginfo" => caching::info(session, shared, client),
        "tracking" => caching::tracking(session, shared, client, args).err().unwrap_or(Reply::Ok),
        "caching" => caching::caching(session, shared, client, args[0]),
        "unblock" => match (scanner::integer(args[0]), &args[1..]) {
            (_, [_, _, ..]) => Reply::unknown_subcommand_or_arity("client", typed),
            (_, [reason])
                if !reason.eq_ignore_ascii_case(b"timeout")
                    && !reason.eq_ignore_ascii_case(b"error") =>
            {
                Reply::error("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")
            }
            (None, _) => errors::not_an_integer(),
            (Some(id), reason) => {
                let is_error = reason.first().is_some_and(|how| how.eq_ignore_ascii_case(b"error"));
                let how = if is_error { Unblock::Error } else { Unblock::Timeout };
                let client = u64::try_from(id).ok().and_then(|id| shared.clients.find(id));
                Reply::Integer(client.is_some_and(|client| client.unblock(how)).into())
            }
        },
        "pause" => pause(shared, typed, args).err().unwrap_or(Reply::Ok),
        "unpause" => {
            shared.pause.end();
            Reply::Ok
        }
        "help" => help(HELP),
        _ => Reply::unknown_subcommand("client", subcommand.as_bytes()),
    }
    .into()
}

/// Refuses characters that would make CLIENT LIST ambiguous.
pub(crate) fn checked_name(name: &[u8]) -> Result<String, Reply> {
    checked(name, "Client names")
}

fn checked(text: &[u8], what: &str) -> Result<String, Reply> {
    if text.len() > NAME_BYTES_MAX {
        return Err(Reply::error(format!(
            "ERR {what} cannot be longer than {NAME_BYTES_MAX} bytes."
        )));
    }
    match std::str::from_utf8(text) {
        Ok(text) if text.bytes().all(|byte| byte.is_ascii_graphic()) => Ok(text.to_owned()),
        _ => Err(Reply::error(format!(
            "ERR {what} cannot contain spaces, newlines or special characters."
        ))),
    }
}

pub(crate) fn set_info(client: &Client, attribute: &[u8], value: &[u8]) -> Reply {
    let is_name = attribute.eq_ignore_ascii_case(b"lib-name");
    if !is_name && !attribute.eq_ignore_ascii_case(b"lib-ver") {
        return Reply::error_quoting("ERR Unrecognized option '", attribute, "'");
    }
    match checked(value, if is_name { "lib-name" } else { "lib-ver" }) {
        Err(error) => error,
        Ok(value) => {
            let mut info = client.info();
            *(if is_name { &mut info.library } else { &mut info.library_version }) = value;
            Reply::Ok
        }
    }
}

fn reply(session: &mut Session, mode: &[u8]) -> Outcome {
    if mode.eq_ignore_ascii_case(b"on") {
        session.reply_mode = ReplyMode::On;
        return Outcome::Always(Reply::Ok);
    }
    if mode.eq_ignore_ascii_case(b"off") {
        session.reply_mode = ReplyMode::Off;
        return Outcome::NoReply;
    }
    if mode.eq_ignore_ascii_case(b"skip") {
        // SKIP has no effect after CLIENT REPLY OFF.
        if session.reply_mode != ReplyMode::Off {
            session.reply_mode = ReplyMode::SkipNext;
        }
        return Outcome::NoReply;
    }
    errors::syntax().into()
}

fn pause(shared: &ServerState, typed: &[u8], args: &[&[u8]]) -> Result<(), Reply> {
    let (milliseconds, only_writes) = parse_pause(typed, args)?;
    shared.pause.begin(milliseconds, only_writes);
    Ok(())
}

/// Returns the milliseconds of a CLIENT PAUSE, and whether it holds only writes. `typed` is the
/// subcommand as the client spelled it.
pub(super) fn parse_pause(typed: &[u8], args: &[&[u8]]) -> Result<(u64, bool), Reply> {
    if args.len() > 2 {
        return Err(Reply::unknown_subcommand_or_arity("client", typed));
    }
    let only_writes = match args.get(1) {
        None => false,
        Some(mode) if mode.eq_ignore_ascii_case(b"all") => false,
        Some(mode) if mode.eq_ignore_ascii_case(b"write") => true,
        Some(_) => return Err(Reply::error("ERR CLIENT PAUSE mode must be WRITE or ALL")),
    };
    let Some(milliseconds) = scanner::integer(args[0]) else {
        return Err(Reply::error("ERR timeout is not an integer or out of range"));
    };
    let Ok(milliseconds) = u64::try_from(milliseconds) else {
        return Err(Reply::error("ERR timeout is negative"));
    };
    Ok((milliseconds, only_writes))
}

/// Returns the lines of this node's clients that match the filters. Each ends with `line_end`.
pub(super) fn list(
    shared: &ServerState,
    me: &Client,
    args: &[&[u8]],
    line_end: &str,
) -> Result<String, Reply> {
    let mut clients = shared.clients.all();
    match args {
        [option, ids @ ..] if option.eq_ignore_ascii_case(b"id") && !ids.is_empty() => {
            // Any integer is valid, even if no client has that ID.
            let wanted: Option<BTreeSet<_>> = ids.iter().map(|id| scanner::integer(id)).collect();
            let Some(wanted) = wanted else { return Err(Reply::error("ERR Invalid client ID")) };
            clients.retain(|client| wanted.contains(&number(client.id)));
        }
        _ => {
            let filter = Filter::parse(shared, args, true)?;
            clients.retain(|client| filter.matches(client, me));
        }
    }
    let mut text = String::new();
    for client in clients {
        text.push_str(&describe(shared, &client));
        text.push_str(line_end);
    }
    Ok(text)
}

fn kill(shared: &ServerState, me: &Client, args: &[&[u8]]) -> Outcome {
    if let [peer] = args {
        let is_wanted = |client: &&std::sync::Arc<Client>| client.peer.as_bytes() == *peer;
        let clients = shared.clients.all();
        return match clients.iter().find(is_wanted) {
            None => Reply::error("ERR No such client").into(),
            Some(client) if client.id == me.id => Outcome::Close(Reply::Ok),
            Some(client) => {
                client.dismiss();
                shared.broker.leave(client);
                Reply::Ok.into()
            }
        };
    }
    let filter = match Filter::parse(shared, args, false) {
        Ok(filter) => filter,
        Err(error) => return error.into(),
    };
    let (mut killed, mut also_me) = (0, false);
    for client in shared.clients.all() {
        if !filter.matches(&client, me) {
            continue;
        }
        killed += 1;
        if client.id == me.id {
            also_me = true;
        } else {
            client.dismiss();
            shared.broker.leave(&client);
        }
    }
    if let Some((user, watchers)) =
        filter.whole_user().zip(shared.backend.services.watchers.as_ref())
    {
        killed += watchers.kill_user(user) as i64;
    }
    let reply = Reply::Integer(killed);
    if also_me { Outcome::Close(reply) } else { reply.into() }
}

/// Returns a client's line in CLIENT LIST, without its end.
pub(crate) fn describe(shared: &ServerState, client: &Client) -> String {
    let tracking = shared.tracking.mode(client.id);
    let info = client.info().clone();
    let (flags, redirect) = (flags(&info, &tracking), caching::redirect(&tracking));
    let now = Instant::now();
    let age = now.saturating_duration_since(client.since).as_secs();
    let idle = now.saturating_duration_since(info.last_active).as_secs();
    let resp = info.protocol.version();
    let multi = info.queued.map_or(-1, |queued| i64::try_from(queued).unwrap_or(i64::MAX));
    let (db, [sub, psub, ssub]) = (info.db, info.subscriptions);
    let (messages, bytes) = client.mailbox.size();
    let proxy = info.proxy.map(|address| format!(" proxy={address}")).unwrap_or_default();
    format!(
        "id={} addr={} laddr={} fd=0 name={} age={age} idle={idle} flags={flags} db={db} \
         sub={sub} psub={psub} ssub={ssub} multi={multi} watch={} qbuf=0 qbuf-free=0 argv-mem=0 \
         multi-mem=0 rbs=0 rbp=0 obl=0 oll={messages} omem={bytes} \
         tot-mem={bytes} events=r cmd={} user={} redir={redirect} resp={resp} \
         lib-name={} lib-ver={} io-thread=0 tot-net-in={} tot-net-out={} tot-cmds={}{proxy}",
        client.id,
        client.peer,
        client.local,
        info.name,
        info.watched,
        info.last_command,
        String::from_utf8_lossy(info.user()),
        info.library,
        info.library_version,
        client.input_bytes.value(),
        client.output_bytes.value(),
        client.commands.value(),
    )
}

fn is_on_or_off(text: &[u8]) -> bool {
    text.eq_ignore_ascii_case(b"on") || text.eq_ignore_ascii_case(b"off")
}

fn number(id: u64) -> i64 {
    i64::try_from(id).unwrap_or(i64::MAX)
}

const HELP: &[&str] = &[
    "CLIENT <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "CACHING (YES|NO)",
    "    Enable/disable tracking of the keys for next command in OPTIN/OPTOUT modes.",
    "CAPA <capability> [<capability> ...]",
    "    Has no effect: no capability changes a reply.",
    "GETREDIR",
    "    Return the client ID we are redirecting to when tracking is enabled.",
    "GETNAME",
    "    Return the name of the current connection.",
    "ID",
    "    Return the ID of the current connection.",
    "INFO",
    "    Return information about the current client connection.",
    "KILL <ip:port>",
    "    Kill connection made from <ip:port>.",
    "KILL <option> <value> [<option> <value> [...]]",
    "    Kill connections. Options are ID, ADDR, LADDR, TYPE, USER, MAXAGE, SKIPME (YES|NO).",
    "LIST [<option> <value> [...] | ID <id> [<id> ...]]",
    "    Return information about client connections. Options are those of KILL.",
    "REPLY (ON|OFF|SKIP)",
    "    Control the replies sent to the current connection.",
    "PAUSE <timeout> [WRITE|ALL]",
    "    Delay data commands for <timeout> milliseconds.",
    "SETINFO (LIB-NAME|LIB-VER) <value>",
    "    Record the name or version of the client library.",
    "SETNAME <name>",
    "    Assign the name <name> to the current connection.",
    "TRACKING (ON|OFF) [REDIRECT <id>] [BCAST] [PREFIX <prefix> [...]]",
    "         [OPTIN] [OPTOUT] [NOLOOP]",
    "    Control server assisted client side caching.",
    "TRACKINGINFO",
    "    Report tracking status for the current connection.",
    "UNBLOCK <clientid> [TIMEOUT|ERROR]",
    "    Interrupt a blocked client, with its timeout reply or with an error.",
    "UNPAUSE",
    "    End a pause.",
    "NO-EVICT (ON|OFF)",
    "    Has no effect: connections are never evicted.",
    "NO-TOUCH (ON|OFF)",
    "    Only sets a flag: access times are not recorded.",
    "HELP",
    "    Prints this help.",
];

/// Returns the `flags` field of CLIENT LIST.
fn flags(info: &ClientInfo, tracking: &Option<Mode>) -> String {
    let letter = |is_set: bool, letter: &'static str| if is_set { letter } else { "" };
    let letters = letter(info.is_monitor, "O").to_owned()
        + letter(info.is_subscribed(), "P")
        + letter(info.queued.is_some(), "x")
        + letter(info.blocked_keys.is_some(), "b")
        + &caching::letters(tracking)
        + letter(info.is_readonly, "r")
        + letter(info.is_no_touch, "T");
    if letters.is_empty() { "N".to_owned() } else { letters }
}
