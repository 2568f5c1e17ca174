//! The contents of the [`Marker`] files that keep a node's state of service across restarts.
//!
//! `raftkv recover` deletes `DIVERGED` and `SUPERSEDED`. `SERVED` and `REPLACE` apply in every
//! cluster. The others begin with the cluster id, so they stop applying when that id changes.

use std::path::{Path, PathBuf};
use std::time::Duration;

use raftkv_replica::timeline::{Origin, Source, StoppedBy, Stored, VersionFloor, parse_cluster_id};
use raftkv_storage::Error;
use raftkv_storage::data_dir::Marker;
use raftkv_storage::members::Incarnation;
use raftkv_storage::types::{ClusterId, EntryId, Index};
use raftkv_support::task;
use tokio::sync::watch;
use tracing::{error, warn};

const RETRY_INTERVAL: Duration = Duration::from_secs(5);

fn marker_text(cluster: Option<ClusterId>, rest: &str) -> String {
    cluster.map_or_else(|| format!("-{rest}\n"), |cluster| format!("{cluster}{rest}\n"))
}

pub(crate) fn is_removed(dir: &Path, id: Option<ClusterId>) -> Result<bool, Error> {
    Ok(Marker::Removed.read(dir)? == Some(marker_text(id, "")))
}

fn is_candidate(dir: &Path, id: Option<ClusterId>) -> Result<bool, Error> {
    Ok(Marker::Candidate.read(dir)? == Some(marker_text(id, "")))
}

/// Writes `REMOVED`. A failure is only logged: the peers will report the removal again.
pub(crate) fn set_removed(dir: &Path, cluster: Option<ClusterId>) {
    if let Err(error) = Marker::Removed.write(dir, Some(&marker_text(cluster, ""))) {
        warn!(%error, "cannot write the REMOVED file");
    }
}

/// Returns the stored incarnation, checking its cluster if one is given. A missing or damaged file
/// means zero, so that a node that lost it counts as removed, and never as another member.
pub(crate) fn incarnation(dir: &Path, cluster: Option<ClusterId>) -> Result<Incarnation, Error> {
    let text = Marker::Incarnation.read(dir)?.unwrap_or_default();
    let stored = text.trim_end().split_once(' ');
    let stored = stored.filter(|(owner, _)| cluster.is_none_or(|id| id.to_string() == *owner));
    Ok(stored.and_then(|(_, number)| number.parse().ok()).unwrap_or(0))
}

/// Stores the node's incarnation. Must be called before the node has a log.
pub(crate) fn set_incarnation(dir: &Path, id: ClusterId, number: Incarnation) -> Result<(), Error> {
    Marker::Incarnation.write(dir, Some(&format!("{id} {number}\n")))
}

/// The part of the replica's state that is stored in marker files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MarkerState {
    pub(crate) cluster: Option<ClusterId>,
    pub(crate) diverged_at: Option<Index>,
    pub(crate) guard: Stored,
    pub(crate) version_floor: VersionFloor,
}

impl MarkerState {
    /// Reads the files. A damaged `DIVERGED` means diverged, and a damaged `RESTORED` unconfirmed.
    pub(crate) fn load(dir: &Path, cluster: Option<ClusterId>) -> Result<Self, Error> {
        let diverged_at = Marker::Diverged.read(dir)?.map(|it| it.trim().parse().unwrap_or(0));
        let (is_unconfirmed, origin) = match Marker::Restored.read(dir)?.as_deref().map(parse) {
            Some(Some((owner, state))) if Some(owner) == cluster => state,
            parsed => (cluster.is_some() && parsed == Some(None), None),
        };
        let superseded = Marker::Superseded.read(dir)?.filter(|_| cluster.is_some());
        let is_replaced = superseded.is_some();
        let stopped_by = superseded.as_deref().and_then(parse_stop);
        let takeover = Marker::Replace.read(dir)?.map(|text| Source::from_marker(&text));
        let can_return = is_candidate(dir, cluster)?;
        let served = Marker::Served.read(dir)?.unwrap_or_default();
        let revisions = served.split_whitespace().map_while(|it| it.parse().ok());
        let version_floor = VersionFloor::from_revisions(&Vec::from_iter(revisions));
        let guard =
            Stored { is_unconfirmed, origin, can_return, is_replaced, takeover, stopped_by };
        Ok(Self { cluster, diverged_at, guard, version_floor })
    }

