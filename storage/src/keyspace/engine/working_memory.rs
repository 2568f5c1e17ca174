//! A node's working memory, shared by the requests that run and the replies that are being sent.
//!
//! A request holds a [`Reservation`] from before it starts until its client has taken the reply.
//! Requests of moderate size have an extra eighth of the limit to themselves, so that they do not
//! queue behind a very large one. All of this is local to a node, and not replicated.
//!
//! An estimate can be far above the need, so a long read may [lend](Reservation::lend) the part
//! that it does not use. A lender that needs more waits only for requests that have lent nothing,
//! so lenders cannot deadlock.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::keyspace::db::scratch;
use crate::keyspace::primitives::reply::Reply;

/// A request that needs no more than this reserves nothing, and never waits.
pub(super) const UNRESERVED_BYTES_MAX: usize = 32 << 10;

/// The budget of one node.
#[derive(Debug)]
pub struct WorkingMemory {
    limit: AtomicUsize,
    used: Mutex<Used>,
    /// Locked before `used`, and throughout each decision to reserve more.
    loans: Mutex<Loans>,
    has_waiters: AtomicBool,
    is_node_full: AtomicBool,
}

/// Reserved bytes, by the size of their request.
#[derive(Clone, Copy, Debug, Default)]
struct Used {
    moderate: usize,
    large: usize,
}

#[derive(Debug, Default)]
struct Loans {
    /// The bytes that lenders still hold. They count toward the memory of large requests.
    kept: usize,
    /// The number of lenders that wait for their memory.
    due: usize,
}

/// How urgently a node needs the memory that a connection holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pressure {
    /// Nothing needs it.
    None,
    /// Other requests wait for it.
    Waiters,
    /// The node is about to run out of memory.
    Critical,
}

impl WorkingMemory {
    /// Creates a budget of `limit` bytes.
    #[must_use]
    pub fn new(limit: usize) -> Self {
        let (used, loans, has_waiters, is_node_full) = Default::default();
        Self { limit: limit.into(), used, loans, has_waiters, is_node_full }
    }

    /// Returns the most bytes that one request may use.
    #[must_use]
    pub fn limit(&self) -> usize {
        self.limit.load(Relaxed)
    }

    /// Changes the limit. Reservations stay as they are.
    pub fn set_limit(&self, bytes: usize) {
        self.limit.store(bytes, Relaxed);
    }

    /// Returns the bytes that are reserved.
    #[must_use]
    pub fn used(&self) -> usize {
        let used = *lock(&self.used);
        used.moderate.saturating_add(used.large)
    }

    /// Returns whether a request of this size needs no reservation.
    #[must_use]
    pub fn is_small(bytes: usize) -> bool {
        bytes <= UNRESERVED_BYTES_MAX
    }

    /// Returns whether a request of this size is too large for the extra eighth.
    #[must_use]
    pub fn is_large(&self, bytes: usize) -> bool {
        bytes > self.limit() / 64
    }

    /// Records whether requests are waiting for memory.
    pub fn set_has_waiters(&self, has_waiters: bool) {
        self.has_waiters.store(has_waiters, Relaxed);
    }

    /// Records whether the process is close to the memory of the node.
    pub fn set_node_full(&self, is_full: bool) {
        self.is_node_full.store(is_full, Relaxed);
    }

    /// Returns the pressure on a connection that holds unsent replies.
    #[must_use]
    pub fn pressure(&self, reservation: Option<&Reservation>) -> Pressure {
        let held = reservation.map(|it| *lock(&it.0.held)).unwrap_or_default();
        let (limit, moderate) = (self.limit(), lock(&self.used).moderate);
        // Replies whose size was not known in advance can exceed the budget.
        let is_overdrawn = self.used() > limit.saturating_add(limit / 4);
        let is_obstacle = held.large > 0 || held.moderate > 0 && moderate > limit / 16;
        if self.is_node_full.load(Relaxed) || is_overdrawn && is_obstacle {
            Pressure::Critical
        } else if is_obstacle && (self.has_waiters.load(Relaxed) || lock(&self.loans).due > 0) {
            Pressure::Waiters
        } else {
            Pressure::None
        }
    }

    fn share(&self, bytes: usize) -> Used {
        match bytes {
            _ if Self::is_small(bytes) => Used::default(),
            _ if self.is_large(bytes) => Used { moderate: 0, large: bytes },
            _ => Used { moderate: bytes, large: 0 },
        }
    }
}

/// One request's part of the budget. Clones share it, and the last one releases it.
#[derive(Clone, Debug)]
pub struct Reservation(Arc<Share>);

