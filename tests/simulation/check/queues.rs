//! Queue check: no element is delivered twice, and no rejected element appears. An acknowledged
//! element may be missing only if a pop had an unknown outcome. No element is popped for a
//! client whose node was gone before that element was pushed.

use std::collections::BTreeMap;

use super::violation;

/// Where an element is: in one of the lists, in the sorted set, in the stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Pool {
    Lists,
    Sorted,
    Stream,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pushed {
    /// The outcome of the push is not known yet, or will never be.
    Perhaps,
    Done,
    Refused,
}

#[derive(Debug)]
struct Element {
    pool: Pool,
    pushed: Pushed,
    is_taken: bool,
    /// When its producer sent it.
    sent_at: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Queues {
    elements: BTreeMap<Vec<u8>, Element>,
    /// For each pool, the most elements that pops with an unknown outcome may have removed.
    unheard: BTreeMap<Pool, usize>,
    /// The time at which the next pushes are sent.
    pub(crate) now: u64,
}

impl Queues {
    /// Records an element that a client is about to push.
    pub(crate) fn pushes(&mut self, pool: Pool, element: &[u8]) {
        let pushed = Element { pool, pushed: Pushed::Perhaps, is_taken: false, sent_at: self.now };
        self.elements.insert(element.to_vec(), pushed);
    }

    /// Records the outcome of a push. A refused element must not have been popped.
    pub(crate) fn pushed(&mut self, name: &[u8], pushed: Pushed) {
        let element = self.element(name);
        element.pushed = pushed;
        if element.is_taken && pushed == Pushed::Refused {
            violation!("handed over", "{} was refused, and taken", name.escape_ascii());
        }
    }

    /// Records that a client has received an element. It must be neither a duplicate nor refused.
    pub(crate) fn took(&mut self, name: &[u8]) {
        let element = self.element(name);
        if std::mem::replace(&mut element.is_taken, true) {
            violation!("handed over", "{} is taken twice", name.escape_ascii());
        }
        if element.pushed == Pushed::Refused {
            violation!("handed over", "{} is taken, and was refused", name.escape_ascii());
        }
    }

    /// Checks an element that the leader has popped for a follower's client. It must have been sent
    /// before `gone_at`, when that follower may have stopped.
    pub(crate) fn popped_for_remote(&self, name: &[u8], gone_at: u64) {
        if self.elements.get(name).is_some_and(|element| element.sent_at > gone_at) {
            let name = name.escape_ascii();
            violation!("departed waiter", "{name} was sent after its taker's node fell silent");
        }
    }

    /// Checks that an element that a read has returned was not refused.
    pub(crate) fn listed(&mut self, name: &[u8]) {
        if self.element(name).pushed == Pushed::Refused {
            violation!("handed over", "{} is listed, and was refused", name.escape_ascii());
        }
    }

    /// Records a pop with an unknown outcome, which may have removed up to `most` elements.
    pub(crate) fn may_have_taken(&mut self, pool: Pool, most: usize) {
        *self.unheard.entry(pool).or_default() += most;
    }

    /// Checks the elements that are left in the queues at the end of the run.
    pub(crate) fn ends(&mut self, left: &[Vec<u8>]) {
        let mut counts = BTreeMap::<&[u8], usize>::new();
        for name in left {
            *counts.entry(name).or_default() += 1;
            let element = self.element(name);
            if element.is_taken || element.pushed == Pushed::Refused {
                violation!("handed over", "{} is left: {element:?}", name.escape_ascii());
            }
        }
        if let Some((name, _)) = counts.iter().find(|(_, count)| **count > 1) {
            violation!("handed over", "{} is there twice", name.escape_ascii());
        }
        let mut lost = BTreeMap::<Pool, Vec<String>>::new();
        for (name, element) in &self.elements {
            let is_known = element.pushed == Pushed::Done && !element.is_taken;
            if is_known && !counts.contains_key(&name[..]) {
                lost.entry(element.pool).or_default().push(name.escape_ascii().to_string());
            }
        }
        for (pool, lost) in lost {
            let unheard = self.unheard.get(&pool).copied().unwrap_or_default();
            if lost.len() > unheard {
                violation!("handed over", "{pool:?}: {lost:?} lost, {unheard} taken unheard");
            }
        }
    }

    fn element(&mut self, name: &[u8]) -> &mut Element {
        match self.elements.get_mut(name) {
            Some(element) => element,
            None => violation!("handed over", "nobody has pushed {}", name.escape_ascii()),
        }
    }
}