    pub(crate) fn store(self, dir: &Path) -> Result<(), Error> {
        let Self { cluster, diverged_at, guard, version_floor } = self;
        let index = diverged_at.map(|index| format!("{index}\n"));
        let write = |text| Marker::Diverged.write(dir, text);
        // A full disk may still take an empty file.
        write(index.as_deref()).or_else(|_| write(diverged_at.map(|_| "")))?;
        let stop = guard.stopped_by.map(|it| format!("{} {} {}\n", it.node, it.cluster, it.at_ms));
        let write = |text| Marker::Superseded.write(dir, guard.is_replaced.then_some(text));
        write(stop.as_deref().unwrap_or_default()).or_else(|_| write(""))?;
        if guard.takeover.is_none() {
            Marker::Replace.write(dir, None)?;
        }
        if cluster.is_none() {
            return Ok(());
        }
        if !guard.is_unconfirmed && !guard.is_replaced && guard.takeover.is_none() {
            Marker::Peers.write(dir, None)?;
        }
        // A full disk must not keep the other markers from being deleted.
        let [known, own] = version_floor.revisions();
        let floor = (known > 0).then(|| format!("{known} {own}\n"));
        let served = Marker::Served.write(dir, floor.as_deref());
        if !guard.can_return && is_candidate(dir, cluster)? {
            Marker::Candidate.write(dir, None)?;
        }
        let origin = guard.origin.map(|Origin { voter, last, payload_hash, .. }| {
            format!(" {voter} {} {} {payload_hash:032x}", last.term, last.index)
        });
        let state = match guard.is_unconfirmed {
            true => Some(format!(" unconfirmed{}", origin.unwrap_or_default())),
            false => origin.map(|origin| format!(" confirmed{origin}")),
        };
        Marker::Restored.write(dir, state.map(|state| marker_text(cluster, &state)).as_deref())?;
        served
    }

    /// Starts a task that rewrites the files whenever the returned sender's value changes.
    pub(crate) fn follow(self, dir: PathBuf) -> watch::Sender<Self> {
        let (sender, mut receiver) = watch::channel(self);
        task::spawn(async move {
            while receiver.changed().await.is_ok() {
                let (marks, dir) = (*receiver.borrow_and_update(), dir.clone());
                if let Ok(Err(error)) = task::spawn_blocking(move || marks.store(&dir)).await {
                    error!(%error, "cannot write a marker file; retrying");
                    tokio::time::sleep(RETRY_INTERVAL).await;
                    if receiver.has_changed().is_ok() {
                        receiver.mark_changed();
                    }
                }
            }
        });
        sender
    }
}

/// Parses `NODE CLUSTER TIME`. Earlier releases have left the file empty.
fn parse_stop(text: &str) -> Option<StoppedBy> {
    let [node, cluster, at_ms] = Vec::from_iter(text.split_whitespace())[..] else { return None };
    Some(StoppedBy::new(node.parse().ok()?, parse_cluster_id(cluster)?, at_ms.parse().ok()?))
}

/// Parses `CLUSTER (unconfirmed | confirmed) [VOTER TERM INDEX PAYLOAD-HASH]`.
fn parse(text: &str) -> Option<(ClusterId, (bool, Option<Origin>))> {
    let words: Vec<_> = text.split_whitespace().collect();
    let hex = |word| u128::from_str_radix(word, 16).ok();
    let [cluster, status, ref rest @ ..] = words[..] else { return None };
    let cluster = ClusterId(hex(cluster)?);
    let origin = match *rest {
        [] => None,
        [voter, term, index, hash] => Some(Origin {
            cluster,
            voter: voter.parse().ok()?,
            last: EntryId { term: term.parse().ok()?, index: index.parse().ok()? },
            payload_hash: hex(hash)?,
        }),
        _ => return None,
    };
    Some((cluster, (status != "confirmed", origin)))
}
