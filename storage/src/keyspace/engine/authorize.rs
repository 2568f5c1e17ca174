//! Authorization of batches: the check of internal commands, and the second check of a request
//! whose user has changed since its frontend checked it.
//!
//! The second check replaces each denied command by one that only returns the error. The batch
//! stays a write if it was one, so a retry of a request that was already executed is still
//! deduplicated, and gets its first replies.
//!
//! A batch with an idempotency key is denied as a whole, and loses its key. It then neither reads
//! the recorded replies nor records its own, and repeats no command of an earlier execution.

use std::sync::Arc;

use super::batch::Batch;
use super::batch::steps::Step;
use super::blocking::waits::BlockedCall;
use super::entry::{Commands, EntryHeader, decode};
use super::reads::Reads;
use crate::keyspace::commands::internal::users::{CHANGE_USERS, DENY_READ, DENY_WRITE};
use crate::keyspace::commands::table::{by_id, lookup};
use crate::keyspace::primitives::reply::Reply;
use crate::keyspace::spec::args::Args;
use crate::keyspace::spec::command::Spec;
use crate::keyspace::spec::flags::Flags;
use crate::keyspace::spec::permission::{Denial, Needs};
use crate::keyspace::users::caller::Caller;
use crate::keyspace::users::change::Change;
use crate::keyspace::users::table::Users;
use crate::keyspace::users::user::User;

/// The reply to a command of a client that is not authenticated.
pub const NO_AUTH: Reply = error("NOAUTH Authentication required.");
/// The reply to every command of a transaction that is no longer permitted. None of them has run.
pub const TRANSACTION_DENIED: Reply = error(
    "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC \
     call. A command is no longer allowed",
);

const fn error(text: &'static str) -> Reply {
    Reply::Error(std::borrow::Cow::Borrowed(text.as_bytes()))
}

fn public(name: &str) -> &'static Spec {
    lookup(name.as_bytes()).expect("the command is in the table")
}

impl User {
    /// Checks that the user is an administrator: one who may run ACL SETUSER, and so could take
    /// every other permission.
    ///
    /// # Errors
    ///
    /// If the user is not.
    pub fn authorize_admin(&self) -> Result<(), Denial> {
        self.authorize(public("acl"), &[b"setuser"])
    }

    /// Returns the patterns of the keys that GET may read.
    #[must_use]
    pub fn readable(&self) -> Vec<&[u8]> {
        self.readable_by(public("get"))
    }

    /// Checks all commands of a batch, including internal ones.
    ///
    /// # Errors
    ///
    /// The first denial.
    pub fn authorize_batch(&self, batch: &Batch) -> Result<(), Denial> {
        let mut result = batch.steps().iter().try_for_each(|it| self.authorize_batch(&it.batch));
        if !self.is_unrestricted() {
            visit(batch.commands(), |_, spec, args| {
                result = result.clone().and_then(|()| self.authorize_any(spec, args));
            });
        }
        result
    }

    fn authorize_any(&self, spec: &Spec, args: &[&[u8]]) -> Result<(), Denial> {
        if !spec.flags.contains(Flags::INTERNAL) {
            return self.authorize(spec, args);
        }
        match spec.access.needs {
            Needs::Admin => self.authorize_admin(),
            Needs::Login => Ok(()),
            Needs::Command(name) => self.authorize(public(name), &args[..args.len().min(1)]),
            Needs::Call(name) => self.authorize(public(name), args),
            Needs::Subcommand(name, sub) => self.authorize(public(name), &[sub.as_bytes()]),
            Needs::Steps(name_of) => args
                .as_chunks::<3>()
                .0
                .iter()
                .try_for_each(|step| self.authorize(public(name_of(step[0])), &step[1..2])),
            Needs::Listing(first) => {
                self.authorize(public("scan"), &[])?;
                let readable = self.readable();
                let denied = args.iter().enumerate().skip(first);
                let mut denied = denied.filter(|(_, pattern)| !readable.contains(pattern));
                denied.next().map_or(Ok(()), |(at, pattern)| Err(Denial::Key(at, pattern.to_vec())))
            }
        }
    }
}

impl Batch {
    /// Returns the batch that changes the users.
    #[must_use]
    pub fn changing_users(change: &Change) -> Self {
        let args = change.to_args();
        Self::of_id(CHANGE_USERS, &Vec::from_iter(args.iter().map(Vec::as_slice)))
    }

    /// Returns a write that changes nothing. Its reply, which is an error, shows that the node's
    /// earlier writes have been applied.
    #[must_use]
    pub fn write_barrier() -> Self {
        let mut batch = Self::of_id(DENY_WRITE, &[b"ERR write barrier"]);
        batch.set_forwardable();
        batch
    }

