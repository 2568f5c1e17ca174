//! The vectors of one field, in contiguous copy-on-write chunks with cached norms.
//!
//! A chunk holds the vectors of a range of document IDs, in order and without gaps. So a scan reads
//! memory sequentially, and a write beside a view copies one chunk.

use std::ops::Range;

use triomphe::Arc;

use super::documents::Id;
use crate::keyspace::search::query::steps::Steps;
use crate::keyspace::search::vector::{self, Probe};
use crate::keyspace::values::cow_map::CowMap;

/// The most elements of a chunk whose documents have one vector each.
const CHUNK_ELEMENTS: usize = 32 << 10;
const CHUNK_DOCUMENTS_MAX: usize = 1024;
/// The bytes that a vector counts beside its elements.
const OVERHEAD: usize = 16;

#[derive(Clone, Debug)]
pub(super) struct Vectors {
    dimensions: usize,
    /// A document's chunk is its ID shifted by this.
    shift: u32,
    chunks: CowMap<Id, Arc<VectorChunk>>,
    len: usize,
}

#[derive(Clone, Debug, Default)]
struct VectorChunk {
    /// The document and the squared norm of each vector.
    rows: Vec<(Id, f32)>,
    elements: Vec<f32>,
}

impl VectorChunk {
    fn rows_of(&self, id: Id) -> Range<usize> {
        self.rows.partition_point(|row| row.0 < id)..self.rows.partition_point(|row| row.0 <= id)
    }

    fn nearest(&self, rows: Range<usize>, probe: &Probe) -> Option<f32> {
        let width = probe.dimensions();
        let distance =
            |row: usize| probe.distance(&self.elements[row * width..][..width], self.rows[row].1);
        rows.map(distance).reduce(f32::min)
    }
}

impl Vectors {
    pub(super) fn new(dimensions: usize) -> Self {
        let shift = (CHUNK_ELEMENTS / dimensions).clamp(1, CHUNK_DOCUMENTS_MAX).ilog2();
        Self { dimensions, shift, chunks: CowMap::default(), len: 0 }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn footprint(&self) -> usize {
        self.len * (OVERHEAD + self.dimensions * size_of::<f32>())
    }

    /// Replaces the vectors of a document by these concatenated ones, which may be none.
    pub(super) fn set(&mut self, id: Id, elements: &[f32]) {
        let (number, width) = (id >> self.shift, self.dimensions);
        if self.chunks.get(&number).is_none() {
            self.chunks.insert(number, Arc::default());
        }
        let chunk = Arc::make_mut(self.chunks.get_mut(&number).expect("the chunk exists"));
        let old = chunk.rows_of(id);
        self.len = self.len - old.len() + elements.len() / width;
        chunk.elements.splice(old.start * width..old.end * width, elements.iter().copied());
        let rows = elements.chunks_exact(width).map(|row| (id, vector::squared_norm(row)));
        chunk.rows.splice(old, rows);
        // Growth doubles the capacity, which a full chunk does not need.
        let (used, capacity) = (chunk.elements.len(), chunk.elements.capacity());
        if used == 0 {
            self.chunks.remove(&number);
        } else if used < capacity / 2 || chunk.rows.len() == 1 << self.shift {
            chunk.elements.shrink_to_fit();
        }
    }

    /// Visits the documents that have a vector, in order and with their distance: all, or those
    /// among some sorted IDs.
    pub(super) fn scan(
        &self,
        probe: &Probe,
        among: Option<&[Id]>,
        steps: &Steps<'_>,
        mut visit: impl FnMut(Id, f32),
    ) {
        let tick = |vectors: usize| steps.tick(vectors * (1 + self.dimensions / 16));
        let mut measure = |chunk: &VectorChunk, id, rows| {
            if let Some(distance) = chunk.nearest(rows, probe) {
                visit(id, distance);
            }
        };
        let Some(ids) = among else {
            for chunk in self.chunks.values().take_while(|chunk| tick(chunk.rows.len())) {
                let mut end = 0;
                for rows in chunk.rows.chunk_by(|one, other| one.0 == other.0) {
                    end += rows.len();
                    measure(chunk, rows[0].0, end - rows.len()..end);
                }
            }
            return;
        };
        let by_chunk = ids.chunk_by(|one, other| one >> self.shift == other >> self.shift);
        for ids in by_chunk.take_while(|ids| tick(ids.len())) {
            if let Some(chunk) = self.chunks.get(&(ids[0] >> self.shift)) {
                ids.iter().for_each(|id| measure(chunk, *id, chunk.rows_of(*id)));
            }
        }
    }
}
