//! Active WAL segment: one memory-mapped file and its open batch.
//!
//! `HEADER ≤ end ≤ file length`, and all bytes before `end` are durable. The open batch's records
//! are stored after `end`, but recovery ignores them until their batch header is written.

use super::batch::{self, Checksum};
use super::header::{HEADER, Header};
use super::prepare::Prepared;
use super::record::Encoded;
use crate::disk::error::Error;
use crate::disk::fs::{Map, Place};
use crate::types::Index;

/// A longer record is synced in steps of this size. One long sync would make a slow disk look hung,
/// and delay the syncs of other processes.
const STEP_BYTES: usize = 8 << 20;

/// The active segment. Owned by the log.
pub(super) struct Segment {
    pub(super) header: Header,
    pub(super) place: Place,
    /// The highest index in this or an earlier segment, including overwritten entries.
    pub(super) highest: Index,
    map: Box<dyn Map>,
    length: usize,
    end: usize,
    batch: Option<OpenBatch>,
}

struct OpenBatch {
    sequence: u64,
    checksum: Checksum,
    end: usize,
}

impl Segment {
    /// Turns a prepared file into a segment. It is renamed only once its header is durable, so
    /// every segment has one.
    pub(super) fn create(dir: &Place, prepared: &Prepared, header: Header) -> Result<Self, Error> {
        let place = dir.join(header.file_name());
        let length = prepared.bytes;
        let mut map = prepared.file.map(length).map_err(Error::io("map", &prepared.place))?;
        map.store(0, &header.encode());
        map.flush(0, HEADER).map_err(Error::io("sync", &prepared.place))?;
        prepared.place.rename(&place)?;
        let highest = header.base.index;
        Ok(Self { header, place, highest, map, length, end: HEADER, batch: None })
    }

    /// Continues after the last batch that recovery has kept.
    pub(super) fn resume(
        place: Place,
        header: Header,
        end: usize,
        highest: Index,
    ) -> Result<Self, Error> {
        let file = place.open_to_write()?;
        let length = usize::try_from(header.segment_bytes)
            .map_err(|_| Error::refused(&place, "the segment is larger than the address space"))?;
        let map = file.map(length).map_err(Error::io("map", &place))?;
        Ok(Self { header, place, highest, map, length, end, batch: None })
    }

    /// Where the durable batches end.
    pub(super) fn end(&self) -> usize {
        self.end
    }

    /// Where the next record would begin, and the length of the file.
    pub(super) fn position(&self) -> (usize, usize) {
        let position = match &self.batch {
            Some(batch) => batch.end,
            None => self.end + batch::HEAD,
        };
        (position, self.length)
    }

    /// Returns whether this many bytes of records still fit.
    pub(super) fn fits(&self, bytes: usize) -> bool {
        let (position, length) = self.position();
        batch::align(position + bytes) <= length
    }

    /// Stores a record in the open batch, or in a new one with this sequence number.
    pub(super) fn put(&mut self, record: &Encoded<'_>, sequence: u64) -> Result<(), Error> {
        assert!(self.fits(record.len()), "the record must fit into the active segment");
        let (start, header) = (self.end, &self.header);
        let batch = self.batch.get_or_insert_with(|| OpenBatch {
            sequence,
            checksum: Checksum::new(header, start, sequence),
            end: start + batch::HEAD,
        });
        for bytes in std::iter::once(&record.head[..]).chain(record.body.chunks(STEP_BYTES)) {
            batch.checksum.update(bytes);
            self.map.store(batch.end, bytes);
            if bytes.len() == STEP_BYTES {
                self.map.flush(batch.end, bytes.len()).map_err(Error::io("sync", &self.place))?;
            }
            batch.end += bytes.len();
        }
        Ok(())
    }

    /// Closes the open batch and makes it durable. Returns whether there was one.
    pub(super) fn sync(&mut self) -> Result<bool, Error> {
        let Some(batch) = self.batch.take() else {
            return Ok(false);
        };
        let length = batch.end - self.end - batch::HEAD;
        let head = batch.checksum.head(&self.header, length, batch.sequence);
        self.map.store(self.end, &head);
        let end = batch::align(batch.end);
        self.map.store(batch.end, &[0; batch::ALIGN][..end - batch.end]);
        self.map.flush(self.end, end - self.end).map_err(Error::io("sync", &self.place))?;
        self.end = end;
        Ok(true)
    }
}
