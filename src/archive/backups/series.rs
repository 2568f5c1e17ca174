//! The names and the retention of scheduled backups: `raftkv-TIME-NODE-CLUSTER.backup`.
//!
//! A series touches only the names with its own node and cluster id, so a location can be shared.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use raftkv_replica::persist::backup::Backup;
use raftkv_storage::types::{ClusterId, Index, NodeId};
use tracing::warn;

use super::object::{Unpacked, unpack};
use super::rotation::{self, Amount, Generation};
use crate::Archive;
use crate::error::Error;
use crate::store::{Upload, target_of_partial};

/// Ends the name of an empty object that marks the last backup before a loss. The backups that
/// showed the loss may be deleted long before it.
const LOSS_SUFFIX: &str = ".before-loss";

/// The last log index and the data of a backup, if it can be read.
type Header = Option<(Index, Amount)>;

/// Returns a name that sorts by time. It has no colon, which some file systems and tools reject.
pub fn backup_name(time: SystemTime, owner: &str) -> String {
    let time = humantime::format_rfc3339_millis(time.max(UNIX_EPOCH)).to_string();
    format!("raftkv-{}{owner}.backup", time.replace(':', "-"))
}

pub(super) fn time_in_name(name: &str) -> Option<SystemTime> {
    let (date, time) = name.strip_prefix("raftkv-")?.split_once('Z')?.0.split_once('T')?;
    humantime::parse_rfc3339(&format!("{date}T{}Z", time.replace('-', ":"))).ok()
}

/// A backup with a generated name.
#[derive(Clone, Debug)]
pub struct ListedBackup {
    pub name: String,
    /// The time in its name, in Unix milliseconds.
    pub time_ms: u64,
    /// Only a scheduled backup has the cluster in its name.
    pub cluster: Option<ClusterId>,
}

impl ListedBackup {
    fn parse(name: String) -> Option<Self> {
        let cluster = crate::parse_cluster(name.strip_suffix(".backup")?.rsplit('-').next()?);
        let time_ms = time_in_name(&name)?.duration_since(UNIX_EPOCH).ok()?.as_millis() as u64;
        Some(Self { name, time_ms, cluster })
    }
}

impl Archive {
    /// Returns the newest backup set here that has a generated name.
    pub fn newest_set(&self) -> Result<Option<String>, Error> {
        let mut names = self.store.list().wait()?.folders;
        names.retain(|name| time_in_name(name).is_some());
        names.sort_unstable();
        // The caller reads the chosen manifest again, and reports what is wrong with it.
        let manifest = |name: &str| {
            Self { store: self.store.join(name), keys: self.keys.clone() }.manifest(true).ok()?
        };
        let Some(mut newest) = names.pop() else { return Ok(None) };
        let Some(mut best) = manifest(&newest) else { return Ok(Some(newest)) };
        // The last name may come from a clock that was ahead.
        for name in names.into_iter().rev() {
            if let Some(ahead) = manifest(&name).filter(|it| it.is_ahead_of(&best)) {
                (newest, best) = (name, ahead);
            }
        }
        Ok(Some(newest))
    }

    /// Returns the name of the newest backup of any node here, up to a time in Unix milliseconds.
    pub fn newest_backup(&self, until_ms: u64) -> Result<Option<String>, Error> {
        Ok(self.backups()?.into_iter().rfind(|it| it.time_ms <= until_ms).map(|it| it.name))
    }

    /// Lists the backups of all nodes here, oldest first.
    pub fn backups(&self) -> Result<Vec<ListedBackup>, Error> {
        let mut names =
            Vec::from_iter(self.store.list().wait()?.objects.into_iter().map(|it| it.0));
        names.sort_unstable();
        Ok(names.into_iter().filter_map(ListedBackup::parse).collect())
    }
}

/// The backups of one node of one cluster.
#[derive(Clone, Debug)]
pub struct Series {
    pub(super) place: Archive,
    pub(super) node: NodeId,
    pub(super) cluster: ClusterId,
    /// The headers that have been read, by the time and the size of their backups.
    headers: Arc<Mutex<BTreeMap<(SystemTime, u64), Header>>>,
}

impl Series {
    pub fn new(place: Archive, node: NodeId, cluster: ClusterId) -> Self {
        Self { place, node, cluster, headers: Arc::default() }
    }

    /// Returns this node's backups of another cluster.
    #[must_use]
    pub fn of_cluster(&self, cluster: ClusterId) -> Self {
        Self::new(self.place.clone(), self.node, cluster)
    }

    /// Returns whether a place has a scheduled backup by `node`, of any cluster.
    pub fn exists(place: &Archive, node: NodeId) -> Result<bool, Error> {
        let is_own =
            |name, cluster| Self::new(place.clone(), node, cluster).time_of(name).is_some();
        Ok(place.backups()?.iter().any(|it| it.cluster.is_some_and(|id| is_own(&it.name, id))))
    }

    pub fn name(&self, time: SystemTime) -> String {
        backup_name(time, &format!("-{}-{}", self.node, self.cluster))
    }

    fn time_of(&self, name: &str) -> Option<SystemTime> {
        time_in_name(name).filter(|time| self.name(*time) == name)
    }

    /// Returns the times of the backups, oldest first.
    pub fn list(&self) -> Result<Vec<SystemTime>, Error> {
        Ok(self.sizes()?.into_iter().map(|it| it.0).collect())
    }

    /// Returns the time and the size in bytes of each backup, in the order of their times.
    pub fn sizes(&self) -> Result<Vec<(SystemTime, u64)>, Error> {
        let objects = self.place.store.list().wait()?.objects.into_iter();
        let mut sizes = Vec::from_iter(objects.filter_map(|it| Some((self.time_of(&it.0)?, it.1))));
        sizes.sort_unstable();
        Ok(sizes)
    }

