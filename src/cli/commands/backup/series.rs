//! Chooses the newest backup in a folder, by the headers of the files.
//!
//! A name has the time of a clock that may have been wrong. The backups of one cluster are
//! therefore ordered by their log index. Times only decide between clusters.

use std::collections::BTreeMap;
use std::fs::File;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, bail};
use raftkv_archive as archive;
use raftkv_archive::{Access, Group, ListedBackup, Location};
use raftkv_replica::persist::backup::{Backup, Summary};
use raftkv_replica::timeline::{Purpose, root_of};
use raftkv_storage::members::Roster;
use raftkv_storage::types::{ClusterId, Index};

use super::summary::advise;
use crate::output::print_note;

/// Two clocks, or the name and the header of a backup, agree if they differ by at most this much.
const CLOCK_TOLERANCE_MS: u64 = 5_000;

/// A backup whose header has been read.
pub(super) struct Header {
    pub(super) listed: ListedBackup,
    pub(super) summary: Summary,
}

impl Header {
    /// A backup that was taken by hand has no cluster in its name.
    fn cluster(&self) -> Option<ClusterId> {
        self.listed.cluster.or(self.summary.origin.meta.configuration.cluster)
    }

    fn index(&self) -> Index {
        self.summary.origin.meta.last.index
    }

    fn roster(&self) -> &Roster {
        &self.summary.preamble.cluster.roster
    }

    /// Returns the time in its name, unless the header contradicts that. The log time corrects a
    /// node whose clock was behind.
    fn time_ms(&self) -> u64 {
        let stored_ms = self.summary.origin.created_ms.max(self.summary.preamble.time_ms);
        let agrees = stored_ms.abs_diff(self.listed.time_ms) <= CLOCK_TOLERANCE_MS;
        if agrees { self.listed.time_ms } else { stored_ms }
    }

    /// Returns whether an operator has put this backup's cluster in the place of the other's.
    fn replaces(&self, other: &Self) -> bool {
        let Some((own, theirs)) = self.cluster().zip(other.cluster()) else { return false };
        let request = self.roster().lineage.filter(|it| it.purpose == Purpose::Replacement);
        // The log of a later replacement starts at a higher index.
        let is_earlier_attempt = root_of(own, self.roster()) == root_of(theirs, other.roster())
            && other.index() < self.index();
        // Such as a cluster that has started empty by mistake, before the operator restored.
        let shares_a_server = self.roster().members.iter().any(|(id, member)| {
            other.roster().members.get(id).is_some_and(|it| it.addresses == member.addresses)
        });
        self.roster().replaced().any(|id| id == theirs)
            || request.is_some_and(|it| {
                is_earlier_attempt || shares_a_server && other.time_ms() < it.requested_ms
            })
    }
}

/// The newest backup of each cluster in a folder.
pub(super) struct Newest {
    place: Location,
    /// Ordered by time. Those that are dated in the future come first.
    clusters: Vec<Header>,
    unreadable: Vec<(ListedBackup, anyhow::Error)>,
    future_ms: u64,
}

impl Newest {
    /// Reads the backups up to a time. If `cluster` is given, only its backups count.
    pub(super) fn read(
        group: &Group,
        access: &Access,
        until_ms: u64,
        cluster: Option<ClusterId>,
    ) -> anyhow::Result<Self> {
        let (place, mut clusters, mut unreadable) =
            (group.location.clone(), BTreeMap::<_, Header>::new(), Vec::new());
        for listed in group.archive.backups()? {
            if listed.cluster.zip(cluster).is_some_and(|(named, wanted)| named != wanted) {
                continue;
            }
            match read_summary(&place.join(&listed.name), access) {
                Ok(summary) => {
                    let found = Header { listed, summary };
                    let id = found.cluster();
                    if found.time_ms() <= until_ms
                        && (cluster.is_none() || id == cluster)
                        && clusters.get(&id).is_none_or(|best| best.index() <= found.index())
                    {
                        clusters.insert(id, found);
                    }
                }
                Err(_) if listed.time_ms > until_ms => {}
                Err(_) if cluster.is_some() && listed.cluster.is_none() => {}
                Err(error) => unreadable.push((listed, error)),
            }
        }
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let future_ms = now.as_millis() as u64 + CLOCK_TOLERANCE_MS;
        let mut clusters = Vec::from_iter(clusters.into_values());
        clusters.sort_by_key(|it| (Some(it.time_ms()).filter(|ms| *ms < future_ms), it.index()));
        Ok(Self { place, clusters, unreadable, future_ms })
    }

