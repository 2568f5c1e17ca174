//! The flags of `raftkv serve` for the log archive.

use std::time::Duration;

use clap::builder::FalseyValueParser;
use raftkv_archive::{Access, Archive, Catalog, Error, Group, Layout, Location, Target};
use raftkv_storage::keyspace::slots::Shard;

use super::store::{self, StoreArgs};
use super::units::{retention, size_in, time_with_unit};
use crate::error::{ConfigError, invalid};
use crate::sources::environment::unless_empty;

const DAY_MS: u64 = 86_400_000;

#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct ArchiveArgs {
    /// Continuously store the log here, for point-in-time recovery: s3://BUCKET/PREFIX, or a
    /// directory that all nodes share
    #[arg(long, env = unless_empty("RAFTKV_ARCHIVE"), value_name = "URL")]
    #[arg(value_parser = store::location(), hide_env_values = true)]
    archive: Option<Location>,
    /// How far back a restore from the archive must reach, with a unit (12h, 30d) [default: 7d]
    #[arg(long, env = unless_empty("RAFTKV_ARCHIVE_RETAIN"), value_name = "TIME")]
    #[arg(value_parser = retention(1_000..=36_500 * DAY_MS))]
    archive_retain: Option<u64>,
    /// Longest time between two full copies of the data in the archive [default: 1d, or
    /// --archive-retain if that is shorter]
    #[arg(long, env = unless_empty("RAFTKV_ARCHIVE_BASE_INTERVAL"), value_name = "TIME")]
    #[arg(value_parser = time_with_unit(1_000..=366 * DAY_MS))]
    archive_base_interval: Option<u64>,
    /// Most log that a node keeps on its disk while the archive fails. Beyond it, or if the disk
    /// is short of space, the archive gets a gap [default: twice the data, at least 4GiB]
    #[arg(long, env = unless_empty("RAFTKV_ARCHIVE_LOG_BYTES"), value_name = "SIZE")]
    #[arg(value_parser = size_in(1 << 16..=1 << 50))]
    archive_log_bytes: Option<u64>,
    /// If all nodes start empty and the archive holds data, restore its end instead of waiting
    #[arg(long, env = "RAFTKV_ARCHIVE_RESTORE", value_parser = FalseyValueParser::new())]
    archive_restore: bool,
    #[command(flatten)]
    store: StoreArgs,
}

/// Where and how a node archives its log.
#[derive(Clone, Debug)]
pub struct ArchiveConfig {
    /// The folder of this node's shard, or the root if it has none.
    pub location: Location,
    pub archive: Archive,
    pub access: Access,
    pub retain: Duration,
    pub base_interval: Duration,
    /// `None` for the automatic limit.
    pub log_bytes: Option<u64>,
    pub restores: bool,
    root: Group,
    shard_count: usize,
}

impl ArchiveConfig {
    /// Returns whether the archive has data of this shard, or of another number of shards.
    pub fn has_data(&self) -> Result<bool, Error> {
        Ok(!self.archive.clusters()?.is_empty() || !self.other_layouts()?.is_empty())
    }

    /// Returns the catalog for `--archive-restore`. Fails if the data has been resharded since.
    pub fn newest_catalog(&self) -> Result<Catalog, Error> {
        let own = self.archive.choose(None, Target::End);
        let end_ms = match &own {
            Ok(catalog) => catalog.lifetime_ms().1,
            Err(_) if self.archive.clusters()?.is_empty() => 0,
            Err(_) => return own,
        };
        for layout in self.other_layouts()? {
            if layout.end_ms()? > end_ms {
                return Err(Error::Refused(format!(
                    "{} has newer data, which was written with --shards {}; use that number, or \
                     run 'raftkv restore' with --shards {}",
                    layout.location,
                    layout.groups.len(),
                    self.shard_count
                )));
            }
        }
        own
    }

    fn other_layouts(&self) -> Result<Vec<Layout>, Error> {
        let mut layouts = self.root.layouts()?;
        layouts.retain(|it| it.has_log && it.groups.len() != self.shard_count);
        Ok(layouts)
    }
}

impl ArchiveArgs {
    pub(crate) fn access(&self, location: &Location) -> Result<Access, ConfigError> {
        self.store.check_scheme(location)?;
        self.store.resolve(location).map(Access::on_node)
    }

    pub(crate) fn check(&self, shard: Option<Shard>) -> Result<Option<ArchiveConfig>, ConfigError> {
        let Some(location) = self.archive.clone() else {
            let dependents = [
                ("--archive-retain", self.archive_retain.is_some()),
                ("--archive-base-interval", self.archive_base_interval.is_some()),
                ("--archive-log-bytes", self.archive_log_bytes.is_some()),
                ("--archive-restore", self.archive_restore),
            ];
            let reason = "needs --archive, without which no log is archived";
            let given = dependents.into_iter().find(|(_, is_given)| *is_given);
            return given.map_or(Ok(None), |(flag, _)| Err(invalid(flag, reason)));
        };
        let access = self.access(&location)?;
        let archive = Archive::open(&location, &access)
            .map_err(|error| invalid("--archive", error.to_string()))?;
        let root = Group::root(location, archive);
        let Group { location, archive, .. } = root.of_shard(shard);
        let retain_ms = self.archive_retain.unwrap_or(7 * DAY_MS);
        let base_interval_ms = self.archive_base_interval.unwrap_or(retain_ms.min(DAY_MS));
        Ok(Some(ArchiveConfig {
            location,
            archive,
            access,
            retain: Duration::from_millis(retain_ms),
            base_interval: Duration::from_millis(base_interval_ms),
            log_bytes: self.archive_log_bytes,
            restores: self.archive_restore,
            root,
            shard_count: shard.map_or(1, Shard::count).into(),
        }))
    }
}
