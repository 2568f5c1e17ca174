//! Cluster membership (§6): the configurations in the log, by index.
//!
//! A server uses the latest configuration in its log, committed or not. A configuration takes
//! effect when it is appended; if a new leader truncates it, the previous one applies again. The
//! oldest one is that of the snapshot, or the bootstrap configuration.

use raftkv_types::small_map::SmallMap;

use crate::{Configuration, Index, Log, Payload};

/// Every configuration from the last snapshot on. Never empty: the lowest one is the snapshot's.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Configurations(SmallMap<Index, Configuration>);

impl Configurations {
    /// Starts from the configuration of a snapshot (or with index zero, the one of a new cluster).
    pub(crate) fn new(index: Index, configuration: Configuration) -> Self {
        Self(SmallMap::from_iter([(index, configuration)]))
    }

    /// Adds the configurations in the recovered log after index `above`.
    pub(crate) fn recover(&mut self, log: &Log, above: Index) {
        for entry in log.iter_from(above + 1) {
            if let Payload::Configuration(configuration) = &entry.payload {
                self.append(entry.id.index, configuration.clone());
            }
        }
    }

    pub(crate) fn append(&mut self, index: Index, configuration: Configuration) {
        assert!(index > self.latest().0, "configuration indexes must increase");
        self.0.insert(index, configuration);
    }

    /// Adds the configuration of a snapshot that precedes all known ones.
    pub(crate) fn prepend(&mut self, index: Index, configuration: Configuration) {
        self.0.insert(index, configuration);
    }

    /// Removes the configurations at or after index `from`, when the log is truncated there.
    pub(crate) fn truncate(&mut self, from: Index) {
        self.0.retain(|at, _| *at < from);
        assert!(!self.0.is_empty(), "the snapshot's configuration must not be truncated");
    }

    /// Removes the configurations older than the one in force at a snapshot's index.
    pub(crate) fn compact(&mut self, index: Index) {
        let in_force = self.entry_at(index).0;
        self.0.retain(|at, _| *at >= in_force);
    }

    /// Returns the configuration in force: the latest of the log.
    pub(crate) fn in_force(&self) -> &Configuration {
        self.latest().1
    }

    /// Returns the configuration that is in force when the log ends at `index`.
    pub(crate) fn at(&self, index: Index) -> &Configuration {
        self.entry_at(index).1
    }

    /// Returns the index of the configuration in force.
    pub(crate) fn last_index(&self) -> Index {
        self.latest().0
    }

    fn latest(&self) -> (Index, &Configuration) {
        let (at, configuration) = self.0.iter().next_back().expect("there is a configuration");
        (*at, configuration)
    }

    fn entry_at(&self, index: Index) -> (Index, &Configuration) {
        let (at, configuration) = self
            .0
            .iter()
            .rfind(|(at, _)| **at <= index)
            .expect("index must not be below the snapshot");
        (*at, configuration)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(voters: &[&str]) -> Configuration {
        Configuration::bootstrap(voters.iter().map(|name| name.parse().unwrap()))
    }

    #[test]
    fn truncation_brings_back_what_was_in_force() {
        let mut all = Configurations::new(0, of(&["a"]));
        all.append(3, of(&["a", "b"]));
        all.append(5, of(&["a", "b", "c"]));
        assert_eq!(all.in_force(), &of(&["a", "b", "c"]));
        assert_eq!(all.at(4), &of(&["a", "b"]));
        all.truncate(5);
        assert_eq!(all.in_force(), &of(&["a", "b"]));
        all.truncate(2);
        assert_eq!(all.in_force(), &of(&["a"]));
    }

    #[test]
    fn compaction_keeps_what_is_in_force_at_the_snapshot() {
        let mut all = Configurations::new(0, of(&["a"]));
        all.append(3, of(&["a", "b"]));
        all.append(9, of(&["b"]));
        all.compact(7);
        assert_eq!(all.at(7), &of(&["a", "b"]));
        assert_eq!(all.in_force(), &of(&["b"]));
        assert_eq!(all.0.keys().count(), 2);
    }
}