    /// Returns the summary of each cluster's newest backup.
    pub(super) fn into_summaries(self) -> impl Iterator<Item = Summary> {
        self.clusters.into_iter().map(|it| it.summary)
    }

    /// Returns the newest backup. Fails if one that cannot be read may be newer: it has a later
    /// name, or only the name of the newest is in the future.
    pub(super) fn last(&mut self) -> anyhow::Result<Option<&Header>> {
        let newest = self.clusters.last();
        let may_be_newer = |listed: &ListedBackup| {
            newest.map(|it| it.listed.time_ms).is_none_or(|named_ms| {
                listed.time_ms > named_ms || (listed.time_ms..=named_ms).contains(&self.future_ms)
            })
        };
        match self.unreadable.iter().rposition(|it| may_be_newer(&it.0)) {
            Some(at) => Err(self.unreadable.remove(at).1).with_context(|| {
                let example =
                    newest.map(|it| format!(", such as {}", self.place.join(&it.listed.name)));
                let (place, example) = (&self.place, example.unwrap_or_default());
                format!("cannot use the newest backup in {place}; name an older one{example}")
            }),
            None => Ok(newest),
        }
    }

    /// As [`Newest::last`], but refuses to guess if the folder has backups of another cluster that
    /// was not replaced.
    pub(super) fn choose(mut self) -> anyhow::Result<Option<Location>> {
        self.last()?;
        let Some((newest, others)) = self.clusters.split_last() else { return Ok(None) };
        let is_open = |other: &&Header| {
            // An old backup that was taken by hand is no sign of a second cluster in this folder.
            let is_stray = other.listed.cluster.is_none()
                && other.time_ms() < self.future_ms
                && !other.replaces(newest);
            !is_stray && !newest.replaces(other)
        };
        let is_unknown = |listed: &&ListedBackup| {
            listed.cluster.is_some_and(|id| {
                self.clusters.iter().all(|it| it.cluster() != Some(id))
                    && newest.roster().replaced().all(|it| it != id)
            })
        };
        let unknown = self.unreadable.iter().map(|it| &it.0).rfind(is_unknown);
        let other = others.iter().rfind(is_open).map(|it| (it.cluster(), &it.listed.name));
        if let Some((cluster, name)) = other.or(unknown.map(|it| (it.cluster, &it.name))) {
            let id = |id: Option<ClusterId>| id.map(|id| id.to_string()).unwrap_or_default();
            bail!(
                "{} has backups of two clusters, of which the newer may be a copy, or may have \
                 started empty by mistake. Give --cluster {} for {} ({} keys), or --cluster {} for \
                 {name}",
                self.place,
                id(newest.cluster()),
                newest.listed.name,
                newest.summary.keys,
                id(cluster),
            );
        }
        if let Some((_, error)) = self.unreadable.last() {
            let count = self.unreadable.len();
            print_note(format_args!(
                "warning: cannot read {count} of the older backups: {error:#}"
            ));
        }
        Ok(Some(self.place.join(&newest.listed.name)))
    }
}

fn read_summary(location: &Location, access: &Access) -> anyhow::Result<Summary> {
    let name = location.to_string();
    let input = match location.as_path() {
        Some(path) => {
            let file = File::open(path).with_context(|| format!("cannot open {name}"))?;
            archive::unpack(&name, file, &access.keys)?
        }
        None => archive::open_backup(location, access)?,
    };
    Ok(Backup::open(name.as_ref(), input).map_err(advise)?.summary().clone())
}
