//! Command arguments, with accessors that cannot panic on a missing argument.

/// A command with up to this many arguments is decoded without an allocation.
const INLINE_ARGS: usize = 6;

/// The arguments of one command, without its name.
///
/// A missing argument reads as empty, so a wrong argument count cannot cause a panic. Code that
/// runs before the log entry exists uses the functions `at` and `from` on a slice.
#[derive(Debug, Default)]
pub struct Args<'a> {
    len: usize,
    inline: [&'a [u8]; INLINE_ARGS],
    /// All the arguments, if `inline` is too short for them.
    spilled: Vec<&'a [u8]>,
}

impl<'a> Args<'a> {
    /// Returns the number of arguments.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether there are no arguments.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the argument at a position, empty if there is none.
    #[must_use]
    pub fn at(&self, position: usize) -> &'a [u8] {
        at(self.all(), position)
    }

    /// Returns the arguments from a position on.
    #[must_use]
    pub fn from(&self, position: usize) -> &[&'a [u8]] {
        from(self.all(), position)
    }

    fn all(&self) -> &[&'a [u8]] {
        self.inline.get(..self.len).unwrap_or(&self.spilled)
    }

    pub(crate) fn of(args: &[&'a [u8]]) -> Self {
        let spilled = if args.len() > INLINE_ARGS { args.to_vec() } else { Vec::new() };
        Self { len: args.len(), inline: std::array::from_fn(|index| at(args, index)), spilled }
    }

    pub(crate) fn clear(&mut self) {
        self.len = 0;
    }

    pub(crate) fn push(&mut self, arg: &'a [u8]) {
        match self.inline.get_mut(self.len) {
            Some(free) => *free = arg,
            None => self.spill(arg),
        }
        self.len += 1;
    }

    #[inline(never)]
    fn spill(&mut self, arg: &'a [u8]) {
        if self.len == INLINE_ARGS {
            self.spilled.clear();
            self.spilled.reserve(4 * INLINE_ARGS);
            self.spilled.extend(self.inline);
        }
        self.spilled.push(arg);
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
