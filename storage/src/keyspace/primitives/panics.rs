//! Panic containment: catches a panic of one command, and records where it happened.
//!
//! The record is shared by the whole process. Logs, alarms and metrics read it, and no replicated
//! decision does. It never holds a formatted panic message, which may quote a user's data.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind, set_hook, take_hook};
use std::sync::{Mutex, Once, OnceLock, PoisonError};

use super::reply::{Reply, error};

/// Beyond this many commands and places, a new one replaces the oldest, and takes over its count.
const SITES_MAX: usize = 64;

static SITES: Mutex<Vec<Site>> = Mutex::new(Vec::new());
static PROBE: OnceLock<Probe> = OnceLock::new();

thread_local! {
    static IS_CATCHING: Cell<bool> = const { Cell::new(false) };
    /// This thread's last panic, from its start until [`catch`] returns it.
    static PENDING: RefCell<Option<Panic>> = const { RefCell::new(None) };
}

/// A panic that was caught.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "report it, or the operator never learns of the bug"]
pub struct Panic {
    /// The source file and line.
    place: String,
    /// The message, if it is a literal.
    message: Option<&'static str>,
    /// The ID of the command whose handler was running.
    command: Option<u16>,
}

impl Panic {
    pub(super) fn new(place: String, message: Option<&'static str>) -> Self {
        Self { place, message, command: None }
    }

    /// Returns the record of an abort, whose place is unknown.
    pub(crate) fn abort() -> Self {
        Self::new("an unknown place".to_owned(), Some("abort; restart this node to free memory"))
    }

    /// Returns the ID of the command whose handler was running, if the panic was in a log entry.
    #[must_use]
    pub fn command(&self) -> Option<u16> {
        self.command
    }

    /// Keeps the panic for [`resume_pending`], because it must not unwind the caller's frames.
    pub fn defer(self) {
        PENDING.set(Some(self));
    }

    /// Returns the source file and line.
    #[must_use]
    pub fn place(&self) -> &str {
        &self.place
    }

    /// Adds the panic to the process's record. `command` is a name from the command table or a
    /// fixed description of the work, and never a client's text.
    pub fn report(&self, command: &str) {
        let mut sites = SITES.lock().unwrap_or_else(PoisonError::into_inner);
        let known =
            sites.iter().position(|it| it.command == command && it.panic.place == self.place);
        let old = known.or((sites.len() == SITES_MAX).then_some(0)).map(|at| sites.remove(at));
        let count = old.map_or(1, |it| it.count + 1);
        sites.push(Site { command: command.to_owned(), panic: self.clone(), count });
    }

    /// Reports the panic, and returns the reply for a command that has changed nothing.
    pub fn into_reply(self, command: &str) -> Reply {
        self.report(command);
        NOT_EXECUTED
    }
}

impl fmt::Display for Panic {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.place)?;
        self.message.map_or(Ok(()), |message| write!(formatter, " ({message})"))
    }
}

/// The reply to a command that has panicked and has had no effect. Replicas record it for retries,
/// so its text cannot change within a feature level.
pub const NOT_EXECUTED: Reply = error(
    "ERR internal error: the command was not executed and changed nothing, because of a bug in \
     raftkv; see the server's log",
);

/// The reply to each command of a transaction in which a command has panicked, and to its EXEC.
pub const TRANSACTION_NOT_EXECUTED: Reply = error(
    "EXECABORT Transaction discarded because of: internal error: the transaction was not executed \
     and changed nothing, because of a bug in raftkv; see the server's log",
);

/// The panics of one command at one place.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Site {
    /// The argument of [`Panic::report`].
    pub command: String,
    /// The place and the message.
    pub panic: Panic,
    /// The sum of all counts is the number of panics that the process has reported.
    pub count: u64,
}

/// Returns the reported panics of this process. The most recent one is last.
pub fn sites() -> Vec<Site> {
    SITES.lock().unwrap_or_else(PoisonError::into_inner).clone()
}

/// Runs `work`, and catches its panic without printing it. After a panic, the caller must discard
/// everything that `work` could change.
///
/// # Errors
///
/// If `work` panics.
#[inline(always)]
pub fn catch<T>(work: impl FnOnce() -> T) -> Result<T, Panic> {
    static HOOK: Once = Once::new();
    HOOK.call_once(install_hook);
    let was_catching = IS_CATCHING.replace(true);
    let result = catch_unwind(AssertUnwindSafe(work));
    IS_CATCHING.set(was_catching);
    result.map_err(caught)
}

#[cold]
fn caught(payload: Box<dyn std::any::Any + Send>) -> Panic {
    // No panic is pending if the program has replaced the hook.
    let unknown = || Panic::new("an unknown place".to_owned(), payload.downcast_ref().copied());
    PENDING.take().unwrap_or_else(unknown)
}

/// Returns whether a panic inside the current [`catch`] has not reached it: the panic was
/// [deferred](Panic::defer), or a library has caught it, as mlua does with those of callbacks.
#[must_use]
pub fn is_pending() -> bool {
    PENDING.with_borrow(Option::is_some)
}

/// Unwinds to the current [`catch`] if a panic [is pending](is_pending).
pub fn resume_pending() {
    if is_pending() {
        resume_unwind(Box::new(()));
    }
}

/// Runs the handler of the command with this ID, so that its panic [names it](Panic::command).
/// This costs nothing unless the handler panics.
#[inline(always)]
pub(crate) fn attribute<T>(command: u16, handler: impl FnOnce() -> T) -> T {
    struct Unwinding(u16);
    impl Drop for Unwinding {
        #[cold]
        fn drop(&mut self) {
            PENDING.with_borrow_mut(|it| it.iter_mut().for_each(|it| it.command = Some(self.0)));
        }
    }
    let unwinding = Unwinding(command);
    let result = handler();
    std::mem::forget(unwinding);
    result
}

/// Makes caught panics record their place. All others still reach the previous hook.
fn install_hook() {
    let previous = take_hook();
    set_hook(Box::new(move |info| match info.location().filter(|_| IS_CATCHING.get()) {
        Some(place) => {
            let place = format!("{}:{}", place.file(), place.line());
            Panic::new(place, info.payload().downcast_ref().copied()).defer();
        }
        None => previous(info),
    }));
}

/// A point in the execution of a command at which a test can make it panic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Point {
    /// The cost estimate of a command whose cost varies.
    Estimate,
    /// Before the handler runs.
    Start,
    /// After the handler of a write has changed the data, and before the command has ended.
    Changed,
    /// A check of what a blocked client can get. The only argument is the key.
    Wait,
    /// A Lua library function reads a string, which is the only argument.
    Library,
}

/// A test's function that gets the name and the arguments of a command, and may panic.
pub type Probe = fn(Point, &str, &[&[u8]]);

/// Sets the process's probe. Only test programs call this; the first call wins.
pub fn set_probe(probe: Probe) {
    PROBE.get_or_init(|| probe);
}

/// Calls the process's probe, if a test has set one.
#[inline(always)]
pub fn probe(point: Point, name: &str, args: &[&[u8]]) {
    if let Some(probe) = PROBE.get() {
        probe(point, name, args);
    }
}
