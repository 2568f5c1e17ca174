//! Command arguments, with accessors that cannot panic on a missing argument.

/// The arguments of one command, without its name.
///
/// A missing argument reads as empty, so a wrong argument count cannot cause a panic. Code that
/// runs before the log entry exists uses the functions `at` and `from` on a slice.
#[derive(Debug, Default)]
pub struct Args<'a>(Vec<&'a [u8]>);

impl<'a> Args<'a> {
    /// Returns the number of arguments.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns whether there are no arguments.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the argument at a position, empty if there is none.
    #[must_use]
    pub fn at(&self, position: usize) -> &'a [u8] {
        at(&self.0, position)
    }

    /// Returns the arguments from a position on.
    #[must_use]
    pub fn from(&self, position: usize) -> &[&'a [u8]] {
        from(&self.0, position)
    }

    pub(crate) fn of(args: &[&'a [u8]]) -> Self {
        Self(args.to_vec())
    }

    /// Clears the list for the next command. Preallocating costs half as much as growing from
    /// empty.
    #[inline]
    pub(crate) fn clear(&mut self) {
        if self.0.capacity() == 0 {
            self.0 = Vec::with_capacity(8);
        }
        self.0.clear();
    }

    pub(crate) fn push(&mut self, arg: &'a [u8]) {
        self.0.push(arg);
    }
}

/// As [`Args::at`].
pub(crate) fn at<'a>(args: &[&'a [u8]], position: usize) -> &'a [u8] {
    args.get(position).copied().unwrap_or_default()
}

/// Returns an option name in upper case, without allocating. A name that is longer than any option
/// is returned unchanged.
pub(crate) fn upper<'a>(name: &'a [u8], buffer: &'a mut [u8; 16]) -> &'a [u8] {
    let Some(capitals) = buffer.get_mut(..name.len()) else { return name };
    capitals.copy_from_slice(name);
    capitals.make_ascii_uppercase();
    capitals
}

/// As [`Args::from`].
pub(crate) fn from<'s, 'a>(args: &'s [&'a [u8]], position: usize) -> &'s [&'a [u8]] {
    args.get(position..).unwrap_or_default()
}
