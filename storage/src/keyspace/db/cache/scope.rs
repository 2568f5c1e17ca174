//! The settings `cache-prefixes` and `cache-databases`, from feature level 7.

use std::collections::BTreeSet;

use crate::keyspace::primitives::db_index::DbIndex;
use crate::keyspace::primitives::hash;
use crate::keyspace::primitives::number::parse_u64;

pub(crate) const VALUE_BYTES_MAX: usize = 64 << 10;

/// The keys that may be evicted: those with one of the prefixes, and all keys of the databases.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CacheScope {
    pub(crate) prefixes: String,
    pub(crate) databases: BTreeSet<DbIndex>,
}

impl CacheScope {
    /// The name of the setting for key prefixes.
    pub const PREFIXES: &str = "cache-prefixes";
    /// The name of the setting for databases.
    pub const DATABASES: &str = "cache-databases";
    pub(crate) const NAMES: [&str; 2] = [Self::PREFIXES, Self::DATABASES];

    /// Replaces one of the two settings.
    ///
    /// # Errors
    ///
    /// The rule that the value breaks.
    pub fn with(self, name: &str, value: &[u8]) -> Result<Self, &'static str> {
        if value.len() > VALUE_BYTES_MAX {
            return Err("the value is longer than 65536 bytes");
        }
        let text = str::from_utf8(value).ok().filter(|text| !text.contains(char::is_control));
        let text = text.ok_or("expected UTF-8 text without control characters")?;
        match name {
            Self::PREFIXES if words(text).any(|prefix| prefix.ends_with('*')) => {
                Err("expected prefixes, not patterns: omit the final '*', or use cache-databases")
            }
            Self::PREFIXES if text.contains(":,") || text.contains(", ") => {
                Err("separate the prefixes with spaces, not with commas")
            }
            Self::PREFIXES if text == "default" || text.starts_with(['"', '\'']) => {
                Err("expected prefixes without quotes, or an empty value for none")
            }
            Self::PREFIXES => Ok(Self { prefixes: Vec::from_iter(words(text)).join(" "), ..self }),
            Self::DATABASES => {
                let numbers = text.split(',').flat_map(words);
                let databases = numbers.map(|it| DbIndex::new(parse_u64(it.as_bytes())?));
                let rule = "expected database numbers from 0 to 15, separated by spaces";
                Ok(Self { databases: databases.collect::<Option<_>>().ok_or(rule)?, ..self })
            }
            _ => Err("unknown cache setting"),
        }
    }

    /// Returns the value of one of the two settings.
    #[must_use]
    pub fn get(&self, name: &str) -> String {
        match name {
            Self::PREFIXES => self.prefixes.clone(),
            _ => Vec::from_iter(self.databases.iter().map(DbIndex::to_string)).join(" "),
        }
    }

    /// Returns a hash by which nodes compare their flags. It is zero for the empty scope, and
    /// ignores the order of the prefixes.
    #[must_use]
    pub fn fingerprint(&self) -> u64 {
        let databases = self.databases.iter().map(|db| hash::position(&[db.get()]));
        let prefixes = words(&self.prefixes).map(|prefix| hash::position(prefix.as_bytes()));
        databases.chain(prefixes).fold(0, u64::wrapping_add)
    }

    /// Returns the filter for the keys of a database, unless none may be evicted.
    pub(crate) fn filter(&self, db: DbIndex, needs_ttl: bool) -> Option<KeyFilter> {
        let all = self.databases.contains(&db).then_some("");
        let mut prefixes = Vec::from_iter(words(&self.prefixes).chain(all).map(str::to_owned));
        prefixes.sort_unstable();
        prefixes.dedup_by(|longer, shorter| longer.starts_with(shorter.as_str()));
        (!prefixes.is_empty()).then_some(KeyFilter { prefixes, needs_ttl })
    }
}

pub(crate) fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(' ').filter(|word| !word.is_empty())
}

/// Selects the keys of one database that may be evicted.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct KeyFilter {
    /// Sorted prefixes, none of which starts with another.
    prefixes: Vec<String>,
    /// Whether a key must also have a TTL, as under `volatile-lru`.
    pub(super) needs_ttl: bool,
}

impl KeyFilter {
    /// Returns whether a key has one of the prefixes.
    pub(crate) fn matches(&self, key: &[u8]) -> bool {
        let end = self.prefixes.partition_point(|prefix| prefix.as_bytes() <= key);
        self.prefixes[..end].last().is_some_and(|prefix| key.starts_with(prefix.as_bytes()))
    }
}
