//! Reload: rebuilds the keyspace of a running node from its disk, after an entry has panicked.

use raftkv_storage::Error;
use raftkv_storage::fs::Place;
use raftkv_storage::keyspace::Keyspace;
use raftkv_storage::snapshot;
use raftkv_storage::wal::Reader;
use tracing::{error, info};

use super::recovery::load_snapshot;
use super::replay::{Interrupted, read_pieces, replay};
use super::state::State;
use crate::state_machine::{Reload, ReloadError, Reloaded};

/// Loads the newest snapshot, and applies the log up to the job's entry. It takes as long as that
/// part of a start-up. The node may write its log and its snapshots meanwhile.
#[must_use]
pub fn reload(mut job: Reload, snapshot_dir: &Place, log: &Reader) -> Reloaded {
    let through = job.through;
    let result = match load(&mut job, snapshot_dir, log) {
        Ok(Some(keyspace)) => {
            info!(%through, "loaded the data again");
            Ok(keyspace)
        }
        Ok(None) => {
            error!(%through, "the snapshot on disk holds a skipped command; waiting for another");
            Err(ReloadError::Unreachable)
        }
        Err(error) => {
            error!(%through, %error, "cannot load the data again");
            let is_panic = matches!(error, Interrupted::Panic(..));
            Err(if is_panic { ReloadError::Unreachable } else { ReloadError::Disk })
        }
    };
    job.finish(result)
}

/// Returns `None` if the snapshot was taken inside the range of a skip entry.
fn load(
    job: &mut Reload,
    snapshot_dir: &Place,
    log: &Reader,
) -> Result<Option<Keyspace>, Interrupted> {
    let (newest, keyspace) = load_snapshot(snapshot::find_latest(snapshot_dir)?)?;
    let mut state = State::new(keyspace, newest.map(|newest| newest.meta));
    read_pieces(log, state.last, job.through.index, |entries| {
        entries.iter().for_each(|entry| _ = job.skips.note(entry));
        Ok::<(), Error>(())
    })?;
    if job.skips.ranges_with(state.last.index).next().is_some() {
        return Ok(None);
    }
    replay(&mut state, (log, false), (job.through.index, &job.skips), snapshot_dir, &mut |_| {})?;
    if state.last != job.through {
        // A newer snapshot has just replaced this one, or a part of the log.
        return Err(Error::missing(snapshot_dir, "the log does not continue the snapshot").into());
    }
    Ok(Some(state.keyspace))
}
