//! Read report: tells client-side caching where in the log a request ran, and which keys its
//! scripts read.
//!
//! The node that runs a request appends the report to its replies, if the batch
//! [asks for one](super::batch::Batch::ask_for_read_report). So the report takes every path that
//! the replies take, also from the leader to a follower. It is never logged. A retried write and an
//! older release give none, and the receiver must then assume the worst.

use bytes::Bytes;

use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::primitives::varint;
use crate::keyspace::spec::command::Spec;
use crate::keyspace::spec::flags::Flags;
use crate::types::Index;

/// The most bytes of a request's accesses, and the overhead of one. A longer list is omitted.
const ACCESS_BYTES_MAX: usize = 1 << 20;
const ACCESS_COST_BYTES: usize = 48;

/// How a command uses a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccessKind {
    /// A read-only command reads it.
    Read,
    /// A command may change it.
    Write,
    /// A command without keys may change any key. The key of the access is empty.
    WriteAny,
}

/// A kind is encoded as its position here.
const KINDS: [AccessKind; 3] = [AccessKind::Read, AccessKind::Write, AccessKind::WriteAny];

/// One use of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Access {
    /// The position of the command in its request. The calls of a script have that of the script.
    pub command: usize,
    /// How the key is used.
    pub kind: AccessKind,
    /// The name of the key. Client-side caching ignores its database.
    pub key: Bytes,
}

impl Access {
    /// Returns the accesses of a command in order, as far as its arguments show them. A script may
    /// read its declared keys both before and after it changes any key.
    pub fn of_command<'a>(
        command: usize,
        spec: &'a Spec,
        args: &'a [&'a [u8]],
        may_write: bool,
    ) -> impl Iterator<Item = Self> + 'a {
        let keys = move |kind, is_used: bool| {
            let keys = is_used.then(|| spec.keys(args)).into_iter().flatten();
            keys.filter_map(|at| args.get(at)).map(move |key| Self {
                command,
                kind,
                key: Bytes::copy_from_slice(key),
            })
        };
        let is_script = spec.is_scripting();
        let is_keyless = spec.keys(args).next().is_none() && !spec.flags.contains(Flags::PUBSUB);
        let any = Self { command, kind: AccessKind::WriteAny, key: Bytes::new() };
        keys(AccessKind::Read, is_script)
            .chain((may_write && (is_script || is_keyless)).then_some(any))
            .chain(keys(AccessKind::Write, may_write && !is_script))
            .chain(keys(AccessKind::Read, Self::may_read(spec)))
    }

    /// Returns whether the reply to a command may be cached. PFCOUNT is read-only, but may write.
    #[must_use]
    pub fn may_read(spec: &Spec) -> bool {
        !spec.is_session()
            && (spec.is_scripting() || !spec.is_write() || spec.flags.contains(Flags::READONLY))
    }
}

/// The accesses of a request that runs on a fork.
#[derive(Debug, Default)]
pub(super) struct AccessLog {
    /// The position of the running command.
    pub(super) command: usize,
    list: Vec<Access>,
    bytes: usize,
}

impl AccessLog {
    pub(super) fn record(&mut self, spec: &Spec, args: &[&[u8]], has_written: bool) {
        for access in Access::of_command(self.command, spec, args, has_written) {
            if self.bytes > ACCESS_BYTES_MAX {
                return;
            }
            self.bytes += ACCESS_COST_BYTES + access.key.len();
            self.list.push(access);
        }
    }

    /// Returns the accesses, unless there were too many.
    pub(super) fn finish(self) -> Option<Vec<Access>> {
        (self.bytes <= ACCESS_BYTES_MAX).then_some(self.list)
    }
}

/// The place of a request in the log, and the keys that it has used.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReadReport {
    /// The request saw every entry up to this one. It may have seen later ones.
    pub index: Index,
    /// Whether its writes are in the entry after `index`.
    pub has_entry: bool,
    /// Its accesses in order, if it ran on a fork, as scripts do.
    pub accesses: Option<Vec<Access>>,
}

impl ReadReport {
    /// Returns the report of a request that saw the entries up to `index`.
    #[must_use]
    pub fn after(index: Index) -> Self {
        Self { index, ..Self::default() }
    }

    /// Records that the request's writes are in the entry at `index`.
    pub fn set_entry(&mut self, index: Index) {
        (self.index, self.has_entry) = (index - 1, true);
    }

    /// Appends the report to a request's replies.
    pub fn append_to(&self, replies: &mut Vec<Reply>) {
        let mut bytes = self.index.to_le_bytes().to_vec();
        bytes.extend([self.has_entry, self.accesses.is_some()].map(u8::from));
        for Access { command, kind, key } in self.accesses.iter().flatten() {
            bytes.push(KINDS.iter().position(|it| it == kind).expect("every kind is listed") as u8);
            varint::put(&mut bytes, *command);
            varint::put_bytes(&mut bytes, key);
        }
        replies.push(Reply::ReadReport(bytes.into()));
    }

    /// Returns whether a reply is a report.
    #[must_use]
    pub fn is_report(reply: &Reply) -> bool {
        matches!(reply, Reply::ReadReport(_))
    }

    /// Removes the report from the end of a request's replies, if there is one.
    pub fn take_from(replies: &mut Vec<Reply>) -> Option<Self> {
        let Reply::ReadReport(bytes) = replies.pop_if(|reply| Self::is_report(reply))? else {
            return None;
        };
        Self::decode(&bytes)
    }

    fn decode(bytes: &Bytes) -> Option<Self> {
        let (index, rest) = bytes.split_first_chunk()?;
        let (&[has_entry, has_accesses], mut rest) = rest.split_first_chunk()?;
        let mut accesses = Vec::new();
        while let Some((kind, tail)) = rest.split_first() {
            let (command, tail) = varint::take(tail).ok()?;
            let (length, tail) = varint::take(tail).ok()?;
            let (key, tail) = tail.split_at_checked(length)?;
            let kind = *KINDS.get(usize::from(*kind))?;
            accesses.push(Access { command, kind, key: bytes.slice_ref(key) });
            rest = tail;
        }
        let (index, has_entry) = (Index::from_le_bytes(*index), has_entry != 0);
        Some(Self { index, has_entry, accesses: (has_accesses != 0).then_some(accesses) })
    }
}
