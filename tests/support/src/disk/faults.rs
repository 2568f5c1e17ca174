//! Fault injection: decides which calls fail, and when the machine loses power.

use std::io;

use rustix::io::Errno;

use crate::random::Random;

/// A kind of call that can be made to fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// A sync of a file, a range of it, or a directory: EIO.
    Sync,
    /// A write: EIO.
    Write,
    /// A read: EIO.
    Read,
    /// Opening, creating or locking: EMFILE.
    Open,
    /// A rename: EIO.
    Rename,
}

impl Fault {
    const COUNT: usize = 5;

    fn errno(self) -> Errno {
        match self {
            Self::Open => Errno::MFILE,
            Self::Sync | Self::Write | Self::Read | Self::Rename => Errno::IO,
        }
    }
}

/// The outcome of a call.
#[derive(Clone, Copy, Debug)]
pub(super) enum Outcome {
    Done,
    /// The power fails during the call.
    Torn,
    Fails(Errno),
}

#[derive(Clone, Debug, Default)]
pub(super) struct Faults {
    per_million: [u32; Fault::COUNT],
    next: [bool; Fault::COUNT],
    /// The number of a call that fails regardless of its kind, counted in `fallible`, and its
    /// error.
    at: Option<(u64, Errno)>,
    pub(super) capacity: Option<u64>,
    pub(super) write_back_per_million: u32,
    /// The number of calls so far that could have failed.
    pub(super) fallible: u64,
}

impl Faults {
    pub(super) fn set_rate(&mut self, fault: Fault, per_million: u32) {
        self.per_million[fault as usize] = per_million;
    }

    pub(super) fn fail_next(&mut self, fault: Fault) {
        self.next[fault as usize] = true;
    }

    pub(super) fn fail_at(&mut self, call: u64, errno: Errno) {
        self.at = Some((self.fallible + call, errno));
    }

    /// Clears all faults, but keeps the count of calls.
    pub(super) fn clear(&mut self) {
        *self = Self { fallible: self.fallible, ..Self::default() };
    }

    /// Counts a call, and decides whether it fails. A call without a `fault` kind fails only
    /// through `fail_at`.
    pub(super) fn draw(&mut self, fault: Option<Fault>, random: &mut Random) -> Outcome {
        self.fallible += 1;
        if let Some((at, errno)) = self.at
            && at == self.fallible
        {
            self.at = None;
            return Outcome::Fails(errno);
        }
        let Some(fault) = fault else { return Outcome::Done };
        let next = std::mem::take(&mut self.next[fault as usize]);
        if next || random.per_million(self.per_million[fault as usize]) {
            return Outcome::Fails(fault.errno());
        }
        Outcome::Done
    }
}

/// Returns the error of every call to a machine that is powered off.
pub(super) fn off() -> io::Error {
    io::Error::other("the simulated machine is off")
}
