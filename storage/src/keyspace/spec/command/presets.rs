//! Builder methods for the settings that similar commands of several families share.

use super::{ANY, BlocksOn, Spec};
use crate::keyspace::primitives::number;
use crate::keyspace::spec::demand::{self, Demand};
use crate::keyspace::spec::flags::Flags;
use crate::keyspace::spec::memory::Estimate;
use crate::keyspace::spec::permission::Needs;
use crate::keyspace::spec::work::{ElementCount, WHOLE};

impl Spec {
    /// Declares an internal command, and the permission that it needs.
    pub(crate) const fn internal(self, needs: Needs) -> Self {
        self.with(&[Flags::INTERNAL]).needs(needs)
    }

    /// Declares that a call may visit whole keys. `count` refines that estimate for large keys.
    pub(crate) const fn walks(self, count: ElementCount) -> Self {
        self.work(WHOLE).counted_by(count)
    }

    /// Declares a fast write that adds to a value, such as LPUSH.
    pub(crate) const fn inserts(self) -> Self {
        self.with(&[Flags::DENYOOM, Flags::FAST]).key_flags(&["RW insert"])
    }

    /// Declares a fast write that reads what it replaces, such as INCR.
    pub(crate) const fn updates(self) -> Self {
        self.with(&[Flags::DENYOOM, Flags::FAST]).key_flags(&["RW access update"])
    }

    /// Declares a write that removes elements without returning them, such as SREM.
    pub(crate) const fn removes(self) -> Self {
        self.key_flags(&["RW delete"]).dry_run_if(ANY)
    }

    /// Declares a write that reads what it removes, such as GETDEL.
    pub(crate) const fn takes(self) -> Self {
        self.key_flags(&["RW access delete"]).dry_run_if(ANY)
    }

    /// Declares a pop with the arguments `key [count]`, such as LPOP.
    pub(crate) const fn pops(self, scratch: Estimate) -> Self {
        let spec = self.takes().with(&[Flags::FAST]).scratch(scratch);
        spec.work(|args, elements| number::count(args.get(1)).min(elements))
    }

    /// Declares a pop with the arguments `key [key …] timeout`, such as BLPOP.
    pub(crate) const fn pops_blocking(self) -> Self {
        self.takes().keys_at(1, -2, 1).blocks_on(BlocksOn::Keys)
    }

    /// Declares a write that moves an element from its first key to its second, such as SMOVE.
    pub(crate) const fn moves_element(self) -> Self {
        self.keys_at(1, 2, 1).key_flags(&["RW access delete", "RW insert"]).dry_run_if(ANY)
    }

    /// Declares a read that returns all elements in no particular order, such as SMEMBERS.
    pub(crate) const fn lists_all(self, scratch: Estimate) -> Self {
        self.scratch(scratch).work(WHOLE).tips(&["nondeterministic_output_order"])
    }

    /// Declares a read that returns random elements, such as SRANDMEMBER.
    pub(crate) const fn draws(self) -> Self {
        let spec = self.demand(Demand::Estimated(demand::draw)).work(demand::draw_work);
        spec.tips(&["nondeterministic_output"])
    }
}
