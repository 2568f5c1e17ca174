//! The replies in an entry with effects, which every replica records for a retry of its request.
//!
//! From feature level 7 the entry omits the long replies of plain commands. It holds the commands,
//! even if they only read, and each replica computes their replies when it applies them.
//!
//! ```text
//! omitted = (command u32 | offset u32 | seed u64)*          ascending
//! ```
//!
//! `command` counts the entry's commands, and `offset` is the place in the encoded replies.

use bytes::{Buf, Bytes};

use crate::keyspace::db::dedup::REPLY_BYTES_MAX;
use crate::keyspace::db::scratch;
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::primitives::{reply_codec, varint};

/// A reply that the entry omits, and that each replica computes at apply.
#[derive(Clone, Copy, Debug)]
pub(super) struct Omitted {
    pub(super) command: u32,
    /// On the leader, the reply's index among the replies. At apply, its offset in their encoding.
    pub(super) place: u32,
    pub(super) seed: u64,
}

/// Returns the encodings of the replies that are not omitted, and of the list of the others.
pub(super) fn encode(replies: &[Reply], omitted: &[Omitted]) -> (Bytes, Bytes) {
    let (mut logged, mut list) = (Vec::new(), Vec::new());
    let mut omitted = omitted.iter().peekable();
    varint::put(&mut logged, replies.len());
    for (place, reply) in (0..).zip(replies) {
        if let Some(Omitted { command, seed, .. }) = omitted.next_if(|it| it.place == place) {
            list.extend(command.to_le_bytes());
            list.extend((logged.len() as u32).to_le_bytes());
            list.extend(seed.to_le_bytes());
        } else {
            reply_codec::put(reply, &mut logged);
        }
    }
    (logged.into(), list.into())
}

/// Completes the replies of an entry while its commands run. Malformed input causes no panic.
pub(super) struct LoggedReplies<'a> {
    logged: &'a [u8],
    omitted: &'a [u8],
    /// The number of commands so far, and how many bytes of `logged` were copied to `output`.
    commands: u32,
    copied: usize,
    weight: usize,
    output: Vec<u8>,
}

impl<'a> LoggedReplies<'a> {
    pub(super) fn new(logged: &'a [u8], omitted: &'a [u8]) -> Self {
        Self { logged, omitted, commands: 0, copied: 0, weight: 0, output: Vec::new() }
    }

    /// Counts a command. If its reply is omitted, pass that to [`LoggedReplies::insert`].
    pub(super) fn next_command(&mut self) -> Option<Omitted> {
        let mut input = self.omitted;
        let command = input.try_get_u32_le().ok()?;
        self.commands += 1;
        if command != self.commands - 1 {
            return None;
        }
        let (place, seed) = (input.try_get_u32_le().ok()?, input.try_get_u64_le().ok()?);
        self.omitted = input;
        Some(Omitted { command, place, seed })
    }

    pub(super) fn insert(&mut self, omitted: Omitted, reply: &Reply) {
        self.weight += scratch::weight(reply);
        if self.weight > REPLY_BYTES_MAX {
            *self = Self::new(&[], &[]);
            return;
        }
        let end = (omitted.place as usize).clamp(self.copied, self.logged.len());
        self.output.extend_from_slice(&self.logged[self.copied..end]);
        self.copied = end;
        reply_codec::put(reply, &mut self.output);
    }

    /// Returns the encoding of all replies.
    pub(super) fn finish(mut self) -> Bytes {
        let rest = &self.logged[self.copied..];
        self.output.reserve_exact(rest.len());
        self.output.extend_from_slice(rest);
        self.output.into_boxed_slice().into()
    }
}
