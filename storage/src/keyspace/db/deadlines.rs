//! Expiry index: keys ordered by deadline, with an optional undo log.

use std::collections::BTreeSet;

type Ordered = BTreeSet<(u64, Box<[u8]>)>;

/// Exactly the (deadline, key) pairs of a store.
#[derive(Debug, Default)]
pub(crate) struct Deadlines {
    ordered: Ordered,
    /// Present between [`Deadlines::begin`] and the commit or rollback.
    undo: Option<Vec<Undo>>,
}

#[derive(Debug)]
pub(crate) enum Undo {
    Changed { key: Box<[u8]>, old: Option<u64>, new: Option<u64> },
    Cleared(Ordered),
}

impl Deadlines {
    pub(crate) fn len(&self) -> usize {
        self.ordered.len()
    }

    pub(crate) fn first(&self) -> Option<u64> {
        self.ordered.first().map(|(deadline, _)| *deadline)
    }

    /// Removes the first key if it has expired at `now`. This cannot be undone.
    pub(crate) fn pop_expired(&mut self, now: u64) -> Option<Box<[u8]>> {
        self.first().filter(|deadline| *deadline <= now)?;
        self.ordered.pop_first().map(|(_, key)| key)
    }

    pub(crate) fn change(&mut self, key: &[u8], old: Option<u64>, new: Option<u64>) {
        if old == new {
            return;
        }
        let mut key: Box<[u8]> = key.into();
        if let Some(undo) = &mut self.undo {
            undo.push(Undo::Changed { key: key.clone(), old, new });
        }
        if let Some(old) = old {
            let pair = self.ordered.take(&(old, key));
            key = pair.expect("every deadline of the store is in the expiry index").1;
        }
        if let Some(new) = new {
            self.ordered.insert((new, key));
        }
    }

    /// Empties the index. Returns the pairs, unless the undo log keeps them.
    pub(crate) fn clear(&mut self) -> Ordered {
        let all = std::mem::take(&mut self.ordered);
        let Some(undo) = &mut self.undo else { return all };
        undo.push(Undo::Cleared(all));
        Ordered::new()
    }

    pub(crate) fn begin(&mut self) {
        self.undo = Some(Vec::new());
    }

    /// Keeps the changes. Returns the undo log, which may be slow to drop.
    pub(crate) fn commit(&mut self) -> Vec<Undo> {
        self.undo.take().unwrap_or_default()
    }

    pub(crate) fn roll_back(&mut self) {
        for undo in self.undo.take().into_iter().flatten().rev() {
            match undo {
                Undo::Changed { key, old, new } => self.change(&key, new, old),
                Undo::Cleared(all) => self.ordered = all,
            }
        }
    }
}
