//! The keys that a client may have cached. The node that tracks them cannot invalidate them once it
//! has failed, so the proxy does.

use std::collections::BTreeSet;

use bytes::BytesMut;
use raftkv_storage::keyspace::command::{Access, lookup};

use crate::protocol::put_command;
use crate::values::strings;

/// Beyond this size the keys are dropped, and a move invalidates the whole cache.
const BYTES_MAX: usize = 4 << 20;
const KEY_COST_BYTES: usize = 64;

/// A superset of the cached keys.
#[derive(Debug, Default)]
pub(crate) struct CachedKeys {
    keys: BTreeSet<Box<[u8]>>,
    pub(crate) bytes: usize,
    may_have_any_key: bool,
    opt_in: OptIn,
}

/// The reach of CLIENT CACHING: the next command other than CLIENT, or the next transaction.
#[derive(Debug, Default)]
struct OptIn {
    is_pending: bool,
    is_in_multi: bool,
}

impl OptIn {
    /// Follows a command, and returns whether CLIENT CACHING may apply to it.
    fn next(&mut self, name: &str, args: &[&[u8]]) -> bool {
        let applies = self.is_pending;
        match name {
            "client" => {
                self.is_pending |=
                    args.first().is_some_and(|it| it.eq_ignore_ascii_case(b"caching"));
            }
            "multi" => self.is_in_multi = true,
            "exec" | "discard" | "reset" => *self = Self::default(),
            _ => self.is_pending &= self.is_in_multi,
        }
        applies
    }
}

impl CachedKeys {
    /// Adds the keys that an encoded command reads. `opts_in` tells whether the client caches only
    /// after CLIENT CACHING.
    pub(crate) fn add(&mut self, command: &[u8], opts_in: impl FnOnce() -> bool) {
        let words = Vec::from_iter(strings(command));
        let Some((name, args)) = words.split_first().filter(|_| !self.may_have_any_key) else {
            return;
        };
        let spec = lookup(name);
        let has_opted_in = self.opt_in.next(spec.map_or("", |it| it.name), args);
        // A script may read keys that it does not declare, and the node tracks those too.
        let is_script = spec.is_some_and(|it| it.is_scripting() && it.subcommands.is_empty());
        if is_script && (has_opted_in || !opts_in()) {
            return self.add_all();
        }
        let spec = spec.filter(|it| Access::may_read(it) && it.accepts(args.len()));
        for key in spec.into_iter().flat_map(|it| it.keys(args)).filter_map(|at| args.get(at)) {
            if self.keys.insert((*key).into()) {
                self.bytes += key.len() + KEY_COST_BYTES;
            }
        }
        if self.bytes > BYTES_MAX {
            self.add_all();
        }
    }

    pub(crate) fn add_all(&mut self) {
        *self = Self { may_have_any_key: true, ..Self::default() };
    }

    /// Removes the keys of a node's invalidation. One without keys covers all.
    pub(crate) fn remove(&mut self, invalidation: &[u8]) {
        let mut keys = strings(invalidation).skip(1).peekable();
        if keys.peek().is_none() {
            *self = Self::default();
        }
        for key in keys {
            if self.keys.remove(key) {
                self.bytes -= key.len() + KEY_COST_BYTES;
            }
        }
    }

    /// Writes the invalidation of all keys. It names them if it can, because some libraries take an
    /// invalidation without keys for a FLUSHALL.
    pub(crate) fn invalidate(&mut self, output: &mut BytesMut) {
        let Self { keys, may_have_any_key, .. } = std::mem::take(self);
        if may_have_any_key {
            output.extend_from_slice(INVALIDATION);
            output.extend_from_slice(b"_\r\n");
        }
        for key in keys {
            output.extend_from_slice(INVALIDATION);
            put_command(output, &[key]);
        }
    }
}

/// The start of an invalidation in RESP3.
pub(crate) const INVALIDATION: &[u8] = b">2\r\n$10\r\ninvalidate\r\n";
