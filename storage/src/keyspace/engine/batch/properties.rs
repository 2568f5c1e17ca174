//! The properties of a batch that follow from the specs of its commands, and select how it runs.

use super::Batch;
use crate::keyspace::engine::working_memory::UNRESERVED_BYTES_MAX;
use crate::keyspace::spec::command::Spec;
use crate::keyspace::users::caller::Caller;

/// Flags that are accumulated as commands are pushed, so that no query decodes the batch.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Properties {
    /// [`Spec::is_heavy`] and [`Spec::may_walk`], for the leading reads only.
    pub(super) is_heavy: bool,
    pub(super) may_walk: bool,
    /// Whether the first write is worth a dry run.
    may_be_no_op: bool,
    pub(crate) has_reads: bool,
    pub(super) has_scripts_or_steps: bool,
    /// Whether a command names a search index.
    uses_indexes: bool,
    /// Whether a reply depends on the user's key patterns in a way that no frontend can check: a
    /// command names a search index, or lists keys.
    pub(crate) needs_permissions: bool,
    /// See [`Batch::isolate_reads`].
    pub(super) is_isolated: bool,
    is_audited: bool,
}

impl Properties {
    #[inline]
    pub(super) fn add(&mut self, spec: &Spec, args: &[&[u8]], follows_write: bool) {
        if !follows_write && spec.is_write() {
            self.may_be_no_op = spec.may_be_no_op(args);
        } else if !follows_write {
            self.is_heavy |= spec.is_heavy();
            self.may_walk |= spec.may_walk() || spec.is_heavy() && !spec.is_always_heavy();
        }
        self.has_reads |= !spec.is_write();
        self.has_scripts_or_steps |= spec.is_scripting();
        self.uses_indexes |= spec.access.prefixes.is_some();
        self.needs_permissions |= spec.access.prefixes.is_some() || spec.access.names_keys;
        self.is_audited |= spec.access.audit_record.is_some();
    }
}

impl Batch {
    /// Returns whether the leader must run the batch on a fork and log only its effects, whatever
    /// the keys hold. This is true of a batch with scripts, and of a [joined](Batch::join) batch.
    ///
    /// A log entry does not name its user. So a write takes the same path if the user has key
    /// patterns, and the batch uses a search index or lists keys.
    #[must_use]
    #[inline]
    pub fn is_speculative(&self) -> bool {
        let has_key_patterns = |caller: &Caller| !caller.user().has_all_keys();
        let Properties { has_scripts_or_steps, needs_permissions, .. } = self.properties;
        has_scripts_or_steps
            || needs_permissions && self.has_writes() && self.caller().is_some_and(has_key_patterns)
    }

    /// Makes a batch without writes run on a thread of its own, whose abort the process survives.
    /// It is for reads that may have aborted another node.
    pub fn isolate_reads(&mut self) {
        if !self.has_writes() && !self.is_speculative() {
            (self.properties.is_isolated, self.properties.is_heavy) = (true, true);
        }
    }

    /// Returns whether [`Batch::isolate_reads`] has taken effect.
    #[must_use]
    pub fn is_isolated(&self) -> bool {
        self.properties.is_isolated
    }

    /// Returns whether applying the batch may add to
    /// [`Keyspace::take_audited`](crate::keyspace::Keyspace::take_audited).
    #[must_use]
    pub fn is_audited(&self) -> bool {
        self.properties.is_audited
    }

    /// Returns whether a leading read may iterate over a large value ([`Spec::may_walk`]).
    #[must_use]
    pub fn may_walk(&self) -> bool {
        self.properties.may_walk
    }

    /// Returns whether a leading read is [heavy](Spec::is_heavy).
    #[must_use]
    pub fn is_heavy(&self) -> bool {
        self.properties.is_heavy
    }

    /// Returns whether the batch is worth a dry run.
    #[must_use]
    pub fn may_be_no_op(&self) -> bool {
        self.properties.may_be_no_op
    }

    /// Returns whether the batch may need so much working memory that it must reserve it first.
    #[must_use]
    pub fn may_need_reservation(&self) -> bool {
        self.memory.needs_estimate
            || self.properties.has_scripts_or_steps
            || self.memory.known_demand > UNRESERVED_BYTES_MAX
    }

    /// Returns whether a pipeline should start a new batch for this command. Otherwise the replies
    /// to SETBIT, GET, SETBIT, GET and so on would keep every version of a string alive.
    #[must_use]
    #[inline]
    pub fn should_end_before(&self, spec: &Spec) -> bool {
        const HELD_COPIES_MAX: u8 = 4;
        self.memory.held_copies >= HELD_COPIES_MAX && spec.copies()
    }

    /// Returns whether the batch is no transaction, and has neither scripts nor long commands.
    #[must_use]
    pub fn is_plain(&self) -> bool {
        let Properties { is_heavy, may_walk, needs_permissions, .. } = self.properties;
        !(self.is_atomic
            || is_heavy
            || may_walk
            || needs_permissions
            || self.may_need_reservation())
    }

    /// Returns whether the batch only reads, and has a command that can be stopped while it runs.
    #[inline]
    #[must_use]
    pub fn is_interruptible(&self) -> bool {
        (self.properties.is_heavy || self.properties.uses_indexes) && !self.has_writes()
    }
}
