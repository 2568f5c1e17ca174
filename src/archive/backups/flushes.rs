//! The names and the retention of *flush backups*, which hold the keys that a flush has removed.
//!
//! They lie in a folder of their own, so no search for the newest backup finds them. A name has all
//! that the retention needs: `flushdb3-INDEX-KEYS-first-raftkv-TIME-NODE-CLUSTER.backup`. The user
//! and the client are in `NAME.json`, which is encrypted like the backup.
//!
//! The retention treats FLUSHALL and the FLUSHDB of each database separately. So routine flushes
//! displace only each other.

use std::cmp::Reverse;
use std::io::Write;
use std::time::{Duration, UNIX_EPOCH};

use raftkv_replica::Requester;
use raftkv_storage::types::Index;

use super::object::{Unpacked, unpack};
use super::rotation::HOLD_TIME;
use super::series::{Series, backup_name, time_in_name};
use crate::error::Error;
use crate::objects::keys::Keys;
use crate::store::{Store, Upload, target_of_partial};

const FOLDER: &str = "before-flush";
const REQUESTER_SUFFIX: &str = ".json";
/// After this long without a flush of a database, the next one is not a routine flush.
pub const QUIET_MS: u64 = 3_600_000;
/// How many of the largest backups of a database are kept, and how many first and large ones.
const KEPT: usize = 2;
/// The end of the year 9999. A name cannot have a later time.
const TIME_MS_MAX: u64 = 253_402_300_799_999;

/// A flush backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoredFlush {
    /// The database of a FLUSHDB.
    pub db: Option<u8>,
    pub index: Index,
    pub keys: u64,
    /// The log time of the flush, in Unix milliseconds.
    pub time_ms: u64,
    /// Whether it is the first flush of its database after [`QUIET_MS`].
    pub is_first: bool,
    /// Whether it is not a first flush, but was much larger than the flushes before it.
    pub is_large: bool,
    /// The size of the file.
    pub bytes: u64,
}

impl StoredFlush {
    /// Returns whether it is neither first nor large, nor the largest of its database in `all`.
    #[must_use]
    pub fn is_routine(&self, all: &[Self]) -> bool {
        !self.is_first && !self.is_large && self.count_larger(all) > 0
    }

    /// Of two backups of the same size, the older one counts as larger.
    fn count_larger(&self, all: &[Self]) -> usize {
        let rank = |it: &Self| (it.bytes, Reverse(it.index));
        all.iter().filter(|it| it.db == self.db && rank(it) > rank(self)).count()
    }

    fn is_kept(&self, all: &[Self]) -> bool {
        let later = || all.iter().filter(|it| it.db == self.db && it.index > self.index);
        later().next().is_none()
            || self.count_larger(all) < KEPT
            || self.is_first && later().filter(|it| it.is_first).count() < KEPT
            || self.is_large && later().filter(|it| it.is_large).count() < KEPT
    }
}

/// Returns the backups that the retention keeps at this time.
fn kept(mut all: Vec<StoredFlush>, now_ms: u64) -> Vec<StoredFlush> {
    all.retain(|it| Duration::from_millis(now_ms.saturating_sub(it.time_ms)) < HOLD_TIME);
    all.iter().filter(|it| it.is_kept(&all)).copied().collect()
}

/// The flush backups of one node of one cluster.
#[derive(Clone, Debug)]
pub struct FlushSeries {
    store: Store,
    keys: Keys,
    owner: String,
}

impl FlushSeries {
    /// Returns the flush backups that belong to these scheduled backups.
    #[must_use]
    pub fn beside(Series { place, node, cluster, .. }: &Series) -> Self {
        let (store, keys) = (place.store.join(FOLDER).for_copy(0), place.keys.clone());
        Self { store, keys, owner: format!("-{node}-{cluster}") }
    }

    /// Returns whether a path or a URL names a flush backup that has only one database.
    #[must_use]
    pub fn has_one_database(location: &str) -> bool {
        let name = location.rsplit('/').next().and_then(parse);
        name.is_some_and(|it| it.db.is_some())
    }

    #[must_use]
    pub fn name(&self, flush: &StoredFlush) -> String {
        let StoredFlush { db, index, keys, time_ms, is_first, is_large, .. } = *flush;
        let command = db.map_or_else(|| "flushall".to_owned(), |db| format!("flushdb{db}"));
        let time = UNIX_EPOCH + Duration::from_millis(time_ms.min(TIME_MS_MAX));
        let kind = match (is_first, is_large) {
            (true, _) => "first",
            (false, true) => "large",
            (false, false) => "repeated",
        };
        format!("{command}-{index}-{keys}-{kind}-{}", backup_name(time, &self.owner))
    }

    fn parse_own(&self, name: &str) -> Option<StoredFlush> {
        parse(name).filter(|flush| self.name(flush) == name)
    }

    fn own(&self, objects: &[(String, u64)]) -> Vec<StoredFlush> {
        let stored =
            |it: &(String, u64)| Some(StoredFlush { bytes: it.1, ..self.parse_own(&it.0)? });
        objects.iter().filter_map(stored).collect()
    }

    /// Returns the backups, newest first.
    pub fn list(&self) -> Result<Vec<StoredFlush>, Error> {
        let mut all = self.own(&self.store.list().wait()?.objects);
        all.sort_by_key(|it| Reverse((it.index, it.keys, it.db)));
        Ok(all)
    }

