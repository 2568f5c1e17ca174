//! The replicated settings that both CONFIG SET and the nodes' flags change.
//!
//! ```text
//! section = cache in force | cache of the flags | level 8?
//! cache   = text of cache-prefixes | text of cache-databases
//! level 8 = choices in force | choices of the flags | predates stemming u8    absent if all unset
//! choices = text of maxmemory-policy | text of search-default-language        empty if unset
//! text    = length u32 | bytes                                       as CONFIG GET shows them
//! ```

use std::collections::BTreeSet;
use std::io;

use super::cache::scope::{CacheScope, VALUE_BYTES_MAX, words};
use super::level::FeatureLevel;
use crate::keyspace::primitives::encoding::{corrupt, read_array, read_bytes, write_bytes};
use crate::keyspace::primitives::hash;

/// A setting that takes one of a few words, from feature level 8.
struct Choice {
    name: &'static str,
    /// The allowed values. The first is the default.
    values: [&'static str; 2],
    /// The error for any other value.
    rule: &'static str,
}

const VOLATILE_LRU: &str = "volatile-lru";
const NO_LANGUAGE: &str = "none";

const CHOICES: [Choice; 2] = [
    Choice {
        name: ClusterSettings::POLICY,
        values: ["noeviction", VOLATILE_LRU],
        rule: "expected noeviction or volatile-lru: only a declared cache is evicted; set \
               cache-prefixes or cache-databases",
    },
    Choice {
        name: ClusterSettings::LANGUAGE,
        values: ["english", NO_LANGUAGE],
        rule: "expected english or none",
    },
];

/// The declared cache, the eviction policy, and the default language of search indexes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterSettings {
    pub(super) cache: CacheScope,
    /// The values that were given for [`CHOICES`].
    chosen: [Option<&'static str>; 2],
}

impl From<CacheScope> for ClusterSettings {
    fn from(cache: CacheScope) -> Self {
        Self { cache, ..Self::default() }
    }
}

impl ClusterSettings {
    /// The name of the setting that can restrict eviction to the cache keys with a TTL.
    pub const POLICY: &str = "maxmemory-policy";
    /// The name of the setting for the language of an index that is created without `LANGUAGE`.
    pub const LANGUAGE: &str = "search-default-language";
    /// The names of all these settings.
    pub const NAMES: &[&str] =
        &[CacheScope::PREFIXES, CacheScope::DATABASES, Self::POLICY, Self::LANGUAGE];

    /// Replaces one setting.
    ///
    /// # Errors
    ///
    /// The rule that the value breaks.
    pub fn with(mut self, name: &str, value: &[u8]) -> Result<Self, &'static str> {
        match choice(name.as_bytes()) {
            Some(at) => {
                let is_meant = |word: &&str| word.as_bytes().eq_ignore_ascii_case(value);
                let Choice { values, rule, .. } = CHOICES[at];
                self.chosen[at] = Some(values.into_iter().find(is_meant).ok_or(rule)?);
            }
            None => self.cache = self.cache.with(name, value)?,
        }
        Ok(self)
    }

    /// Returns the value of one setting.
    #[must_use]
    pub fn get(&self, name: &str) -> String {
        match choice(name.as_bytes()) {
            Some(at) => self.chosen[at].unwrap_or(CHOICES[at].values[0]).to_owned(),
            None => self.cache.get(name),
        }
    }

    /// Returns a hash by which nodes compare their flags. Without the settings of feature level 8,
    /// it is the [`CacheScope::fingerprint`] that older nodes report.
    #[must_use]
    pub fn fingerprint(&self) -> u64 {
        // No cache prefix contains a space, so "name value" cannot be mistaken for a prefix.
        let hash = |(name, value)| hash::position(format!("{name} {value}").as_bytes());
        self.choices().map(hash).fold(self.cache.fingerprint(), u64::wrapping_add)
    }

