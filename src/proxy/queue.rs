//! The commands that a client has sent and that are not answered.
//!
//! A request has all of them, up to a size. The node decides which of them share a sync, and
//! answers that prefix. Only a command that the proxy itself must follow is sent apart.

use std::collections::VecDeque;

use bytes::{Buf, BytesMut};
use raftkv_storage::keyspace::command::{Spec, lookup};

/// A request ends before it exceeds this size, which is that of a node's batch.
const REQUEST_BYTES_MAX: usize = 1 << 20;
/// An empty queue keeps at most this much memory for the bytes, and for the list of its commands.
pub(crate) const IDLE_BYTES_MAX: usize = 2 << 10;

/// The class of a command, which decides how the proxy groups and follows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// It runs in the store.
    Data,
    /// It may wait for another client or node, as BLPOP and WAIT do.
    Waiting,
    Subscription,
    /// AUTH, HELLO or RESET.
    Login,
    Multi,
    /// Any other command that the node's frontend answers, or one that this release does not know.
    Session,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Command {
    pub(crate) bytes: usize,
    pub(crate) kind: Kind,
    pub(crate) may_write: bool,
    /// False if it acts on one node, or has an effect that no record covers.
    pub(crate) is_repeatable: bool,
    /// Whether it reports the subscribers of the cluster, as PUBSUB does.
    pub(crate) counts_subscribers: bool,
    /// Whether it runs a script, which can take long on a healthy cluster.
    pub(crate) has_script: bool,
}

impl Command {
    /// Returns whether two commands may be in one request. The proxy keeps a login that has
    /// succeeded, and follows the confirmations of subscriptions. A command that cannot be repeated
    /// would end the connection in a failover, even if the node had not reached it.
    fn joins(self, next: Self) -> bool {
        let is_apart = |it: Self| it.kind == Kind::Login || !it.is_repeatable;
        let subscribes = |it: Self| it.kind == Kind::Subscription;
        !is_apart(self) && !is_apart(next) && subscribes(self) == subscribes(next)
    }

    fn is_data(self) -> bool {
        matches!(self.kind, Kind::Data | Kind::Waiting)
    }

    fn new(bytes: usize, words: &[&[u8]]) -> Self {
        // A newer node may know the command, and records it like any write. Libraries also send
        // unknown commands to find out what the server supports.
        let unknown = Self {
            bytes,
            kind: Kind::Session,
            may_write: true,
            is_repeatable: true,
            counts_subscribers: false,
            has_script: false,
        };
        let Some((spec, args)) =
            words.split_first().and_then(|(it, args)| Some((lookup(it)?, args)))
        else {
            return unknown;
        };
        if !spec.is_session() {
            let waits = spec.accepts(args.len()) && spec.block_timeout_ms(args).is_some();
            let kind = if waits { Kind::Waiting } else { Kind::Data };
            return Self {
                kind,
                may_write: spec.is_write(),
                has_script: spec.is_scripting(),
                ..unknown
            };
        }
        let resolved = args.first().and_then(|name| spec.subcommand(name)).unwrap_or(spec);
        let (kind, is_repeatable) = (session_kind(spec), is_repeatable(resolved));
        let (may_write, counts_subscribers) = (spec.name == "exec", spec.name == "pubsub");
        Self { bytes, kind, may_write, is_repeatable, counts_subscribers, has_script: false }
    }
}

fn session_kind(spec: &Spec) -> Kind {
    match spec.name {
        "wait" | "waitaof" => Kind::Waiting,
        "auth" | "hello" | "reset" => Kind::Login,
        "multi" => Kind::Multi,
        name if name.ends_with("subscribe") => Kind::Subscription,
        _ => Kind::Session,
    }
}

fn is_repeatable(resolved: &Spec) -> bool {
    let is_local = matches!(resolved.name, "sync" | "psync" | "replconf")
        || resolved.name.starts_with("ft.cursor");
    !resolved.changes_server() && !is_local
}

/// The first commands of the queue, which form one request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Group {
    pub(crate) commands: usize,
    /// The total size, and the properties of any or all commands. The kind and `has_script` are
    /// those of the first.
    pub(crate) whole: Command,
    /// Whether each command has one reply, and none changes the session.
    pub(crate) has_only_data: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Queue {
    bytes: BytesMut,
    commands: VecDeque<Command>,
}

impl Queue {
    pub(crate) fn push(&mut self, encoded: &[u8], words: &[&[u8]]) {
        self.bytes.extend_from_slice(encoded);
        self.commands.push_back(Command::new(encoded.len(), words));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.bytes.len() + self.commands.len() * size_of::<Command>()
    }

    /// Returns the next request, of at most `window` commands.
    pub(crate) fn group(&self, window: usize) -> Option<Group> {
        let first = *self.commands.front()?;
        let mut group = Group { commands: 1, whole: first, has_only_data: first.is_data() };
        for next in self.commands.iter().take(window).skip(1) {
            if !first.joins(*next) || group.whole.bytes + next.bytes > REQUEST_BYTES_MAX {
                break;
            }
            let whole = &mut group.whole;
            whole.bytes += next.bytes;
            whole.may_write |= next.may_write;
            whole.counts_subscribers |= next.counts_subscribers;
            group.has_only_data &= next.is_data();
            group.commands += 1;
        }
        Some(group)
    }

    /// Returns how many of the first `window` commands precede one that may wait. Within a
    /// transaction none does. `is_in_multi` tells whether the first command is in one.
    pub(crate) fn before_waiting(&self, window: usize, mut is_in_multi: bool) -> usize {
        let runs_at_once = |it: &&Command| {
            let is_exec = it.kind == Kind::Session && it.may_write;
            is_in_multi = it.kind == Kind::Multi || is_in_multi && !is_exec;
            is_in_multi || it.kind != Kind::Waiting
        };
        self.commands.iter().take(window).take_while(runs_at_once).count()
    }

    /// Returns the first commands, each with its encoding.
    pub(crate) fn first(&self, count: usize) -> impl Iterator<Item = (Command, &[u8])> {
        self.commands.iter().take(count).scan(0, |start, command| {
            *start += command.bytes;
            Some((*command, &self.bytes[*start - command.bytes..*start]))
        })
    }

    pub(crate) fn encoded(&self, group: Group) -> &[u8] {
        &self.bytes[..group.whole.bytes]
    }

    pub(crate) fn remove(&mut self, count: usize) {
        self.bytes.advance(self.commands.drain(..count).map(|command| command.bytes).sum());
    }

    /// Replaces the encoding of the first command of a request by an equivalent one.
    pub(crate) fn replace_first(&mut self, group: &mut Group, encoded: &[u8]) {
        let Some(first) = self.commands.front_mut() else { return };
        let replaced = std::mem::replace(&mut first.bytes, encoded.len());
        group.whole.bytes = group.whole.bytes - replaced + encoded.len();
        self.bytes = BytesMut::from_iter(encoded.iter().chain(&self.bytes[replaced..]));
    }

    pub(crate) fn shrink(&mut self) {
        shrink(&mut self.bytes);
        if self.is_empty() {
            self.commands.shrink_to(IDLE_BYTES_MAX / size_of::<Command>());
        }
    }
}

/// Frees an empty buffer that has grown.
pub(crate) fn shrink(buffer: &mut BytesMut) {
    // The capacity excludes the consumed start of the allocation, until that is reclaimed.
    if buffer.is_empty() && buffer.try_reclaim(IDLE_BYTES_MAX + 1) {
        *buffer = BytesMut::new();
    }
}
