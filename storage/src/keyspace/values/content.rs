//! The interface that all collection types share.

use std::fmt;
use std::io::{self, Write};

/// The operations that need no knowledge of the collection's type.
pub(crate) trait Content: fmt::Debug {
    /// Returns the type name, as TYPE reports it.
    fn type_name(&self) -> &'static str;

    /// Returns the encoding, as OBJECT ENCODING reports it.
    fn encoding(&self) -> &'static str;

    /// Returns the number of elements, as clients count them.
    fn len(&self) -> usize;

    /// Returns the bytes that count toward the memory limit, in O(1).
    fn footprint(&self) -> usize;

    /// Returns the earliest deadline of an entry, in O(1). Only hash fields have deadlines.
    fn next_deadline(&self) -> Option<u64> {
        None
    }

    /// Returns whether a key with this value is to be removed.
    fn should_delete(&self) -> bool {
        self.len() == 0
    }

    /// Writes all client-visible state, in canonical form.
    fn write_to(&self, output: &mut dyn Write) -> io::Result<()>;
}
