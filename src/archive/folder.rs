//! One cluster's folder in an archive: its listings, and the reading and writing of its objects.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::fmt;
use std::io::{self, Read, Write};
use std::sync::Arc;

use raftkv_replica::persist::backup::{self, Backup, Origin};
use raftkv_storage::keyspace::View;
use raftkv_storage::members::Roster;
use raftkv_storage::types::{ClusterId, Index};

use crate::error::Error;
use crate::objects::container::{Packer, Unpacker};
use crate::objects::keys::Keys;
use crate::objects::names::{BASES, Base, Chunk, FOREIGN, LOG, Point, RENEW, group_path};
use crate::store::{Listing, Pending, Store, Upload};

const LISTINGS_AHEAD: usize = 8;

pub(crate) type Download = Box<dyn Read + Send>;

/// The bases and the log of one cluster. It displays as its path or URL.
#[derive(Clone, Debug)]
pub struct Folder {
    pub(crate) store: Store,
    pub(crate) keys: Keys,
    pub(crate) id: ClusterId,
}

/// A listing of the bases: `own` are the usable ones, oldest first; `foreign` are quarantined; for
/// those in `to_renew`, an operator has requested a newer base.
pub(crate) struct Bases {
    pub(crate) own: Vec<Base>,
    pub(crate) foreign: Vec<Point>,
    pub(crate) to_renew: Vec<Point>,
}

impl fmt::Display for Folder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", &*self.store)
    }
}

impl Folder {
    /// Returns the cluster's id.
    #[must_use]
    pub fn id(&self) -> ClusterId {
        self.id
    }

    /// Lists the bases, oldest first.
    pub fn bases(&self) -> Result<Vec<Base>, Error> {
        Ok(self.list_bases()?.own)
    }

    pub(crate) fn list_bases(&self) -> Result<Bases, Error> {
        let listing = self.store.join(BASES).list().wait()?;
        let (foreign, to_renew) = (tagged(&listing, FOREIGN), tagged(&listing, RENEW));
        let parse = |(name, bytes): (String, u64)| {
            Point::parse(&name).map(|Point { index, time_ms }| Base { index, time_ms, bytes })
        };
        let mut own: Vec<_> = listing.objects.into_iter().filter_map(parse).collect();
        own.retain(|base| !foreign.contains(&base.point()));
        own.sort_unstable();
        Ok(Bases { own, foreign, to_renew })
    }

    /// Asks the leader for a new base by tagging the newest one, which it returns. If there is no
    /// base, it writes no tag, because the leader then stores a base anyway.
    pub fn request_base(&self) -> Result<Option<Base>, Error> {
        let newest = self.bases()?.pop();
        newest.map(|base| self.put_tag(&base.path(), RENEW).map(|()| base)).transpose()
    }

    /// Returns whether a base is gone and a newer one is there, as after retention.
    pub(crate) fn has_expired(&self, base: Base) -> Result<bool, Error> {
        let bases = self.bases()?;
        Ok(!bases.contains(&base) && bases.last() > Some(&base))
    }

    /// Tags the object at `path` by storing an empty object whose name has `suffix` appended.
    pub(crate) fn put_tag(&self, path: &str, suffix: &str) -> Result<(), Error> {
        let path = format!("{path}{suffix}");
        let upload = self.create(&path)?.finish();
        upload.map_err(|error| Error::from_io(&self.url(&path), error))?.finish().map(drop)
    }

    /// Returns about how many bytes of entries are stored after an index.
    pub fn log_bytes_after(&self, index: Index) -> Result<u64, Error> {
        Chunks::new(self, self.groups_after(index)?).try_fold(0, |bytes: u64, chunk| {
            let chunk = chunk?;
            let is_replayed = chunk.last > index && !chunk.is_marker();
            Ok(bytes.saturating_add(if is_replayed { chunk.bytes } else { 0 }))
        })
    }

    /// Stores a view as a base.
    pub fn put_base(&self, origin: &Origin, view: View, log_time_ms: u64) -> Result<Base, Error> {
        let time_ms = origin.created_ms.max(log_time_ms);
        let folder = Self { store: self.store.for_copy(view.used_memory()), ..self.clone() };
        let mut writer = folder.create_base(origin.meta.last.index, time_ms)?;
        let written = backup::write(origin, view, |bytes| writer.write_all(&bytes));
        written.map_err(|error| Error::from_io(&writer.object, error))?;
        writer.finish()
    }

    /// Begins a base, to which the caller writes a backup that ends with entry `index`. `time_ms`
    /// is the later of the wall clock and the backup's log time.
    pub fn create_base(&self, index: Index, time_ms: u64) -> Result<BaseWriter, Error> {
        let base = Base { index, time_ms, bytes: 0 };
        Ok(BaseWriter { packer: self.create(&base.path())?, object: self.url(&base.path()), base })
    }

    /// Lists the groups of the log, oldest first. A group may be empty.
    pub(crate) fn groups(&self) -> Result<Vec<Point>, Error> {
        Ok(self.list_groups()?.0)
    }

    /// Returns the log's usable groups of chunks, oldest first, and its quarantined groups.
    pub(crate) fn list_groups(&self) -> Result<(Vec<Point>, Vec<Point>), Error> {
        let listing = self.store.join(LOG).list().wait()?;
        let foreign = tagged(&listing, FOREIGN);
        let all = listing.folders.iter().filter_map(|name| Point::parse(name));
        let mut groups: Vec<_> = all.filter(|group| !foreign.contains(group)).collect();
        groups.sort_unstable();
        Ok((groups, foreign))
    }

