//! The condition of `http.put` and `http.delete`: the versions that the key may have.
//!
//! ```text
//! condition = "" | "*" | "+" | decimal           any, missing, existing, this version
//!           | ("=" | "!") version u64*           one of, none of; from feature level 5
//! ```

use crate::keyspace::db::level::FeatureLevel;
use crate::keyspace::primitives::number::parse_u64;
use crate::types::Index;

/// The versions that a key may have for a write to proceed. Zero stands for a missing key. A set
/// other than "any", "missing", "existing" or a single version needs feature level 5.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Versions {
    /// Only these.
    OneOf(Vec<Index>),
    /// All but these.
    NoneOf(Vec<Index>),
}

impl Versions {
    /// Returns whether a key with this version may be written.
    #[must_use]
    pub fn contains(&self, version: Index) -> bool {
        match self {
            Self::OneOf(versions) => versions.contains(&version),
            Self::NoneOf(versions) => !versions.contains(&version),
        }
    }

    pub(crate) fn to_arg(&self) -> Vec<u8> {
        let (tag, versions) = match self {
            Self::OneOf(versions) => (b'=', versions),
            Self::NoneOf(versions) => (b'!', versions),
        };
        match (tag, &versions[..]) {
            (b'!', []) => Vec::new(),
            (b'!', [0]) => b"+".to_vec(),
            (b'=', []) => b"0".to_vec(),
            (b'=', [0]) => b"*".to_vec(),
            (b'=', [version]) => version.to_string().into_bytes(),
            _ => [tag].into_iter().chain(versions.iter().flat_map(|it| it.to_le_bytes())).collect(),
        }
    }

    pub(super) fn from_arg(arg: &[u8]) -> Option<Self> {
        let list = |bytes: &[u8]| {
            let (versions, rest) = bytes.as_chunks();
            rest.is_empty().then(|| versions.iter().copied().map(u64::from_le_bytes).collect())
        };
        Some(match arg {
            b"" => Self::NoneOf(Vec::new()),
            b"+" => Self::NoneOf(vec![0]),
            b"*" => Self::OneOf(vec![0]),
            [b'=', versions @ ..] => Self::OneOf(list(versions)?),
            [b'!', versions @ ..] => Self::NoneOf(list(versions)?),
            version => Self::exactly(parse_u64(version)?),
        })
    }

    /// Returns the condition that the key exists and has this version.
    #[must_use]
    pub fn exactly(version: Index) -> Self {
        Self::OneOf(if version == 0 { Vec::new() } else { vec![version] })
    }

    /// Returns the feature level that an encoded condition needs.
    pub(super) fn required_level(arg: &[u8]) -> FeatureLevel {
        if matches!(arg, [b'=' | b'!', ..]) { FeatureLevel::V5 } else { FeatureLevel::V1 }
    }
}