    /// Returns the feature level that a change of the settings with these names needs.
    pub(crate) fn level_for<'a>(mut names: impl Iterator<Item = &'a [u8]>) -> FeatureLevel {
        if names.any(|name| choice(name).is_some()) { FeatureLevel::V8 } else { FeatureLevel::V7 }
    }

    /// Returns the names and values of the settings of feature level 8 that were given.
    pub(crate) fn choices(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        CHOICES.iter().zip(self.chosen).filter_map(|(choice, value)| Some((choice.name, value?)))
    }

    pub(super) fn evicts_only_keys_with_ttl(&self) -> bool {
        self.get(Self::POLICY) == VOLATILE_LRU
    }

    pub(crate) fn stems_by_default(&self) -> bool {
        self.get(Self::LANGUAGE) != NO_LANGUAGE
    }

    /// Makes `none` the language, unless one was given.
    pub(super) fn default_to_no_language(&mut self) {
        let [_policy, language] = &mut self.chosen;
        language.get_or_insert(NO_LANGUAGE);
    }
}

/// Returns the position of a setting in [`CHOICES`].
fn choice(name: &[u8]) -> Option<usize> {
    CHOICES.iter().position(|choice| choice.name.as_bytes() == name)
}

/// The settings as the cluster stores them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct StoredSettings {
    /// The latest values from CONFIG SET or from the flags.
    pub(crate) values: ClusterSettings,
    /// The flags on which the voters last agreed, so that a restart does not undo CONFIG SET.
    pub(super) flags: ClusterSettings,
    /// Whether the cluster skipped feature level 7, and so has never had stemming. Its default
    /// language is then `none`.
    pub(super) predates_stemming: bool,
}

impl StoredSettings {
    /// Takes the values of another cluster that has any, as if CONFIG SET had set them here.
    pub(crate) fn with_values_of(self, other: Self) -> Self {
        if other == Self::default() { self } else { Self { flags: self.flags, ..other } }
    }

    /// Applies the flags that have changed. Removing a flag does not undo a CONFIG SET.
    pub(crate) fn follow_flags(&mut self, new: ClusterSettings) {
        fn replaces<T: PartialEq>([value, old, new]: [BTreeSet<T>; 3]) -> bool {
            old != new && (!new.is_empty() || value == old)
        }
        let (values, old) = (&mut self.values, &self.flags);
        if replaces([&*values, old, &new].map(|it| words(&it.cache.prefixes).collect())) {
            values.cache.prefixes.clone_from(&new.cache.prefixes);
        }
        if replaces([&*values, old, &new].map(|it| it.cache.databases.clone())) {
            values.cache.databases.clone_from(&new.cache.databases);
        }
        for at in 0..CHOICES.len() {
            if replaces([&*values, old, &new].map(|it| BTreeSet::from_iter(it.chosen[at]))) {
                values.chosen[at] = new.chosen[at];
            }
        }
        self.flags = new;
    }

    pub(super) fn encode(&self) -> io::Result<Vec<u8>> {
        let mut output = Vec::new();
        for settings in [&self.values, &self.flags] {
            for name in CacheScope::NAMES {
                write_bytes(settings.get(name).as_bytes(), &mut output)?;
            }
        }
        let chosen = [self.values.chosen, self.flags.chosen].concat();
        if self.predates_stemming || chosen.iter().any(Option::is_some) {
            for value in chosen {
                write_bytes(value.unwrap_or_default().as_bytes(), &mut output)?;
            }
            output.push(self.predates_stemming.into());
        }
        Ok(output)
    }

    pub(super) fn decode(input: &mut &[u8]) -> io::Result<Self> {
        let mut stored = Self::default();
        stored.read_values(CacheScope::NAMES, input)?;
        if !input.is_empty() {
            stored.read_values(CHOICES.map(|choice| choice.name), input)?;
            stored.predates_stemming = read_array(input)? != [0];
        }
        Ok(stored)
    }

    /// Reads the current values of two settings, and then their values from the flags.
    fn read_values(&mut self, names: [&str; 2], input: &mut &[u8]) -> io::Result<()> {
        for settings in [&mut self.values, &mut self.flags] {
            for name in names {
                let value = read_bytes(input, VALUE_BYTES_MAX)?;
                if !value.is_empty() {
                    *settings = std::mem::take(settings).with(name, &value).map_err(corrupt)?;
                }
            }
        }
        Ok(())
    }
}