    /// Checks the batch again if `users` has a newer definition of its caller.
    #[inline]
    pub fn reauthorize(&mut self, users: &Users) {
        if !self.steps().is_empty() {
            self.reauthorize_steps(users);
        } else if let Some(caller) = self.caller().filter(|caller| caller.is_outdated(users)) {
            let mut checked = self.without_commands();
            let key = self.idempotency_key();
            let is_denied =
                copy_permitted(self.commands(), caller, users, key.is_some(), &mut checked);
            if let Some(key) = key.filter(|_| !is_denied) {
                checked.set_idempotency_key(key);
            }
            checked.inherit_dedup_id(self);
            *self = checked;
        }
    }

    fn reauthorize_steps(&mut self, users: &Users) {
        let is_outdated = |step: &Step| step.batch.caller().is_some_and(|it| it.is_outdated(users));
        if self.steps().iter().any(is_outdated) {
            let mut steps = self.steps().to_vec();
            steps.iter_mut().for_each(|step| Arc::make_mut(&mut step.batch).reauthorize(users));
            self.set_steps(steps);
        }
    }
}

impl Reads {
    /// As [`Batch::reauthorize`].
    #[inline]
    pub fn reauthorize(&mut self, users: &Users) {
        if let Some(caller) = self.caller.as_deref().filter(|caller| caller.is_outdated(users)) {
            let mut checked = Batch::new();
            if self.is_atomic {
                checked.set_atomic();
            }
            let commands = [self.commands(), Commands::new(&[])];
            copy_permitted(commands, caller, users, false, &mut checked);
            *self = checked.into_parts(EntryHeader::new(0, self.seed)).0;
        }
    }
}

impl BlockedCall {
    /// Returns the error for a call whose user has lost the permission since it was checked.
    #[must_use]
    pub fn denial(&self, users: &Users) -> Option<Reply> {
        let caller = self.caller.as_ref().filter(|caller| caller.is_outdated(users))?;
        let refreshed = caller.refreshed(users, users.revision()).ok();
        error_for(refreshed.as_ref(), self.call.spec, &self.call.args())
    }
}

fn error_for(caller: Option<&Caller>, spec: &Spec, args: &[&[u8]]) -> Option<Reply> {
    let Some(caller) = caller else { return Some(NO_AUTH) };
    caller.user().authorize_any(spec, args).err().map(|denial| denial.reply_to(caller.name()))
}

/// Copies commands to an empty batch, with the error in place of each that is denied. One
/// denial denies all commands of a transaction or a keyed batch. Returns whether that has happened.
fn copy_permitted(
    commands: [Commands<'_>; 2],
    caller: &Caller,
    users: &Users,
    is_keyed: bool,
    output: &mut Batch,
) -> bool {
    let refreshed = caller.refreshed(users, users.revision()).ok();
    let error_of = |spec: &Spec, args: &[&[u8]]| error_for(refreshed.as_ref(), spec, args);
    let mut abort = None;
    if output.is_atomic() || is_keyed {
        visit(commands.clone(), |_, spec, args| {
            abort = abort.take().or_else(|| error_of(spec, args))
        });
    }
    let abort = abort.map(|error| if output.is_atomic() { TRANSACTION_DENIED } else { error });
    visit(commands, |commands, spec, args| {
        output.select(commands.db());
        match abort.clone().or_else(|| error_of(spec, args)) {
            Some(Reply::Error(text)) => {
                let deny = by_id(if spec.is_write() { DENY_WRITE } else { DENY_READ });
                output.push(deny.expect("internal commands are in the table"), &[&text]);
            }
            _ => output.push(spec, args),
        }
        commands.clone().take_command_id().into_iter().for_each(|id| output.identify_last(id));
    });
    if let Some(caller) = refreshed {
        output.set_caller(Arc::new(caller));
    }
    abort.is_some()
}

fn visit(parts: [Commands<'_>; 2], mut each: impl FnMut(&Commands<'_>, &'static Spec, &[&[u8]])) {
    let mut args = Args::default();
    for mut commands in parts {
        while let Some(spec) = commands.next(&mut args).expect("a batch decodes its own encoding") {
            each(&commands, spec, args.from(0));
        }
    }
}

/// Returns the users after log entries that are not applied yet, or `None` if none changes them.
pub fn users_after<'a>(users: &Users, payloads: impl Iterator<Item = &'a [u8]>) -> Option<Users> {
    let (mut changed, mut requests) = (None, Vec::new());
    for payload in payloads {
        let Ok((_, mut commands)) = decode(payload) else { continue };
        let Ok(prelude) = commands.prelude() else { continue };
        let mut args = Args::default();
        if commands.peek_id() != Some(CHANGE_USERS) || commands.next(&mut args).is_err() {
            continue;
        }
        // A retry is not executed again.
        let request = prelude.dedup_id.map(|id| (id.session, id.slot, id.sequence));
        if request.is_some_and(|request| requests.contains(&request)) {
            continue;
        }
        requests.extend(request);
        let current = changed.as_ref().unwrap_or(users);
        let next = Change::from_args(args.from(0)).and_then(|change| current.with(&change).ok());
        changed = next.map(|(users, _)| users).or(changed);
    }
    changed
}
