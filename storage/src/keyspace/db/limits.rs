//! The limits that CONFIG SET gives all nodes: those of scripts and buffers from feature level 9,
//! and the other parameters of a node from level 11.
//!
//! The keyspace only stores them: they never affect apply. A node may propose a change late or
//! twice, so each value has the time of its CONFIG SET, and the latest one wins.
//!
//! ```text
//! section = (name | value | time u64)*        name and value are each: length u32 | bytes
//! ```

use std::collections::BTreeMap;
use std::io;

use super::level::FeatureLevel;
use crate::keyspace::primitives::encoding::{corrupt, read_bytes, read_u64, write_bytes};

const TEXT_BYTES_MAX: usize = 512;

/// The value that one CONFIG SET has given a limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LimitValue {
    /// The value as CONFIG GET shows it, or `default`.
    pub text: String,
    /// The time of the command, in microseconds since 1970.
    pub set_at_us: u64,
}

/// The limits that have been set, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterLimits(BTreeMap<&'static str, LimitValue>);

impl ClusterLimits {
    /// The names of the limits. Adding one needs a new feature level.
    pub const NAMES: &[&str] = &[
        "busy-reply-threshold",
        "client-output-buffer-limit",
        "client-query-buffer-limit",
        "proto-max-bulk-len",
        "script-memory-limit",
        "script-time-limit",
        "acllog-max-len",
        "latency-monitor-threshold",
        "latency-tracking",
        "latency-tracking-info-percentiles",
        "slowlog-log-slower-than",
        "slowlog-max-len",
        "timeout",
        "tracking-table-max-keys",
    ];
    /// The number of names, from the first, that level 9 has.
    const LEVEL_9_NAMES: usize = 6;

    /// Returns the feature level from which a limit is replicated.
    #[must_use]
    pub fn level_of(name: &[u8]) -> FeatureLevel {
        match Self::NAMES[Self::LEVEL_9_NAMES..].iter().any(|it| it.as_bytes() == name) {
            true => FeatureLevel::V11,
            false => FeatureLevel::V9,
        }
    }

    /// Returns the value of a limit, if it was ever set.
    pub fn get(&self, name: &str) -> Option<&LimitValue> {
        self.0.get(name)
    }

    /// Sets a limit, unless it has a later value. Returns `None` for an invalid name or text.
    pub(crate) fn set(&mut self, name: &[u8], text: &[u8], set_at_us: u64) -> Option<()> {
        let name = Self::NAMES.iter().find(|known| known.as_bytes() == name)?;
        let text = str::from_utf8(text).ok().filter(|text| text.len() <= TEXT_BYTES_MAX)?;
        if self.get(name).is_none_or(|stored| stored.set_at_us < set_at_us) {
            self.0.insert(name, LimitValue { text: text.to_owned(), set_at_us });
        }
        Some(())
    }

    /// Takes over the values of another cluster that are later than ours.
    pub(crate) fn merge(&mut self, other: &Self) {
        for (name, value) in &other.0 {
            self.set(name.as_bytes(), value.text.as_bytes(), value.set_at_us);
        }
    }

    pub(super) fn encode(&self) -> io::Result<Vec<u8>> {
        let mut output = Vec::new();
        for (name, value) in &self.0 {
            write_bytes(name.as_bytes(), &mut output)?;
            write_bytes(value.text.as_bytes(), &mut output)?;
            output.extend(value.set_at_us.to_le_bytes());
        }
        Ok(output)
    }

    pub(super) fn decode(input: &mut &[u8]) -> io::Result<Self> {
        let mut limits = Self::default();
        while !input.is_empty() {
            let name = read_bytes(input, TEXT_BYTES_MAX)?;
            let text = read_bytes(input, TEXT_BYTES_MAX)?;
            limits.set(&name, &text, read_u64(input)?).ok_or_else(|| corrupt("malformed limit"))?;
        }
        Ok(limits)
    }
}
