//! The writes in a log entry, under the names that users know them by.

use std::fmt;

use raftkv_storage::keyspace::command::{Args, Flags, Spec, by_id, decode, lookup};

/// Longer arguments and argument lists are cut when they are shown, except by `{:#}`.
const ARG_BYTES_MAX: usize = 128;
const ARGS_MAX: usize = 16;

/// One logged write. It may have failed, or have changed nothing.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LoggedCall<'a> {
    pub(crate) db: u8,
    pub(crate) spec: &'static Spec,
    args: &'a [&'a [u8]],
}

/// Passes each write of an entry to `visit`. Transactions, pipelines and the effects of scripts are
/// plain sequences of commands in the log. Returns false if the entry cannot be decoded.
pub(crate) fn for_each(payload: &[u8], visit: &mut impl FnMut(LoggedCall<'_>)) -> bool {
    let Ok((_, mut commands)) = decode(payload) else { return false };
    let mut args = Args::default();
    loop {
        match commands.next(&mut args) {
            Ok(Some(spec)) if spec.is_write() => {
                LoggedCall { db: commands.db().get(), spec, args: args.from(0) }.translate(visit);
            }
            Ok(Some(_)) => {}
            end => return end.is_ok(),
        }
    }
}

impl LoggedCall<'_> {
    /// Replaces an internal command by the public ones that it stands for.
    fn translate(self, visit: &mut impl FnMut(LoggedCall<'_>)) {
        if !self.spec.flags.contains(Flags::INTERNAL) {
            return visit(self);
        }
        let mut visit_as = |spec: Option<&'static Spec>, args: &[&[u8]]| {
            visit(LoggedCall { db: self.db, spec: spec.unwrap_or(self.spec), args });
        };
        match (self.spec.name, self.args) {
            ("http.put", [key, value, ..]) => visit_as(lookup(b"set"), &[key, value]),
            ("http.delete", [key, ..]) => visit_as(lookup(b"del"), &[key]),
            ("http.txn" | "http.txn-delete", steps) => {
                for [action, key, value] in steps.as_chunks().0 {
                    match action.first() {
                        Some(b'p') => visit_as(lookup(b"set"), &[key, value]),
                        Some(b'd') => visit_as(lookup(b"del"), &[key]),
                        _ => {}
                    }
                }
            }
            ("serve.call", [_, _, id, args @ ..]) => {
                let id = <[u8; 2]>::try_from(*id).ok().map(u16::from_le_bytes);
                visit_as(id.and_then(by_id), args);
            }
            // Its arguments hold password hashes.
            ("acl.change", _) => visit_as(lookup(b"acl"), &[]),
            ("import.flush", _) => visit_as(lookup(b"flushdb"), &[]),
            ("serve" | "watch.guard" | "acl.deny-write" | "import.step", _) => {}
            _ => visit(self),
        }
    }

    pub(super) fn has_key(&self, key: &[u8]) -> bool {
        self.args.contains(&key)
            && self.spec.keys(self.args).any(|at| self.args.get(at) == Some(&key))
    }
}

impl fmt::Display for LoggedCall<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.spec.name.to_ascii_uppercase())?;
        let [args_max, bytes_max] =
            if f.alternate() { [usize::MAX; 2] } else { [ARGS_MAX, ARG_BYTES_MAX] };
        for arg in self.args.iter().take(args_max) {
            let (shown, rest) = arg.split_at(arg.len().min(bytes_max));
            let is_plain = |byte: &u8| byte.is_ascii_graphic() && !b"\"'\\".contains(byte);
            let quote = if !shown.is_empty() && shown.iter().all(is_plain) { "" } else { "\"" };
            write!(f, " {quote}{}{quote}", shown.escape_ascii())?;
            if !rest.is_empty() {
                write!(f, "...({} bytes)", arg.len())?;
            }
        }
        match self.args.len() {
            count if count > args_max => write!(f, " ...({count} arguments)"),
            _ => Ok(()),
        }
    }
}
