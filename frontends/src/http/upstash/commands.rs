//! Parses the commands of a request, from its JSON body or its URL.

use std::collections::VecDeque;

use bytes::Bytes;
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::{Flags, lookup};

use super::entries::Entries;
use crate::http::handlers::command::parse::{self, Parsed, Parser};
use crate::http::message::error::Failure;

const NOT_ONE: &str = "the body must be one command; send a list of commands to /upstash/pipeline";
const NOT_A_LIST: &str = r#"the body must be a list of commands such as [["SET","k","v"]]"#;

/// Where the commands of a request are.
pub(super) enum CommandSource {
    /// The body is one command.
    Single,
    /// The body is a list of independent commands.
    Pipeline,
    /// The body is a list of commands that run atomically.
    Transaction,
    /// The command is `words`, then the body unless it is empty, then `options`.
    Url { words: Vec<Bytes>, options: Vec<Bytes> },
}

impl CommandSource {
    /// Returns whether a URL names an administrative command. Some change the node only through an
    /// argument, such as ACL LOG RESET.
    pub(super) fn is_administrative(&self) -> bool {
        let Self::Url { words, .. } = self else { return false };
        // A subcommand outside the path counts as any of them.
        lookup(&words[0]).is_some_and(|spec| {
            let named = words.get(1).and_then(|name| spec.subcommand(name));
            let mut possible = named.map_or(spec.subcommands, std::slice::from_ref).iter();
            spec.flags.contains(Flags::ADMIN) || possible.any(|it| it.flags.contains(Flags::ADMIN))
        })
    }
}

/// Returns the commands to run, and how their outcomes become the entries of the response.
pub(super) fn parse(
    source: &CommandSource,
    body: &[u8],
    max_value_bytes: usize,
) -> Result<(Parsed, Entries), Failure> {
    let is_list = matches!(source, CommandSource::Pipeline | CommandSource::Transaction);
    let mut parser = Parser::new(max_value_bytes, is_list).lenient();
    let mut refusals = VecDeque::new();
    match source {
        CommandSource::Single => match parse::array(body)? {
            (json, false) => parser.add(json)?,
            (_, true) => return Err(invalid(NOT_ONE)),
        },
        CommandSource::Url { words, options } => {
            let value = Some(body).filter(|body| !body.is_empty());
            let [words, options] = [words, options].map(|list| list.iter().map(Bytes::as_ref));
            parser.add_words(&words.chain(value).chain(options).collect::<Vec<_>>())?;
        }
        // Clients put unrelated calls into one pipeline, so a bad command fails alone.
        CommandSource::Pipeline => {
            for (position, command) in list(body)?.into_iter().enumerate() {
                let Err(failure) = parser.add(command) else { continue };
                if !parser.skip() {
                    return Err(failure);
                }
                let error = Reply::error(format!("ERR {}", failure.describe().2));
                refusals.push_back((position, error));
            }
        }
        CommandSource::Transaction => {
            let (mut parser, commands) = (parser.atomic(), list(body)?);
            commands.iter().try_for_each(|command| parser.add(command))?;
            return Ok((parser.finish()?, Entries::of_transaction(commands.len())));
        }
    }
    Ok((parser.finish()?, Entries::with_refusals(refusals)))
}

/// Splits a list of arrays. It may be empty: the Python client sends an empty pipeline.
fn list(body: &[u8]) -> Result<Vec<&[u8]>, Failure> {
    let commands = parse::split(parse::array(body)?.0)?;
    let commands: Vec<_> = commands.into_iter().map(|it| it.get().as_bytes()).collect();
    if commands.iter().any(|command| !command.starts_with(b"[")) {
        return Err(invalid(NOT_A_LIST));
    }
    Ok(commands)
}

fn invalid(message: &str) -> Failure {
    Failure::Invalid("invalid_body", message.to_owned())
}
