//! Finds the keys among the arguments of a call.

use super::Spec;
use crate::keyspace::primitives::hash_slot::{KeySlots, slot_of};
use crate::keyspace::primitives::reply::Reply;

impl Spec {
    /// Returns the indexes of the key arguments, not counting the name. For a container they depend
    /// on the subcommand.
    #[inline]
    pub fn keys<'a>(&self, args: &'a [&[u8]]) -> impl Iterator<Item = usize> + use<'a> {
        let spec = self.leaf(args);
        let step = spec.counted_key_step();
        let more = spec.more_keys.iter().flat_map(move |keys| keys.find(args, step).step_by(step));
        spec.keys_in_range(args.len()).chain(more)
    }

    /// Returns the only key of a call that needs no [`Spec::check_in_cluster`].
    #[inline(always)]
    #[must_use]
    pub fn routing_key<'a>(&self, args: &[&'a [u8]]) -> Option<&'a [u8]> {
        if self.has_one_key() && self.frontend.cluster_rule.is_none() {
            args.first().copied()
        } else {
            None
        }
    }

    /// Returns the slots of a call's keys and shard channels. The caller has checked the arity.
    #[must_use]
    pub fn slots(&self, args: &[&[u8]]) -> KeySlots {
        match args.first() {
            Some(key) if self.has_one_key() => KeySlots::One(slot_of(key)),
            _ => self.search_slots(args),
        }
    }

    fn search_slots(&self, args: &[&[u8]]) -> KeySlots {
        let key = |position: usize| args.get(position).copied();
        // A search for a keyword can stop at an argument that only looks like it.
        match self.access.exact_keys.filter(|_| !self.more_keys.is_empty()) {
            Some(exact) => KeySlots::of(exact(args).into_iter().filter_map(|(at, _)| key(at))),
            None => KeySlots::of(self.keys(args).filter_map(key)),
        }
    }

    /// Applies the command's own rule for strict slots. The caller has checked the arity.
    ///
    /// # Errors
    ///
    /// The reply, if the call could reach another database, or keys outside [`Spec::slots`].
    #[inline(always)]
    pub fn check_in_cluster(&self, args: &[&[u8]]) -> Result<(), Reply> {
        let Some(rule) = self.frontend.cluster_rule else { return Ok(()) };
        rule(args)
    }

    /// Returns whether a call has all its required keys: as many as it declares, and one for each
    /// set of key flags.
    #[must_use]
    pub fn has_required_keys(&self, args: &[&[u8]]) -> bool {
        let places = if self.first_key > 0 { self.key_flags.len() } else { 0 };
        let places = places.min(usize::from(self.arity.unsigned_abs()) - 1);
        self.keys_in_range(args.len()).take(places).count() == places
            && self.more_keys.iter().all(|keys| keys.is_complete(args, self.counted_key_step()))
    }

    /// As [`Spec::keys`], with the key flags of each.
    pub fn flagged_keys<'a>(
        &self,
        args: &'a [&[u8]],
    ) -> impl Iterator<Item = (usize, &'static str)> + use<'a> {
        let spec = self.leaf(args);
        let last = spec.key_flags.last().copied().unwrap_or_default();
        let flags = spec.key_flags.iter().copied().chain(std::iter::repeat(last));
        let step = spec.counted_key_step();
        let more = spec.more_keys.iter().flat_map(move |keys| {
            keys.find(args, step).step_by(step).map(|place| (place, keys.flags))
        });
        spec.keys_in_range(args.len()).zip(flags).chain(more)
    }

    /// Returns the distance between the keys that follow a count: 2 if each has a value.
    #[must_use]
    pub fn counted_key_step(&self) -> usize {
        1 + usize::from(self.counts_pairs)
    }

    /// Returns the key flags of a call, if they depend on its arguments.
    #[must_use]
    pub fn variable_key_flags(&self, args: &[&[u8]]) -> Option<&'static str> {
        self.access.key_flags_by.map(|flags| flags(args))
    }

    /// Visits the position and flags of each key that needs a permission.
    pub(crate) fn visit_accessed_keys(
        &self,
        args: &[&[u8]],
        mut visit: impl FnMut(usize, &'static str),
    ) {
        if let Some(keys) = self.access.exact_keys {
            return keys(args).into_iter().for_each(|(position, flags)| visit(position, flags));
        }
        let variable = self.variable_key_flags(args);
        // The common case of one key costs a fraction of the general search.
        if let (1, 1, [flags], []) = (self.first_key, self.last_key, self.key_flags, self.more_keys)
            && *flags != "not_key"
        {
            return visit(0, variable.unwrap_or(flags));
        }
        let keys = self.flagged_keys(args).filter(|(_, flags)| *flags != "not_key");
        keys.for_each(|(position, flags)| visit(position, variable.unwrap_or(flags)));
    }

    /// Returns whether the first argument is the only key.
    #[inline(always)]
    pub(crate) fn has_one_key(&self) -> bool {
        (self.first_key, self.last_key) == (1, 1) && self.more_keys.is_empty()
    }

    /// If the first argument is a key, and all keys have the same flags and the same distance,
    /// returns that distance. It is zero if there is only one key.
    #[inline(always)]
    pub(crate) fn uniform_key_step(&self) -> Option<u8> {
        match (self.first_key, self.last_key, self.key_flags, self.more_keys) {
            (1, 1, _, []) => Some(0),
            (1, -1, [_], []) => u8::try_from(self.key_step).ok(),
            _ => None,
        }
    }

    /// Returns the indexes of the keys at fixed positions, for a call with `args` arguments.
    #[inline]
    pub(crate) fn keys_in_range(&self, args: usize) -> impl Iterator<Item = usize> + use<> {
        // Position one is the first argument after the name.
        let [first, last, step] =
            [self.first_key, self.last_key, self.key_step].map(|it| usize::from(it.unsigned_abs()));
        let end = if self.last_key < 0 { args.saturating_sub(last - 1) } else { args.min(last) };
        std::iter::successors(first.checked_sub(1), move |place| place.checked_add(step.max(1)))
            .take_while(move |place| *place < end)
    }
}
