//! Crash recovery and repair: loads the snapshot, the log and VOTE, and checks that they agree.

use std::collections::BTreeSet;
use std::io::{self, Read};
use std::panic::resume_unwind;

use raftkv_raft::{Recovered, Replayed};
use raftkv_storage::Error;
use raftkv_storage::data_dir::DataDir;
use raftkv_storage::fs::Place;
use raftkv_storage::keyspace::Keyspace;
use raftkv_storage::keyspace::containment::Skips;
use raftkv_storage::snapshot::{self, Latest, SnapshotReader};
use raftkv_storage::types::{ClusterId, Configuration, Entry, EntryId, HardState, Payload};
use raftkv_storage::wal::{self, Reader, Record, Wal, WalOptions};
use tracing::{info, warn};

use super::new_cluster;
use super::replay::{Interrupted, find_skips, read_pieces, replay};
use super::state::State;

/// The state recovered from a data directory.
pub struct Opened {
    /// The directory, locked.
    pub data_dir: DataDir,
    /// The log, open for appending.
    pub wal: Wal,
    /// The initial state of Raft.
    pub recovered: Recovered,
    /// The keyspace loaded from the newest snapshot.
    pub keyspace: Keyspace,
    /// The newest snapshot's file.
    pub snapshot: Option<Place>,
}

/// Restores the durable state, or reports the corruption that prevents it.
///
/// Applies the committed entries before the newest `memory_bytes` of the log instead of returning
/// them. The keyspace and [`Recovered::snapshot`] then describe the state after those entries, so
/// Raft needs a [stored log](raftkv_raft::Raft::with_stored_log).
pub fn recover(
    data_dir: DataDir,
    options: WalOptions,
    memory_bytes: usize,
) -> Result<(Opened, Replayed), Error> {
    let found = read(&data_dir, options, memory_bytes)?;
    reconcile(data_dir, found)
}

/// Quarantines corrupt data, recovers the rest, and marks the node as recovering. An intact
/// directory is recovered as usual.
///
/// Everything except the vote can be fetched from the leader. The vote is in both VOTE and the log;
/// if neither is usable, repair fails. If there are no entries at all, the operator must ensure
/// that all other nodes are running and connected.
///
/// `memory_bytes` is as in [`recover`].
pub fn repair(
    mut data_dir: DataDir,
    options: WalOptions,
    memory_bytes: usize,
) -> Result<(Opened, Replayed), Error> {
    loop {
        let error = match read(&data_dir, options.clone(), memory_bytes) {
            Err(error) if error.is_damage() => error,
            Err(error) => return Err(error),
            Ok(found) => {
                if found.log.entries.is_empty() && found.log.base == EntryId::default() {
                    // A repair request implies that a log existed. If the node was since started
                    // without `--repair`, its new log also holds the vote.
                    if found.log.hard_state == HardState::default() {
                        data_dir.check_vote()?;
                    }
                    let hard_state = latest_hard_state(&data_dir, found.log.hard_state)?;
                    data_dir.record_vote(hard_state, true)?;
                }
                return reconcile(data_dir, found);
            }
        };
        let dirs = [data_dir.wal_dir(), data_dir.snapshot_dir()];
        let damaged =
            dirs.iter().find(|dir| error.path().is_some_and(|path| path.starts_with(dir)));
        let Some(damaged) = damaged.filter(|_| data_dir.check_vote().is_ok()) else {
            return Err(error);
        };
        let quarantined = data_dir.quarantine(damaged)?;
        warn!(%error, aside = %quarantined.display(), "quarantined corrupt data");
    }
}

/// The snapshot and the log, checked against each other.
struct OnDisk {
    newest: Option<Latest>,
    state: State,
    replayed: Replayed,
    wal: Wal,
    log: wal::Recovered,
}

