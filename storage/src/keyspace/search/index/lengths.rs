//! The number of words that each document has in one TEXT field, in copy-on-write chunks.

use triomphe::Arc;

use super::documents::Id;
use crate::keyspace::values::cow_map::CowMap;

const CHUNK: Id = 256;

#[derive(Clone, Debug, Default)]
pub(crate) struct Lengths {
    /// A chunk of zeros is absent.
    chunks: CowMap<Id, Arc<[u32; CHUNK as usize]>>,
    total: usize,
}

impl Lengths {
    pub(crate) fn total(&self) -> usize {
        self.total
    }

    pub(super) fn change(&mut self, id: Id, change: isize) {
        if change == 0 {
            return;
        }
        let number = id / CHUNK;
        if self.chunks.get(&number).is_none() {
            self.chunks.insert(number, Arc::new([0; _]));
        }
        let chunk = Arc::make_mut(self.chunks.get_mut(&number).expect("the chunk exists"));
        let length = &mut chunk[(id % CHUNK) as usize];
        // An overflow needs billions of words in one document, and only distorts scores.
        let old = std::mem::replace(length, length.wrapping_add(change as u32));
        self.total = self.total - old as usize + *length as usize;
        if *length == 0 && chunk.iter().all(|length| *length == 0) {
            self.chunks.remove(&number);
        }
    }

    /// Returns the lengths of some documents. Sorted IDs are fastest.
    pub(crate) fn of(&self, ids: &[Id]) -> impl Iterator<Item = usize> {
        ids.chunk_by(|one, other| one / CHUNK == other / CHUNK).flat_map(|ids| {
            let chunk = self.chunks.get(&(ids[0] / CHUNK));
            ids.iter().map(move |id| chunk.map_or(0, |it| it[(id % CHUNK) as usize] as usize))
        })
    }
}
