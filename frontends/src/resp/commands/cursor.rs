//! FT.CURSOR subcommands.

use raftkv_storage::keyspace::Reply;

use super::help::help;
use super::outcome::{Outcome, integer};
use crate::resp::codec::scanner;
use crate::resp::errors;
use crate::resp::session::Session;
use crate::resp::shared::ServerState;
use crate::resp::shared::cursors::PagingOptions;

/// `args` follow the subcommand.
pub(super) async fn run(
    shared: &ServerState,
    session: &Session,
    subcommand: &str,
    args: &[&[u8]],
) -> Outcome {
    let cursors = &shared.cursors;
    let run = async {
        Ok::<_, Reply>(match (subcommand, args) {
            ("read", [index, id, rest @ ..]) => {
                let (owner, id) = (session.cursor_owner(index)?, parse_unsigned(id)?);
                let page = cursors.read(&owner, id, options(rest)?, session.protocol);
                Outcome::Large(page.await?)
            }
            ("del", [index, id]) => {
                cursors.close(&session.cursor_owner(index)?, parse_unsigned(id)?)?;
                Reply::Ok.into()
            }
            ("gc", [_] | [_, _]) => integer(cursors.sweep()).into(),
            ("help", _) => help(HELP).into(),
            _ => errors::syntax().into(),
        })
    };
    run.await.unwrap_or_else(Outcome::Reply)
}

/// Parses the options of READ. redis-py may send MAXIDLE, and repeats the PARAMS of the query.
fn options(mut args: &[&[u8]]) -> Result<PagingOptions, Reply> {
    let (mut rows, mut idle_ms) = (None, None);
    while let [name, value, rest @ ..] = args {
        let is = |option: &str| name.eq_ignore_ascii_case(option.as_bytes());
        args = rest;
        if is("count") {
            rows = Some(parse_unsigned(value)?);
        } else if is("maxidle") {
            idle_ms = Some(milliseconds(value).ok_or_else(errors::not_an_integer)?);
        } else if is("params") {
            args = rest.get(parse_unsigned::<usize>(value)?..).ok_or_else(errors::syntax)?;
        } else {
            return Err(errors::syntax());
        }
    }
    if args.is_empty() { Ok((rows, idle_ms)) } else { Err(errors::syntax()) }
}

/// Accepts a fraction, as FT.AGGREGATE does.
fn milliseconds(text: &[u8]) -> Option<usize> {
    let ms = str::from_utf8(text).ok()?.parse::<f64>().ok()?;
    (ms >= 0.0).then(|| ms.ceil() as usize)
}

fn parse_unsigned<T: TryFrom<i64>>(text: &[u8]) -> Result<T, Reply> {
    scanner::integer(text).and_then(|it| it.try_into().ok()).ok_or_else(errors::not_an_integer)
}

const HELP: &[&str] = &[
    "FT.CURSOR <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "READ <index> <id> [COUNT <rows>] [MAXIDLE <milliseconds>]",
    "    Return the next page, and the ID, which is 0 after the last page.",
    "DEL <index> <id>",
    "    Close a cursor before its last page.",
    "GC <index>",
    "    Free all cursors that have timed out, and return their number.",
    "HELP",
    "    Prints this help.",
];
