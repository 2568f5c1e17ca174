//! The results of the memory profiler.

/// A number of keys, and the bytes that they count toward `maxmemory`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    pub keys: u64,
    pub bytes: u64,
}

impl Usage {
    /// Returns whether both figures differ by at most a tenth.
    pub(super) fn is_close_to(self, other: Self) -> bool {
        self.keys.abs_diff(other.keys) <= self.keys / 10
            && self.bytes.abs_diff(other.bytes) <= self.bytes / 10
    }
}

/// The profile of one database, limited to the keys that the user may see.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DatabaseProfile {
    pub db: u8,
    /// Whether the figures are extrapolated from a sample, or come from an earlier pass.
    pub is_estimate: bool,
    /// The number of keys on which the figures are based.
    pub measured_keys: u64,
    /// For a user who may see all keys, this is always exact and includes the indexes.
    pub size: Usage,
    /// Each key counts toward the longest of these prefixes that it has. One may be empty.
    pub prefixes: Vec<(Vec<u8>, Usage)>,
    /// Largest first.
    pub largest_keys: Vec<LargeKey>,
    /// In the order of `INFO keysizes`.
    pub histograms: Vec<Histogram>,
}

/// One of the largest keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LargeKey {
    /// The name, or its start.
    pub name: Vec<u8>,
    /// Whether `name` is only the start.
    pub is_cut: bool,
    /// The type, as TYPE reports it.
    pub type_name: &'static str,
    /// The length of a string, or the number of elements of a collection.
    pub length: u64,
    /// The bytes that count toward `maxmemory`.
    pub bytes: u64,
    pub(super) position: u64,
}

/// The distribution of the lengths of one type's values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Histogram {
    /// The type, as TYPE reports it.
    pub type_name: &'static str,
    /// The least length of each non-empty bin, which is zero or a power of two, and its keys.
    pub bins: Vec<(u64, u64)>,
}
