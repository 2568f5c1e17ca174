//! Client-side caching state of one connection: decides which of its reads are tracked.

use raftkv_storage::keyspace::command::{Access, Spec};

use super::call_kind::CallKind;
use super::transaction::Transaction;
use crate::resp::shared::tracking::{Mode, Rule};

/// The connection's own copy of its tracking mode, so that untracked commands take no lock.
#[derive(Debug, Default)]
pub(crate) struct Caching {
    /// `None` if tracking is off.
    rule: Option<Rule>,
    /// Whether CLIENT CACHING applies to the next command.
    has_override: bool,
}

impl Caching {
    /// CLIENT TRACKING ON.
    pub(crate) fn enable(&mut self, mode: &Mode) {
        self.rule = Some(mode.rule);
    }

    /// Returns whether tracking is on, in any mode.
    pub(crate) fn is_on(&self) -> bool {
        self.rule.is_some()
    }

    /// CLIENT CACHING: reverses the default of OPTIN or OPTOUT for the next command.
    pub(crate) fn set_override(&mut self) {
        self.has_override = true;
    }

    pub(crate) fn has_override(&self) -> bool {
        self.has_override
    }

    /// Applies a CLIENT CACHING that is queued in a transaction to the commands queued after it.
    pub(crate) fn note_queued(&mut self, spec: &Spec, args: &[&[u8]]) {
        if let ("client", [name, answer]) = (spec.name, args)
            && name.eq_ignore_ascii_case(b"caching")
        {
            let word: &[u8] = match self.rule {
                Some(Rule::OptIn) => b"yes",
                Some(Rule::OptOut) => b"no",
                _ => return,
            };
            self.has_override |= answer.eq_ignore_ascii_case(word);
        }
    }

    /// Ends the effect of a CLIENT CACHING inside the transaction.
    pub(crate) fn end_transaction(&mut self) {
        self.has_override = false;
    }

    /// Returns whether to track the keys of the next command. `next` is `None` if it is unknown.
    pub(crate) fn tracks_next(
        &mut self,
        next: Option<(&Spec, CallKind)>,
        transaction: &Transaction,
    ) -> bool {
        let Some(rule) = self.rule else { return false };
        let has_override = self.has_override;
        // As in Redis, the override survives other CLIENT commands, and covers a whole transaction.
        self.has_override &= next.is_some_and(|(spec, kind)| {
            matches!(spec.name, "client" | "multi") || transaction.queues(kind)
        });
        let is_wanted = match rule {
            Rule::All => true,
            Rule::OptIn => has_override,
            Rule::OptOut => !has_override,
        };
        is_wanted && next.is_some_and(|(spec, _)| Access::may_read(spec))
    }
}