/// Reads the newest snapshot and the log, and checks that no entries are missing between them.
fn read(data_dir: &DataDir, options: WalOptions, memory_bytes: usize) -> Result<OnDisk, Error> {
    let wal_dir = data_dir.wal_dir();
    let uses_threads = options.uses_threads;
    let open_log = || Wal::open_within(&wal_dir, options, memory_bytes);
    let snapshot_dir = data_dir.snapshot_dir();
    let ((newest, keyspace), (wal, mut log), mut skips) = if uses_threads {
        // Both reads are CPU-bound, so they run in parallel.
        std::thread::scope(|scope| {
            let (started, start) = std::sync::mpsc::channel();
            let open_and_scan = move || {
                let (wal, log) = open_log()?;
                // The result counts only if the state does start at that entry.
                let scan = |start| Some((start, find_skips(start, &wal.reader(), &log).ok()?));
                let skips = start.recv().ok().and_then(scan);
                Ok::<_, Error>(((wal, log), skips))
            };
            let thread = std::thread::Builder::new().name("wal-open".into());
            let log = thread.spawn_scoped(scope, open_and_scan);
            let log = log.map_err(Error::io("start a thread for", &wal_dir))?;
            let loaded = snapshot::load_newest(&snapshot_dir, move |reader| {
                let _ = started.send(reader.meta().last);
                restore(reader)
            });
            let snapshot = match loaded {
                Some((newest, keyspace)) => Ok((Some(newest), keyspace)),
                None => read_snapshot(&snapshot_dir),
            };
            let log = log.join().unwrap_or_else(|panic| resume_unwind(panic));
            let (snapshot, (log, skips)) = (snapshot?, log?);
            Ok((snapshot, log, skips))
        })?
    } else {
        (read_snapshot(&snapshot_dir)?, open_log()?, None)
    };
    let is_known = data_dir.cluster().is_some() && !data_dir.is_recovering();
    if is_known && log == wal::Recovered::default() {
        let reason = "the log is gone, although IDENTITY shows that this node had joined a cluster";
        return Err(Error::missing(&wal_dir, reason));
    }
    check_segments(&wal_dir, wal.segment(), data_dir.segment())?;
    let mut state = State::new(keyspace, newest.as_ref().map(|newest| newest.meta.clone()));
    let reader = wal.reader();
    let skips = match skips.take_if(|(start, _)| *start == state.last) {
        Some((_, skips)) => skips,
        None => find_skips(state.last, &reader, &log)?,
    };
    let replayed = replay_settled(&mut state, &mut log, (&reader, uses_threads), &skips, data_dir)?;
    check_no_gap(&snapshot_dir, newest.as_ref(), state.last, &wal_dir, &log)?;
    Ok(OnDisk { newest, state, replayed, wal, log })
}

/// Applies the entries that are only on the disk, up to one that panics or that an uncommitted skip
/// entry may change. The entries from there on move into `log`, so that the replica deals with
/// them.
fn replay_settled(
    state: &mut State,
    log: &mut wal::Recovered,
    (reader, reads_ahead): (&Reader, bool),
    skips: &Skips,
    data_dir: &DataDir,
) -> Result<Replayed, Error> {
    let (wal_dir, start) = (data_dir.wal_dir(), state.last);
    let is_settled = |index| skips.outside_ranges(index) == index;
    let mut limit = if is_settled(start.index) { log.base.index } else { start.index };
    let replayed = loop {
        let through = skips.outside_ranges(limit);
        match replay(state, (reader, reads_ahead), (through, skips), &wal_dir, &mut |_| {}) {
            Err(Interrupted::Panic(index, panic)) => {
                warn!(index, %panic, "a log entry panics; loading the state before it");
                drop(std::mem::take(&mut state.keyspace));
                let (newest, keyspace) = read_snapshot(&data_dir.snapshot_dir())?;
                (*state, limit) = (State::new(keyspace, newest.map(|it| it.meta)), index - 1);
            }
            result => break result.map_err(|error| error.into_error(&wal_dir))?,
        }
    };
    let mut unapplied = Vec::new();
    read_pieces(reader, state.last, log.base.index, |entries| {
        unapplied.extend(entries);
        Ok::<(), Error>(())
    })?;
    if !unapplied.is_empty() {
        unapplied.append(&mut log.entries);
        (log.base, log.entries) = (state.last, unapplied);
    }
    Ok(replayed)
}