    /// Begins a backup of about `data_bytes`.
    pub fn create(
        &self,
        flush: &StoredFlush,
        Requester { user, client }: &Requester,
        data_bytes: u64,
    ) -> Result<Upload, Error> {
        let name = self.name(flush);
        if user.is_some() || client.is_some() {
            let object = format!("{name}{REQUESTER_SUFFIX}");
            let mut upload = self.store.join(&object).create()?.encrypted(&self.keys)?;
            let text = serde_json::json!([user, client]).to_string();
            upload.write_all(text.as_bytes()).map_err(|error| Error::from_io(&object, error))?;
            upload.finish()?;
        }
        self.store.for_copy(data_bytes).join(&name).create()?.encrypted(&self.keys)
    }

    /// Opens a backup, and returns its plain bytes.
    pub fn open(&self, flush: &StoredFlush) -> Result<Unpacked, Error> {
        self.open_object(&self.name(flush))
    }

    /// Returns who has sent the flush, as far as that is stored and can be read.
    #[must_use]
    pub fn requester(&self, flush: &StoredFlush) -> Requester {
        let input = self.open_object(&(self.name(flush) + REQUESTER_SUFFIX)).ok();
        let (user, client) =
            input.and_then(|it| serde_json::from_reader(it).ok()).unwrap_or_default();
        Requester { user, client }
    }

    fn open_object(&self, object: &str) -> Result<Unpacked, Error> {
        let store = self.store.join(object);
        let size = store.size()?.ok_or_else(|| Error::Missing { object: object.to_owned() })?;
        let input = unpack(object, store.read(size)?, &self.keys)?;
        input.check_encrypted(&self.keys).map(|()| input)
    }

    pub fn delete(&self, flush: &StoredFlush) -> Result<(), Error> {
        self.store.delete(vec![self.name(flush), self.name(flush) + REQUESTER_SUFFIX])
    }

    /// Applies the retention, and deletes what failed writes have left. No write may be running.
    pub fn retain(&self, now_ms: u64) -> Result<(), Error> {
        let objects = self.store.list().wait()?.objects;
        let kept = Vec::from_iter(kept(self.own(&objects), now_ms).iter().map(|it| self.name(it)));
        let is_obsolete = |name: &String| {
            let target = target_of_partial(name);
            let backup = target.unwrap_or(name).trim_end_matches(REQUESTER_SUFFIX);
            self.parse_own(backup).is_some()
                && (target.is_some() || !kept.iter().any(|it| it == backup))
        };
        let names = Vec::from_iter(objects.into_iter().map(|it| it.0).filter(is_obsolete));
        if names.is_empty() { Ok(()) } else { self.store.delete(names) }
    }
}

fn parse(name: &str) -> Option<StoredFlush> {
    let [command, index, keys, kind, rest] = Vec::from_iter(name.splitn(5, '-'))[..] else {
        return None;
    };
    let db = match command {
        "flushall" => None,
        _ => Some(command.strip_prefix("flushdb")?.parse().ok()?),
    };
    let time_ms = time_in_name(rest)?.duration_since(UNIX_EPOCH).ok()?.as_millis() as u64;
    let (index, keys) = (index.parse().ok()?, keys.parse().ok()?);
    let (is_first, is_large) = (kind == "first", kind == "large");
    Some(StoredFlush { db, index, keys, time_ms, is_first, is_large, bytes: 0 })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Stores a flush of each database and size, this many minutes apart. Returns the positions of
    /// those that remain.
    fn rotate(minutes: u64, flushes: impl IntoIterator<Item = (Option<u8>, u64)>) -> Vec<Index> {
        let mut all = Vec::<StoredFlush>::new();
        for (index, (db, bytes)) in (0..).zip(flushes) {
            let time_ms = index * minutes * 60_000;
            let is_first = !all.iter().any(|it| it.db == db && time_ms - it.time_ms < QUIET_MS);
            all.push(StoredFlush { db, index, keys: 1, time_ms, is_first, is_large: false, bytes });
            all = kept(all, time_ms);
        }
        all.iter().map(|it| it.index).collect()
    }

    #[test]
    fn routine_flushes_do_not_displace_a_flush_of_another_database() {
        let routine = [(Some(1), 500); 100];
        let flushes = [&routine[..], &[(None, 9), (Some(2), 9)], &routine].concat();
        assert_eq!(rotate(1, flushes), [0, 1, 100, 101, 201]);
    }

    #[test]
    fn first_and_largest_flushes_outlive_later_ones_of_the_same_database() {
        let sizes = [&[5, 50, 9_000, 50, 800][..], &[50; 100]].concat();
        assert_eq!(rotate(1, sizes.into_iter().map(|bytes| (None, bytes))), [0, 2, 4, 104]);
    }

    #[test]
    fn large_flush_outlives_routine_ones_although_earlier_backups_are_larger() {
        let flush = |index, bytes| StoredFlush { index, bytes, ..StoredFlush::default() };
        let large = StoredFlush { is_large: true, ..flush(3, 500) };
        let all = vec![flush(1, 9_000), flush(2, 9_000), large, flush(4, 5), flush(5, 5)];
        assert!(!large.is_routine(&all));
        assert_eq!(Vec::from_iter(kept(all, 0).iter().map(|it| it.index)), [1, 2, 3, 5]);
    }

    #[test]
    fn daily_flushes_are_bounded_and_expire() {
        let flushes = [(None, 9_000)].into_iter().chain((0..31).map(|day| (Some(1), 100 + day)));
        assert_eq!(rotate(24 * 60, flushes), [30, 31]);
    }
}
