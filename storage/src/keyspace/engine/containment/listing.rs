//! Lists the commands of a log entry by position, and replaces some of them by errors.
//!
//! The replacement is part of what a [skip](super::skip) does, so it cannot change within a feature
//! level.

use std::ops::Range;

use bytes::Bytes;

use crate::keyspace::commands::internal::serve::SERVE;
use crate::keyspace::commands::internal::users::DENY_WRITE;
use crate::keyspace::engine::entry::{Commands, NEXT_PART, Prelude, decode};
use crate::keyspace::primitives::number::parse_u64;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::primitives::varint;
use crate::keyspace::spec::args::Args;
use crate::keyspace::spec::command::Spec;

/// The part that a command plays in its entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// The `serve` marker. It says whether the request is a transaction.
    Marker { is_transaction: bool },
    /// The call of a blocked client.
    Blocked,
    /// A command of the entry's request.
    Own,
}

#[derive(Debug)]
pub(super) struct Listed {
    pub(super) spec: &'static Spec,
    pub(super) role: Role,
    /// The bytes of its ID and its arguments in the payload.
    span: Range<usize>,
}

impl Listed {
    pub(super) fn args<'a>(&self, payload: &'a [u8]) -> Args<'a> {
        let mut args = Args::default();
        let _ = Commands::new(&payload[self.span.clone()]).next(&mut args);
        args
    }
}

/// Lists the commands of an entry, up to the first malformed one.
pub(super) fn list(payload: &[u8]) -> Vec<Listed> {
    let Ok((_, mut commands)) = decode(payload) else { return Vec::new() };
    let (mut listed, mut args, mut blocked) = (Vec::new(), Args::default(), 0);
    while commands.prelude().is_ok() {
        let start = payload.len() - commands.rest.len();
        let Ok(Some(spec)) = commands.next(&mut args) else { break };
        let role = if spec.id == SERVE {
            blocked = parse_u64(args.at(0)).unwrap_or(0);
            Role::Marker { is_transaction: args.len() > 1 }
        } else if blocked > 0 {
            blocked -= 1;
            Role::Blocked
        } else {
            Role::Own
        };
        listed.push(Listed { spec, role, span: start..payload.len() - commands.rest.len() });
    }
    listed
}

/// Returns the payload in which each command with a `replacement` only returns that error.
pub(super) fn replace(
    payload: &[u8],
    listed: &[Listed],
    replacement: impl Fn(usize, Role) -> Option<Reply>,
) -> Bytes {
    let (mut output, mut copied) = (Vec::with_capacity(payload.len()), 0);
    for (position, Listed { role, span, .. }) in listed.iter().enumerate() {
        if !matches!(role, Role::Marker { .. })
            && let Some(Reply::Error(text)) = replacement(position, *role)
        {
            output.extend_from_slice(&payload[copied..span.start]);
            output.extend(DENY_WRITE.to_le_bytes());
            varint::put(&mut output, 1);
            varint::put_bytes(&mut output, &text);
            copied = span.end;
        }
    }
    output.extend_from_slice(&payload[copied..]);
    output.into()
}

/// Returns whether an entry holds the effects of requests that ran on the leader's fork.
pub(super) fn has_effects(payload: &[u8]) -> bool {
    decode(payload).is_ok_and(|(_, mut it)| it.prelude().is_ok_and(|it| it.effects.is_some()))
}

/// Returns an entry with effects, without its commands and its recorded replies. The deduplication
/// IDs stay, so that a retry learns only that its outcome is unknown, and cannot overtake a later
/// request of its client.
pub(super) fn without_effects(payload: &[u8]) -> Bytes {
    let Ok((header, commands)) = decode(payload) else { return Bytes::copy_from_slice(payload) };
    let mut output = payload[..payload.len() - commands.rest.len()].to_vec();
    for (part, dedup_id) in commands.dedup_ids().enumerate() {
        if part > 0 {
            output.extend(NEXT_PART.to_le_bytes());
            output.extend(header.seed.to_le_bytes());
        }
        Prelude { dedup_id, effects: Some(&[]), ..Prelude::default() }.encode(&mut output);
    }
    output.into()
}