/// Fails if the log ends before the segment that VOTE names.
pub(super) fn check_segments(wal_dir: &Place, ends: u64, ended: u64) -> Result<(), Error> {
    if ends < ended {
        let reason = format!("log files are missing: it ends with segment {ends:x}, not {ended:x}");
        return Err(Error::missing(wal_dir, reason));
    }
    Ok(())
}

/// Fails if entries are in neither the log nor the recovered state, which ends at `last`.
pub(super) fn check_no_gap(
    snapshot_dir: &Place,
    newest: Option<&Latest>,
    last: EntryId,
    wal_dir: &Place,
    log: &wal::Recovered,
) -> Result<(), Error> {
    if let Some(Latest { newest, .. }) = newest
        && (newest.index, newest.term) > (last.index, last.term)
        && !holds(log.base, &log.entries, *newest)
    {
        snapshot::verify_newest(snapshot_dir)?;
    }
    if log.base.index > last.index {
        // Report a corrupt snapshot in preference to the gap that it causes.
        if snapshot_dir.is_present()? {
            snapshot::verify_newest(snapshot_dir)?;
        }
        let reason = format!(
            "the log begins after entry {}, but the newest valid snapshot ends at {last}: a \
             snapshot is missing",
            log.base,
        );
        return Err(Error::missing(wal_dir, reason));
    }
    Ok(())
}

/// Reads the newest snapshot, if there is one.
pub(super) fn read_snapshot(dir: &Place) -> Result<(Option<Latest>, Keyspace), Error> {
    load_snapshot(snapshot::latest(dir)?)
}

pub(super) fn load_snapshot(newest: Option<Latest>) -> Result<(Option<Latest>, Keyspace), Error> {
    let keyspace = match &newest {
        None => Keyspace::default(),
        Some(Latest { place, .. }) => {
            restore(&mut SnapshotReader::open(place)?).map_err(Error::reading(place))?
        }
    };
    Ok((newest, keyspace))
}

/// Durably brings the log, VOTE and IDENTITY into agreement, and returns the recovered state.
fn reconcile(mut data_dir: DataDir, found: OnDisk) -> Result<(Opened, Replayed), Error> {
    let OnDisk { newest, state, replayed, mut wal, log } = found;
    let (last, meta, keyspace) = (state.last, state.meta(), state.keyspace);
    let mut records = Vec::new();
    // A crash may have come between the writes to the log and to VOTE. No vote was sent in that
    // case.
    let hard_state = latest_hard_state(&data_dir, log.hard_state)?;
    if hard_state != log.hard_state {
        records.push(Record::HardState(hard_state));
    }
    // Without IDENTITY it is unknown whether this node had a log.
    let is_recovering =
        data_dir.is_recovering() || (!data_dir.has_identity() && log == wal::Recovered::default());
    let (base, entries) = if holds(log.base, &log.entries, last) {
        (log.base, log.entries)
    } else {
        // The process crashed after installing a snapshot and before logging the reset, so log it
        // now.
        records.push(Record::Reset(last));
        (last, Vec::new())
    };
    if !records.is_empty() {
        wal.append(&records)?;
        wal.sync()?;
    }
    let keys = keyspace.view().len();
    let (snapshot, saved) = newest.map(|newest| (newest.place, newest.meta.last)).unzip();
    let saved = saved.unwrap_or_default();
    info!(
        snapshot = %saved,
        entries = entries.len(),
        keys,
        is_recovering,
        replayed = last.index - saved.index,
        "recovered"
    );
    let pledged_us = data_dir.lease_grant_us();
    let recovered =
        Recovered { hard_state, snapshot: meta, base, entries, is_recovering, pledged_us };
    check_cluster(&data_dir, &wal, &recovered)?;
    data_dir.record_vote(hard_state, is_recovering)?;
    // A repair that rewrites IDENTITY takes the format from the data.
    let level = keyspace.cluster().level.0.max(super::feature_level(&recovered.entries));
    let raised = data_dir.record_feature_level(level);
    match raised.and_then(|()| data_dir.record_identity(wal.cluster())) {
        // The existing IDENTITY is out of date but still valid.
        Err(error) if error.is_no_space() && data_dir.has_identity() => {
            warn!(%error, "no space to update IDENTITY; keeping the existing file");
        }
        recorded => recorded?,
    }
    data_dir.record_segment(wal.segment())?;
    wal.wait_for_next_segment();
    Ok((Opened { data_dir, wal, recovered, keyspace, snapshot }, replayed))
}

