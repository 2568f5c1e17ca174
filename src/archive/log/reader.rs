//! Reads a range of the log: each entry once and in order, from chunks that may overlap.
//!
//! Overlapping chunks must agree. One that is damaged or missing matters only if no other chunk
//! has its entries. Downloads run ahead within a fixed budget.

use std::collections::{BTreeMap, VecDeque};
use std::io::BufRead;

use raftkv_storage::types::{Entry, Index};

use crate::catalog::Catalog;
use crate::error::Error;
use crate::folder::{Chunks, Download, Folder};
use crate::objects::entries::{self, checksum};
use crate::objects::names::Chunk;

/// A chunk, and the result of opening it.
type Fetched = (Chunk, Result<Download, Error>);

const CHUNKS_AHEAD: usize = 32;
const BYTES_AHEAD: u64 = 16 << 20;

/// Takes the next entry. It returns false to end the range before that entry.
pub(crate) type Visitor<'a> = dyn FnMut(&Entry) -> Result<bool, Error> + 'a;

pub(crate) struct LogReader<'a> {
    folder: &'a Folder,
    chunks: Chunks,
    ahead: VecDeque<(Chunk, Result<Download, Error>)>,
    /// The range is `after + 1..=through`.
    after: Index,
    through: Index,
    /// The last entry that was visited.
    visited: Index,
    /// The checksums of the visited entries that later chunks repeat.
    repeated: BTreeMap<Index, u32>,
    /// Whether idle markers are read too.
    reads_markers: bool,
    /// The errors of unreadable chunks, each with the chunk's last index.
    damage: Vec<(Index, Error)>,
}

impl<'a> LogReader<'a> {
    pub(crate) fn new(catalog: &'a Catalog, after: Index, through: Index) -> Self {
        Self {
            folder: catalog.folder(),
            chunks: catalog.chunks_from(after),
            ahead: VecDeque::new(),
            after,
            through,
            visited: after,
            repeated: BTreeMap::new(),
            reads_markers: false,
            damage: Vec::new(),
        }
    }

    pub(crate) fn with_markers(self) -> Self {
        Self { reads_markers: true, ..self }
    }

    /// Visits the range. Returns the errors of the chunks that were not needed.
    pub(crate) fn read(mut self, visit: &mut Visitor<'_>) -> Result<Vec<Error>, Error> {
        while let Some((chunk, download)) = self.next_chunk()? {
            if chunk.first > self.visited + 1 {
                break;
            }
            if !self.is_in_range(chunk) {
                continue;
            }
            self.repeated = self.repeated.split_off(&chunk.first);
            match download.and_then(|download| self.read_chunk(chunk, download, visit)) {
                Err(error) if error.is_about_object() => self.damage.push((chunk.last, error)),
                other => other?,
            }
        }
        let mut damage = self.damage.into_iter();
        if self.visited >= self.through {
            return Ok(damage.map(|(_, error)| error).collect());
        }
        let object = format!("entry {} of {}", self.visited + 1, self.folder);
        Err(damage.find(|it| it.0 > self.visited).map_or(Error::Missing { object }, |it| it.1))
    }

    fn is_in_range(&self, chunk: Chunk) -> bool {
        match chunk.is_marker() {
            true => self.reads_markers && (self.after..=self.through).contains(&chunk.last),
            false => chunk.last > self.after && chunk.first <= self.through,
        }
    }

    /// Takes the next chunk. Afterwards `ahead` begins with the one that follows, if there is one.
    fn next_chunk(&mut self) -> Result<Option<Fetched>, Error> {
        let bytes = |ahead: &VecDeque<(Chunk, _)>| {
            ahead.iter().map(|(chunk, _)| chunk.bytes.min(BYTES_AHEAD)).sum::<u64>()
        };
        while self.ahead.len() < 2
            || (self.ahead.len() < CHUNKS_AHEAD && bytes(&self.ahead) < BYTES_AHEAD)
        {
            let next = self.chunks.next().transpose()?;
            // Nothing after a chunk that begins beyond the range, or beyond a gap, is of use.
            let reach = self.ahead.iter().fold(self.visited, |reach, it| reach.max(it.0.last));
            let Some(chunk) = next.filter(|it| it.first <= reach.min(self.through) + 1) else {
                self.chunks = Chunks::new(self.folder, Vec::new());
                break;
            };
            if self.is_in_range(chunk) {
                let download = self.folder.store.join(&chunk.path()).read(chunk.bytes);
                self.ahead.push_back((chunk, download));
            }
        }
        Ok(self.ahead.pop_front())
    }

    fn read_chunk(
        &mut self,
        chunk: Chunk,
        download: Download,
        visit: &mut Visitor<'_>,
    ) -> Result<(), Error> {
        let object = self.folder.url(&chunk.path());
        let failed = |error| Error::from_io(&object, error);
        let mut input = self.folder.unpack(&chunk.path(), download)?;
        let repeated_from = self.ahead.front().map_or(Index::MAX, |(next, _)| next.first);
        for index in chunk.first..=chunk.last {
            if index > self.through {
                return Ok(());
            }
            let entry = entries::read(&mut input, index).map_err(failed)?;
            if index <= self.visited {
                if self.repeated.get(&index).is_some_and(|known| *known != checksum(&entry)) {
                    return Err(Error::Conflict { object, index });
                }
            } else if visit(&entry)? {
                self.visited = index;
                if index >= repeated_from {
                    self.repeated.insert(index, checksum(&entry));
                }
            } else {
                self.through = self.visited;
                return Ok(());
            }
        }
        match input.fill_buf().map_err(failed)? {
            [] => Ok(()),
            _ => Err(Error::damaged(&object, "trailing bytes after its last entry")),
        }
    }
}