    /// Returns the backups in the order of their last log indexes, which a wrong clock cannot
    /// change. Those that cannot be opened come first. `count` is the number that a rotation keeps.
    pub fn generations(&self, count: usize) -> Result<Vec<Generation>, Error> {
        let (sizes, marked) = (self.sizes()?, self.marked()?);
        let mut headers = self.headers.lock().unwrap_or_else(PoisonError::into_inner);
        headers.retain(|key, _| sizes.binary_search(key).is_ok());
        let (now, mut ranked) = (SystemTime::now(), Vec::new());
        for (time, bytes) in sizes {
            let header = match headers.get(&(time, bytes)) {
                Some(header) => *header,
                None => self.read_header(time, bytes)?,
            };
            headers.insert((time, bytes), header);
            let amount = header.map_or(Amount { bytes, ..Amount::default() }, |it| it.1);
            let precedes_loss = marked.contains(&time);
            let backup = Generation { time, amount, precedes_loss, is_held: false };
            ranked.push((header.map(|(index, _)| (index, time <= now)), backup));
        }
        ranked.sort_by_key(|it| it.0);
        let mut backups = Vec::from_iter(ranked.into_iter().map(|it| it.1));
        rotation::hold(&mut backups, count);
        Ok(backups)
    }

    fn read_header(&self, time: SystemTime, bytes: u64) -> Result<Header, Error> {
        let read = || {
            let (object, input) = (self.name(time), self.open(time)?);
            let is_compressed = input.is_encrypted();
            let backup = Backup::open(object.as_ref(), input);
            let backup = backup.map_err(|error| Error::from_storage(&object, error))?;
            let amount = Amount { is_compressed, ..Amount::of(backup.summary(), bytes) };
            Ok::<_, Error>((backup.summary().origin.meta.last.index, amount))
        };
        match read() {
            Ok(header) => Ok(Some(header)),
            Err(error) if error.is_about_content() => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn marker(&self, time: SystemTime) -> String {
        self.name(time) + LOSS_SUFFIX
    }

    /// Returns the times of the backups that have a marker.
    fn marked(&self) -> Result<Vec<SystemTime>, Error> {
        let objects = self.place.store.list().wait()?.objects.into_iter();
        Ok(objects.filter_map(|it| self.time_of(it.0.strip_suffix(LOSS_SUFFIX)?)).collect())
    }

    /// Reads a whole backup, and returns whether it is corrupt or truncated.
    pub fn is_damaged(&self, time: SystemTime) -> bool {
        matches!(self.read(time, Backup::verify_checksums), Err(Error::Damaged { .. }))
    }

    fn read<T>(
        &self,
        time: SystemTime,
        read: impl FnOnce(Backup) -> Result<T, raftkv_storage::Error>,
    ) -> Result<T, Error> {
        let object = self.name(time);
        let result = Backup::open(object.as_ref(), self.open(time)?).and_then(read);
        result.map_err(|error| Error::from_storage(&object, error))
    }

    /// Opens one of the backups, and returns its plain bytes.
    pub fn open(&self, time: SystemTime) -> Result<Unpacked, Error> {
        let object = self.name(time);
        let store = self.place.store.join(&object);
        let size = store.size()?.ok_or_else(|| Error::Missing { object: object.clone() })?;
        unpack(&object, store.read(size)?, &self.place.keys)
    }

    /// Begins a backup of about `data_bytes`, after deleting partial files that a crash has left.
    pub fn create(&self, time: SystemTime, data_bytes: u64) -> Result<Upload, Error> {
        let store = self.place.store.for_copy(data_bytes);
        let names = store.list().wait().unwrap_or_default().objects.into_iter().map(|it| it.0);
        let own =
            names.filter(|it| target_of_partial(it).and_then(|it| self.time_of(it)).is_some());
        drop(store.delete(own.collect()));
        store.join(&self.name(time)).create()?.encrypted(&self.place.keys)
    }

    /// Deletes one backup.
    pub fn delete(&self, time: SystemTime) -> Result<(), Error> {
        self.place.store.delete(vec![self.name(time)])
    }

    /// Deletes one backup, unless it is the last before a loss of data.
    pub fn delete_unless_held(&self, time: SystemTime, count: usize) -> Result<(), Error> {
        let is_held = |it: &Generation| it.is_held && self.name(it.time) == self.name(time);
        if self.generations(count)?.iter().any(is_held) { Ok(()) } else { self.delete(time) }
    }

    /// Deletes all but the `count` backups with the newest data, and those that are held because
    /// data was lost after them. `latest` always stays.
    pub fn retain(&self, count: usize, latest: SystemTime) -> Result<(), Error> {
        let (mut backups, marked) = (self.generations(count)?, self.marked()?);
        // A name has only the milliseconds of its time.
        backups.retain(|it| self.name(it.time) != self.name(latest));
        let (old, new) = backups.split_at(backups.len().saturating_sub(count.saturating_sub(1)));
        let (held, deleted): (Vec<&Generation>, Vec<_>) = old.iter().partition(|it| it.is_held);
        let losses = new.iter().chain(held).filter(|it| it.precedes_loss);
        let losses = Vec::from_iter(losses.map(|it| it.time));
        for time in losses.iter().filter(|time| !marked.contains(time)) {
            self.place.store.join(&self.marker(*time)).create()?.finish()?;
            warn!(
                name = self.name(*time),
                "keys were flushed, or a quarter of the data has gone, since this backup; it is \
                 held beyond --backup-retain"
            );
        }
        let markers = marked.into_iter().filter(|time| !losses.contains(time));
        let names = deleted.into_iter().map(|it| self.name(it.time));
        self.place.store.delete(names.chain(markers.map(|time| self.marker(time))).collect())
    }
}