fn latest_hard_state(data_dir: &DataDir, logged: HardState) -> Result<HardState, Error> {
    let voted = data_dir.hard_state();
    let both = [voted, logged];
    if voted.term == logged.term && both.iter().all(|state| state.vote.is_some()) && voted != logged
    {
        let reason = format!("conflicting votes: the log has {logged:?}, but VOTE has {voted:?}");
        return Err(Error::refused(&data_dir.wal_dir(), reason));
    }
    let latest = both.into_iter().max_by_key(|state| (state.term, state.vote.is_some()));
    Ok(latest.unwrap_or_default())
}

/// Loads the keyspace from a local or received snapshot. Fails on trailing bytes, or if the
/// keyspace is ahead of the snapshot's last entry: later entries would be applied twice.
pub fn restore(snapshot: &mut SnapshotReader) -> io::Result<Keyspace> {
    let invalid = |reason: String| Err(io::Error::new(io::ErrorKind::InvalidData, reason));
    let last = snapshot.meta().last;
    let mut keyspace = Keyspace::read_from(snapshot)?;
    if keyspace.applied() > last.index {
        let applied = keyspace.applied();
        return invalid(format!(
            "corrupt snapshot: applied index {applied} is beyond its last entry {last}"
        ));
    }
    // Reading to the end makes the reader verify the footer.
    if snapshot.read(&mut [0])? > 0 {
        return invalid("corrupt snapshot: trailing bytes after the keyspace".to_owned());
    }
    new_cluster::skip_gap(&mut keyspace, last);
    Ok(keyspace)
}

/// Returns whether the log that follows `base` contains the entry.
pub(super) fn holds(base: EntryId, entries: &[Entry], id: EntryId) -> bool {
    let offset = usize::try_from(id.index.saturating_sub(base.index)).unwrap_or(usize::MAX);
    match offset.checked_sub(1) {
        None => base == id,
        Some(at) => entries.get(at).is_some_and(|entry| entry.id == id),
    }
}

/// Returns the configuration that the log or the snapshot holds.
pub fn last_configuration(recovered: &Recovered) -> Option<&Configuration> {
    let logged = recovered.entries.iter().rev().find_map(|entry| match &entry.payload {
        Payload::Configuration(configuration) => Some(configuration),
        _ => None,
    });
    logged.or(recovered.snapshot.as_ref().map(|meta| &meta.configuration))
}

/// Rejects a log whose cluster id differs from the one recorded in the directory.
fn check_cluster(data_dir: &DataDir, wal: &Wal, recovered: &Recovered) -> Result<(), Error> {
    let recorded = data_dir.cluster();
    let held = last_configuration(recovered).and_then(|configuration| configuration.cluster);
    let known = [recorded, wal.cluster(), held].into_iter().flatten().collect::<BTreeSet<_>>();
    // The recorded id was committed, so a log without it has been replaced or truncated.
    let lacks_it = recorded.is_some() && held.is_none() && !recovered.is_recovering;
    if known.len() > 1 || lacks_it {
        let name =
            |id: Option<ClusterId>| id.map_or_else(|| "none".to_owned(), |id| id.to_string());
        let reason = format!(
            "cluster id mismatch: {} in the log, {} in the segment headers, {} in IDENTITY; \
             check for files copied from another cluster",
            name(held),
            name(wal.cluster()),
            name(recorded),
        );
        return Err(Error::refused(&data_dir.wal_dir(), reason));
    }
    Ok(())
}
