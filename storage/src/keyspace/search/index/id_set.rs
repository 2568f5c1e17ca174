//! The union of several posting lists: a bitmap if they are long, and else a vector to be sorted.

use super::documents::Id;

pub(crate) enum IdSet {
    Dense(Vec<u64>),
    Sparse(Vec<Id>),
}

impl IdSet {
    /// Returns a set for about `insertions` IDs below `end`.
    pub(super) fn new(insertions: usize, end: usize) -> Self {
        let words = end.div_ceil(64);
        if words <= 4 * insertions { Self::Dense(vec![0; words]) } else { Self::Sparse(Vec::new()) }
    }

    #[inline]
    pub(crate) fn insert(&mut self, id: Id) {
        match self {
            Self::Dense(words) => words[id as usize / 64] |= 1 << (id % 64),
            Self::Sparse(ids) => ids.push(id),
        }
    }

    /// Returns the number of IDs that are not in the sorted list `others`.
    pub(crate) fn count_without(self, others: &[Id]) -> usize {
        match self {
            Self::Dense(mut words) => {
                others.iter().for_each(|id| words[*id as usize / 64] &= !(1 << (id % 64)));
                words.iter().map(|word| word.count_ones() as usize).sum()
            }
            sparse @ Self::Sparse(_) => {
                sparse.into_sorted().iter().filter(|id| others.binary_search(id).is_err()).count()
            }
        }
    }

    pub(super) fn into_sorted(self) -> Vec<Id> {
        match self {
            Self::Dense(words) => {
                let mut ids = Vec::new();
                for (mut word, first) in words.into_iter().zip((0..).step_by(64)) {
                    while word != 0 {
                        ids.push(first + word.trailing_zeros());
                        word &= word - 1;
                    }
                }
                ids
            }
            Self::Sparse(mut ids) => {
                ids.sort_unstable();
                ids.dedup();
                ids
            }
        }
    }
}
