//! Work estimates for command specs, counted in collection elements visited.

/// Tells over how many entries a call may walk, by its arguments and by how many its keys hold.
pub(crate) type Walk = fn(&[&[u8]], usize) -> usize;

/// All that there are.
pub(crate) const WHOLE: Walk = |_, there| there;

/// A string is as much work as a value of so many entries: one for each KiB.
pub(crate) const BYTES_OF_ENTRY: usize = 1 << 10;

/// Says how much work it is to change a string within its first `reach` bytes, that of it which is
/// there counted already: the value of an entry, or of a snapshot that is being written, is copied
/// first, and a gap is filled.
pub(crate) fn edit(there: usize, reach: usize) -> usize {
    there.max(reach / BYTES_OF_ENTRY)
}
