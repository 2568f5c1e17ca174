//! Replicated state beside the keys, stored as tagged sections in snapshots and in the digest.
//!
//! ```text
//! sections = (tag u8 | length u32 | bytes)* | 0 u8       tags ascend; integers are little-endian
//! tag 1    = feature level u32
//! ```
//!
//! An unknown tag is an error: a replica that skipped a section would diverge.

use std::io::{self, Read, Write};

use super::level::FeatureLevel;
use super::snapshot::{invalid, read_array, read_bytes, write_bytes};

const END: u8 = 0;
const LEVEL: u8 = 1;

/// Cluster-wide state that only log entries change. FLUSHALL leaves it alone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterState {
    /// The cluster feature level. At level 1 every other field has its default.
    pub level: FeatureLevel,
}

impl ClusterState {
    /// Returns whether snapshots and the digest include the sections. At level 1 both stay as the
    /// first release defined them.
    pub(super) fn is_stored(&self) -> bool {
        self.level > FeatureLevel::V1
    }

    pub(super) fn write_to(&self, output: &mut impl Write) -> io::Result<()> {
        write_section(LEVEL, &self.level.0.to_le_bytes(), output)?;
        output.write_all(&[END])
    }

    pub(super) fn read_from(input: &mut impl Read) -> io::Result<Self> {
        let mut state = Self::default();
        let mut previous = END;
        while let [tag] = read_array(input)?
            && tag != END
        {
            if std::mem::replace(&mut previous, tag) >= tag {
                return Err(invalid("cluster state sections are out of order"));
            }
            let bytes = read_bytes(input, usize::MAX)?;
            let section = &mut bytes.as_slice();
            match tag {
                LEVEL => state.level = read_level(section)?,
                _ => return Err(invalid(format!("unknown cluster state section {tag}"))),
            }
            if !section.is_empty() {
                return Err(invalid(format!("cluster state section {tag} has trailing bytes")));
            }
        }
        if !state.is_stored() {
            return Err(invalid("cluster state below feature level 2"));
        }
        Ok(state)
    }
}

fn write_section(tag: u8, bytes: &[u8], output: &mut impl Write) -> io::Result<()> {
    output.write_all(&[tag])?;
    write_bytes(bytes, output)
}

fn read_level(section: &mut &[u8]) -> io::Result<FeatureLevel> {
    let level = FeatureLevel(u32::from_le_bytes(read_array(section)?));
    if level > FeatureLevel::LATEST {
        return Err(invalid(format!("feature level {level} needs a newer version of raftkv")));
    }
    Ok(level)
}
