//! Small session commands: RESET, PING, SELECT, TIME and LOLWUT.

use std::time::{SystemTime, UNIX_EPOCH};

use raftkv_storage::keyspace::{DbIndex, Reply};

use super::outcome::Outcome;
use super::{caching, monitor};
use crate::resp::codec::encode::Protocol;
use crate::resp::codec::scanner;
use crate::resp::errors;
use crate::resp::session::transaction::Transaction;
use crate::resp::session::{ReplyMode, Session};
use crate::resp::shared::ServerState;
use crate::resp::shared::registry::Client;

/// RESET: restores the initial session state. It replies even after CLIENT REPLY OFF, but not after
/// CLIENT REPLY SKIP.
pub(super) async fn reset(session: &mut Session, shared: &ServerState, client: &Client) -> Outcome {
    while shared.broker.with_table(|table| table.remove_any(client.id)) {
        tokio::task::coop::consume_budget().await;
    }
    if std::mem::take(&mut session.is_subscribed) {
        client.mailbox.clear();
        shared.directory.synced().await;
    }
    monitor::stop(session, shared, client);
    session.db = DbIndex::ZERO;
    session.login.reset();
    session.refresh_login(shared, client);
    caching::stop(session, shared, client);
    (session.transaction, session.is_readonly) = (Transaction::default(), false);
    let was_off = session.reply_mode == ReplyMode::Off;
    (session.protocol, session.reply_mode) = (Protocol::default(), ReplyMode::On);
    let mut info = client.info();
    info.name.clear();
    info.is_no_touch = false;
    info.protocol = session.protocol;
    let reply = Reply::Simple("RESET");
    if was_off { Outcome::Always(reply) } else { Outcome::Reply(reply) }
}

pub(super) fn ping(session: &Session, args: &[&[u8]]) -> Reply {
    match args {
        [_, _, ..] => errors::wrong_arity("ping"),
        _ if session.is_in_subscribed_mode() => {
            let text = args.first().copied().unwrap_or_default();
            Reply::Array(vec![Reply::bulk("pong"), Reply::bulk(text)])
        }
        [] => Reply::Simple("PONG"),
        [text] => Reply::bulk(text),
    }
}

/// SELECT. Dispatch has checked the feature level.
pub(super) fn select(session: &mut Session, database: &[u8]) -> Reply {
    DbIndex::parse(database).map(|db| session.db = db).err().unwrap_or(Reply::Ok)
}

/// TIME: this node's local clock.
pub(super) fn time() -> Reply {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let text = |number: u64| Reply::bulk(number.to_string());
    Reply::Array(vec![text(now.as_secs()), text(u64::from(now.subsec_micros()))])
}

/// LOLWUT: draws a picture without arguments, or for `VERSION 5` or `VERSION 6`, the versions for
/// which Redis 7 has one. Otherwise it prints only the version.
pub(super) fn lolwut(redis_version: &str, version: &str, args: &[&[u8]]) -> Reply {
    let line = Reply::Verbatim(format!("Redis ver. {redis_version}\n").into());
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
    Reply::Verbatim(format!("{art}\nRedis ver. {redis_version}, raftkv {version}\n").into())
}