#[derive(Debug)]
struct Share {
    budget: Arc<WorkingMemory>,
    held: Mutex<Used>,
    is_abandoned: AtomicBool,
}

impl Reservation {
    /// Creates an empty reservation.
    #[must_use]
    pub fn new(budget: &Arc<WorkingMemory>) -> Self {
        let (held, is_abandoned) = Default::default();
        Self(Arc::new(Share { budget: Arc::clone(budget), held, is_abandoned }))
    }

    /// Returns whether nothing is reserved.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        let held = *lock(&self.0.held);
        held.moderate == 0 && held.large == 0
    }

    /// Reserves `bytes`, provided that they are free. A request takes at most seven eighths of the
    /// limit, so that a smaller reply that is being read slowly cannot keep it waiting. With
    /// `yields_to_large`, a moderate request may use only the extra eighth.
    #[must_use]
    pub fn try_reserve(&self, bytes: usize, yields_to_large: bool) -> bool {
        let budget = &self.0.budget;
        let limit = budget.limit();
        let wanted = budget.share(bytes.min(limit - limit / 8));
        let loans = lock(&budget.loans);
        let used = *lock(&budget.used);
        let excess = used.moderate.saturating_add(wanted.moderate).saturating_sub(limit / 8);
        let total = used.large.saturating_add(wanted.large).saturating_add(excess);
        let fits = match wanted.large {
            0 => wanted.moderate == 0 || excess == 0 || !yields_to_large && total <= limit,
            _ => total <= limit && loans.due == 0,
        };
        if fits {
            self.0.set(wanted);
        }
        fits
    }

    /// Changes the reservation to what `replies` hold, even if that exceeds the budget.
    pub fn hold(&self, replies: &[Reply]) {
        self.0.set(self.0.budget.share(scratch::owned(replies)));
    }

    /// Releases all but `kept_bytes` of a large reservation, if other requests wait for memory. All
    /// lenders together keep at most an eighth of the limit, so that the largest request fits.
    #[must_use]
    pub fn lend(&self, kept_bytes: usize) -> Option<Loan> {
        let (budget, full) = (&self.0.budget, *lock(&self.0.held));
        if kept_bytes >= full.large || budget.pressure(Some(self)) == Pressure::None {
            return None;
        }
        let mut loans = lock(&budget.loans);
        (loans.kept + kept_bytes <= budget.limit() / 8).then(|| {
            loans.kept += kept_bytes;
            self.0.set(Used { moderate: 0, large: kept_bytes });
            Loan { reservation: self.clone(), full, kept_bytes, is_due: false }
        })
    }

    /// Records that the request's client has left. A long read then stops, and frees its memory.
    pub fn abandon(&self) {
        self.0.is_abandoned.store(true, Relaxed);
    }

    /// Returns whether [`Reservation::abandon`] was called.
    #[must_use]
    pub fn is_abandoned(&self) -> bool {
        self.0.is_abandoned.load(Relaxed)
    }

    pub(super) fn limit(&self) -> usize {
        self.0.budget.limit()
    }
}

/// The part of a reservation that [`Reservation::lend`] has released. Dropping the loan gives up
/// the right to reclaim it.
#[derive(Debug)]
pub struct Loan {
    reservation: Reservation,
    full: Used,
    kept_bytes: usize,
    is_due: bool,
}

impl Loan {
    /// Returns the bytes that the lender may use meanwhile.
    #[must_use]
    pub fn kept_bytes(&self) -> usize {
        self.kept_bytes
    }

    /// Restores the whole reservation, if the memory is free; then drop the loan. No large request
    /// starts between the first call and that drop.
    #[must_use]
    pub fn try_reclaim(&mut self) -> bool {
        let budget = &self.reservation.0.budget;
        let mut loans = lock(&budget.loans);
        loans.due += usize::from(!std::mem::replace(&mut self.is_due, true));
        let large = lock(&budget.used).large;
        let total = (large + self.full.large).saturating_sub(self.kept_bytes);
        let fits = total <= budget.limit() || large <= loans.kept;
        if fits {
            self.reservation.0.set(self.full);
        }
        fits
    }
}

impl Drop for Loan {
    fn drop(&mut self) {
        let mut loans = lock(&self.reservation.0.budget.loans);
        loans.kept -= self.kept_bytes;
        loans.due -= usize::from(self.is_due);
    }
}

impl Share {
    fn set(&self, new: Used) {
        let mut held = lock(&self.held);
        if (held.moderate, held.large) != (new.moderate, new.large) {
            let mut used = lock(&self.budget.used);
            used.moderate = used.moderate - held.moderate + new.moderate;
            used.large = used.large - held.large + new.large;
            *held = new;
        }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.set(Used::default());
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
