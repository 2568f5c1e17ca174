//! The flags that choose a point in an archive, and the replay to it.

use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::ensure;
use chrono::DateTime;
use raftkv_archive::{Access, Archive, Catalog, Location, Replayed, Target, parse_cluster};
use raftkv_storage::types::{ClusterId, Index};

use crate::output::{Progress, print_note};

const HEADING: &str = "Point-in-time recovery";
/// The clock is read once for so many entries.
const PROGRESS_STRIDE: Index = 256;

#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct TargetArgs {
    /// Stop after the last entry at or before this time, which needs a zone: 2027-01-31T09:30:00Z
    /// [default: the end of the archive]
    #[arg(long, value_name = "TIME", value_parser = parse_time, help_heading = HEADING)]
    to_time: Option<u64>,
    /// Stop after the entry with this index
    #[arg(long, value_name = "INDEX", conflicts_with = "to_time", help_heading = HEADING)]
    to_index: Option<Index>,
    /// Id of the cluster, if the archive holds several; with shards, one for each, separated by
    /// commas [default: the one that has the target]
    #[arg(long = "cluster", value_name = "ID", value_parser = cluster_id, help_heading = HEADING)]
    #[arg(value_delimiter = ',')]
    pub(crate) archived_clusters: Vec<ClusterId>,
}

impl TargetArgs {
    pub(crate) fn target(&self) -> Target {
        let index = self.to_index.map(Target::Index);
        index.or(self.to_time.map(Target::Time)).unwrap_or(Target::End)
    }

    pub(crate) fn is_given(&self) -> bool {
        self.target() != Target::End || !self.archived_clusters.is_empty()
    }

    /// Returns `--cluster` for the archive of a single group.
    pub(crate) fn only_cluster(&self) -> anyhow::Result<Option<ClusterId>> {
        ensure!(self.archived_clusters.len() <= 1, "--cluster: this archive takes only one id");
        Ok(self.archived_clusters.first().copied())
    }

    /// Replays an archive to the target, until `stop` is set. Prints progress and warnings.
    pub(crate) fn replay(
        &self,
        location: &Location,
        access: &Access,
        stop: &AtomicBool,
    ) -> anyhow::Result<Replayed> {
        let catalog = self.choose(&Archive::open(location, access)?, self.only_cluster()?)?;
        self.replay_catalog(&catalog, stop)
    }

    /// Returns the catalog of `cluster`, or else the one that has the target.
    pub(crate) fn choose(
        &self,
        archive: &Archive,
        cluster: Option<ClusterId>,
    ) -> anyhow::Result<Catalog> {
        let catalog = archive.choose(cluster, self.target())?;
        // The newest cluster may be only a trial restore of an old state.
        if !self.is_given() && archive.clusters()?.len() > 1 {
            print_note(format_args!(
                "note: the archive holds several clusters, of which {} is the newest; 'raftkv \
                 archive status' lists them, and --cluster chooses another",
                catalog.folder().id()
            ));
        }
        Ok(catalog)
    }

    pub(crate) fn replay_catalog(
        &self,
        catalog: &Catalog,
        stop: &AtomicBool,
    ) -> anyhow::Result<Replayed> {
        let mut show = show_progress("replayed");
        let replayed = catalog.replay(self.target(), &mut |index| {
            show(index);
            !stop.load(Ordering::Relaxed)
        })?;
        replayed.warnings.iter().for_each(|it| print_note(format_args!("warning: {it}")));
        Ok(replayed)
    }
}

/// Returns a function that reports the index that a long pass over the log has reached.
pub(crate) fn show_progress(verb: &str) -> impl FnMut(Index) {
    let mut progress = Progress::start();
    move |index| {
        if index % PROGRESS_STRIDE == 0 {
            progress.update(format_args!("{verb} the log up to index {index}"));
        }
    }
}

pub(crate) fn cluster_id(text: &str) -> Result<ClusterId, &'static str> {
    parse_cluster(&text.to_ascii_lowercase())
        .ok_or("expected 32 hexadecimal digits, as 'raftkv archive status' prints them")
}

/// Parses a date and time with a zone into Unix milliseconds.
pub(crate) fn parse_time(text: &str) -> Result<u64, &'static str> {
    let text = text.trim().to_ascii_uppercase().replace("UTC", "Z").replace(',', ".");
    let text = text.replacen('T', " ", 1);
    let formats = ["%Y-%m-%d %H:%M:%S%.f %#z", "%Y-%m-%d %H:%M %#z"];
    let time = formats.iter().find_map(|format| DateTime::parse_from_str(&text, format).ok());
    let time = time.ok_or(
        "expected a date and time with a zone, such as 2027-01-31T09:30:00Z or \
         2027-01-31T10:30:00+01:00",
    )?;
    u64::try_from(time.timestamp_millis()).map_err(|_| "the time is before 1970")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_needs_a_zone() {
        for text in [
            "1970-01-02T00:00:00Z",
            "1970-01-02t00:00:00.000999z",
            "1970-01-02 00:00:00 UTC",
            "1970-01-02T01:30:00+01:30",
            "1970-01-01 19:00:00-05",
            "1970-01-02T02:00:00,000+0200",
            "1970-01-02T00:00Z",
        ] {
            assert_eq!(parse_time(text), Ok(86_400_000), "{text}");
        }
        for text in ["2027-01-31T09:30:00", "2027-01-31", "2027-02-30T09:30:00Z", "1800000000"] {
            assert!(parse_time(text).unwrap_err().contains("zone"), "{text}");
        }
    }
}