    /// Lists the groups that hold the entries after `index`. If two writers have overlapped, an
    /// earlier group may hold some of those entries too.
    pub(crate) fn groups_after(&self, index: Index) -> Result<Vec<Point>, Error> {
        let mut groups = self.groups()?;
        groups.drain(..groups.partition_point(|group| group.index <= index).saturating_sub(1));
        Ok(groups)
    }

    pub(crate) fn is_empty(&self) -> Result<bool, Error> {
        Ok(self.bases()?.is_empty()
            && Chunks::new(self, self.groups()?).next().transpose()?.is_none())
    }

    pub(crate) fn url(&self, path: &str) -> String {
        self.store.join(path).to_string()
    }

    pub(crate) fn create(&self, path: &str) -> Result<Packer<Upload>, Error> {
        let upload = self.store.join(path).create()?;
        Packer::new(upload, &format!("{}/{path}", self.id), &self.keys)
            .map_err(|error| Error::from_io(&self.url(path), error))
    }

    pub(crate) fn unpack(&self, path: &str, input: Download) -> Result<Unpacker<Download>, Error> {
        let object = self.url(path);
        let input = Unpacker::new(input, &object, &self.keys)?;
        if !input.is_encrypted() {
            self.keys.check_unencrypted(&object)?;
        }
        input.named(&format!("{}/{path}", self.id))
    }

    /// Returns this folder with unencrypted objects allowed, for checks that restore no data.
    pub(crate) fn allowing_unencrypted(&self) -> Self {
        self.with_keys(self.keys.clone().allowing_unencrypted(true))
    }

    fn with_keys(&self, keys: Keys) -> Self {
        Self { keys, ..self.clone() }
    }

    /// Returns whether a base begins intact, and is encrypted as a new one would be.
    pub fn has_current_key(&self, base: Base) -> Result<bool, Error> {
        match self.with_keys(self.keys.current()).read_base(base, |_| Ok(())) {
            Err(error) if error.is_about_object() => Ok(false),
            other => other.map(|()| true),
        }
    }

    /// Returns the roster in a base, if that can be read.
    pub(crate) fn roster(&self, base: Base) -> Option<Arc<Roster>> {
        self.read_base(base, |it| Ok(Arc::clone(&it.summary().preamble.cluster.roster))).ok()
    }

    pub(crate) fn read_base<T>(
        &self,
        base: Base,
        read: impl FnOnce(Backup) -> Result<T, raftkv_storage::Error>,
    ) -> Result<T, Error> {
        let (path, object) = (base.path(), self.url(&base.path()));
        let failed = |error| Error::from_storage(&object, error);
        let input = self.unpack(&path, self.store.join(&path).read(base.bytes)?)?;
        let backup = Backup::open(object.as_ref(), input).map_err(failed)?;
        let meta = &backup.summary().origin.meta;
        if meta.last.index != base.index || meta.configuration.cluster != Some(self.id) {
            return Err(Error::damaged(&object, "it holds a backup of another index or cluster"));
        }
        read(backup).map_err(failed)
    }
}

fn tagged(listing: &Listing, suffix: &str) -> Vec<Point> {
    let names = listing.objects.iter().filter_map(|(name, _)| name.strip_suffix(suffix));
    names.filter_map(Point::parse).collect()
}

/// A base that is being written. Dropping it discards the base.
pub struct BaseWriter {
    packer: Packer<Upload>,
    object: String,
    base: Base,
}

impl BaseWriter {
    /// Makes the base durable and visible.
    pub fn finish(self) -> Result<Base, Error> {
        let upload = self.packer.finish().map_err(|error| Error::from_io(&self.object, error))?;
        Ok(Base { bytes: upload.finish()?, ..self.base })
    }
}

impl Write for BaseWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.packer.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.packer.flush()
    }
}

/// The chunks of some groups, in order. Only the groups that overlap the position are in memory.
pub(crate) struct Chunks {
    store: Store,
    unlisted: VecDeque<Point>,
    ahead: VecDeque<(Point, Pending<Listing>)>,
    listed: BinaryHeap<Reverse<Chunk>>,
}

impl Chunks {
    /// `groups` are in ascending order.
    pub(crate) fn new(folder: &Folder, groups: Vec<Point>) -> Self {
        let (store, unlisted) = (folder.store.clone(), groups.into());
        Self { store, unlisted, ahead: VecDeque::new(), listed: BinaryHeap::new() }
    }
}

impl Iterator for Chunks {
    type Item = Result<Chunk, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            while self.ahead.len() < LISTINGS_AHEAD
                && let Some(group) = self.unlisted.pop_front()
            {
                self.ahead.push_back((group, self.store.join(&group_path(group)).list()));
            }
            let first = self.listed.peek().map_or(Index::MAX, |chunk| chunk.0.first);
            let Some((group, listing)) = self.ahead.pop_front_if(|it| it.0.index <= first) else {
                return self.listed.pop().map(|chunk| Ok(chunk.0));
            };
            let objects = match listing.wait() {
                Ok(listing) => listing.objects,
                Err(error) => return Some(Err(error)),
            };
            let chunks = objects.iter().filter_map(|(name, size)| Chunk::parse(group, name, *size));
            self.listed.extend(chunks.map(Reverse));
        }
    }
}
