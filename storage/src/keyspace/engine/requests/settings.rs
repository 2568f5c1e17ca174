//! The batches that change [`ClusterSettings`] and [`ClusterLimits`]. One batch changes all its
//! settings at once, so a cache is never in force without the policy that was given with it.

use crate::keyspace::commands::internal::cache::{CONFIGURE, FLAGS};
use crate::keyspace::commands::internal::limits::SET_LIMITS;
use crate::keyspace::db::cache::scope::CacheScope;
use crate::keyspace::db::limits::ClusterLimits;
use crate::keyspace::db::settings::ClusterSettings;
use crate::keyspace::engine::batch::Batch;
use crate::keyspace::primitives::number::parse_u64;
use crate::keyspace::spec::args::Args;

impl ClusterSettings {
    /// Returns the batch for CONFIG SET, given the names and values of some settings.
    #[must_use]
    pub fn config_batch(settings: &[(&str, String)]) -> Batch {
        batch(CONFIGURE, settings)
    }

    /// Returns the batch that records these settings as the flags of the voters.
    #[must_use]
    pub fn flags_batch(&self) -> Batch {
        let names = CacheScope::NAMES.into_iter().chain(self.choices().map(|(name, _)| name));
        batch(FLAGS, &Vec::from_iter(names.map(|name| (name, self.get(name)))))
    }
}

impl ClusterLimits {
    /// Returns the batch for CONFIG SET, given its time and the names and values of some limits.
    pub fn config_batch(set_at_us: u64, limits: &[(&str, String)]) -> Batch {
        let time = set_at_us.to_string();
        let pairs = limits.iter().flat_map(|(name, value)| [name.as_bytes(), value.as_bytes()]);
        Batch::of_id(SET_LIMITS, &Vec::from_iter([time.as_bytes()].into_iter().chain(pairs)))
    }

    /// Returns the number that a batch of [`ClusterLimits::config_batch`] gives a limit.
    #[must_use]
    pub fn number_in(batch: &Batch, name: &str) -> Option<u64> {
        let (mut commands, mut args) = (batch.written(), Args::default());
        commands.next(&mut args).ok()?.filter(|spec| spec.id == SET_LIMITS)?;
        let pairs = args.from(1).as_chunks().0;
        let [_, value] = pairs.iter().find(|[given, _]| *given == name.as_bytes())?;
        parse_u64(value)
    }
}

fn batch(id: u16, settings: &[(&str, String)]) -> Batch {
    let args = settings.iter().flat_map(|(name, value)| [name.as_bytes(), value.as_bytes()]);
    Batch::of_id(id, &Vec::from_iter(args))
}
