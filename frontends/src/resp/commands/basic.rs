//! Small session commands: RESET, PING, SELECT, TIME, LOLWUT and FUNCTION.

use std::time::{SystemTime, UNIX_EPOCH};

use raftkv_storage::keyspace::Reply;

use super::help::help;
use super::outcome::Outcome;
use super::{caching, info};
use crate::resp::codec::encode::Protocol;
use crate::resp::codec::scanner;
use crate::resp::errors;
use crate::resp::session::transaction::Transaction;
use crate::resp::session::{ReplyMode, Session};
use crate::resp::shared::Shared;
use crate::resp::shared::registry::Client;

/// RESET: restores the initial session state. It replies even after CLIENT REPLY OFF, but not after
/// CLIENT REPLY SKIP.
pub(super) fn reset(session: &mut Session, shared: &Shared, client: &Client) -> Outcome {
    caching::stop(session, shared, client);
    (session.transaction, session.is_readonly) = (Transaction::default(), false);
    let was_off = session.reply_mode == ReplyMode::Off;
    (session.protocol, session.reply_mode) = (Protocol::default(), ReplyMode::On);
    let mut info = client.info();
    info.name.clear();
    info.protocol = session.protocol;
    let reply = Reply::Simple("RESET");
    if was_off { Outcome::Always(reply) } else { Outcome::Reply(reply) }
}

pub(super) fn ping(args: &[&[u8]]) -> Outcome {
    match args {
        [] => Reply::Simple("PONG"),
        [text] => Reply::bulk(text),
        _ => errors::wrong_arity("ping"),
    }
    .into()
}

/// A cluster has one database.
pub(super) fn select(database: &[u8]) -> Reply {
    match scanner::integer(database) {
        Some(0) => Reply::Ok,
        Some(number) if i32::try_from(number).is_err() => Reply::beyond_32_bits(),
        Some(_) => Reply::error("ERR SELECT is not allowed in cluster mode"),
        None => errors::not_an_integer(),
    }
}

/// TIME: this node's local clock.
pub(super) fn time() -> Reply {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let text = |number: u64| Reply::bulk(number.to_string());
    Reply::Array(vec![text(now.as_secs()), text(u64::from(now.subsec_micros()))])
}

/// LOLWUT: draws a picture without arguments, or for `VERSION 5` or `VERSION 6`, the versions for
/// which Redis 7 has one. Otherwise it prints only the version.
pub(super) fn lolwut(version: &str, args: &[&[u8]]) -> Reply {
    let line = Reply::Verbatim(format!("Redis ver. {}\n", info::REDIS_VERSION).into());
    let mut options = args.iter();
    let is_version = |word: &&[u8]| word.eq_ignore_ascii_case(b"version");
    if let (Some(_), Some(number)) =
        (options.next().filter(|word| is_version(word)), options.next())
    {
        let Some(number) = scanner::integer(number) else { return errors::not_an_integer() };
        // Redis reads a number of 64 bits and keeps 32 of them.
        let sizes = match number as u32 {
            5 => 3,
            6 => 2,
            _ => return line,
        };
        if options.take(sizes).any(|size| scanner::integer(size).is_none()) {
            return errors::not_an_integer();
        }
    } else if !args.is_empty() {
        return line;
    }
    let art = "
      o---------o
     / \\       / \\      three of us,
    o   \\     /   o     or five:
     \\   \\   /   /      what most of us remember
      \\   \\ /   /       is what happened
       o---o---o
";
    Reply::Verbatim(format!("{art}\nRedis ver. {}, raftkv {version}\n", info::REDIS_VERSION).into())
}

/// FUNCTION: behaves as if none were loaded, so that test suites can call FUNCTION FLUSH.
pub(super) fn function(subcommand: &str, args: &[&[u8]]) -> Reply {
    match (subcommand, args.get(1..).unwrap_or_default()) {
        ("flush", []) => Reply::Ok,
        ("flush", [mode])
            if mode.eq_ignore_ascii_case(b"sync") || mode.eq_ignore_ascii_case(b"async") =>
        {
            Reply::Ok
        }
        ("flush", [_, _, ..]) => Reply::unknown_subcommand_or_arity("function", args[0]),
        ("flush", _) => Reply::error("ERR FUNCTION FLUSH only supports SYNC|ASYNC option"),
        ("list", [] | [_, _, ..]) => Reply::Array(Vec::new()),
        ("list", [word]) if word.eq_ignore_ascii_case(b"withcode") => Reply::Array(Vec::new()),
        ("list", [word]) => Reply::error_quoting("ERR Unknown argument ", word, ""),
        ("stats", _) => Reply::Map(vec![
            (Reply::bulk("running_script"), Reply::Null),
            (Reply::bulk("engines"), Reply::Map(Vec::new())),
        ]),
        ("help", _) => help(&[
            "FUNCTION <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
            "FLUSH [ASYNC|SYNC]",
            "    Does nothing: there are no functions.",
            "LIST",
            "    Return an empty list.",
            "STATS",
            "    Report that no function is running.",
            "HELP",
            "    Prints this help.",
        ]),
        ("kill", _) => Reply::error("NOTBUSY No scripts in execution right now."),
        _ => Reply::error("ERR functions are not supported"),
    }
}
