//! Splitting a batch, for a pipeline that the store answers only in part.

use std::ops::Range;

use super::Batch;
use crate::keyspace::db::idempotency::IdempotencyKey;
use crate::keyspace::spec::args::Args;

impl Batch {
    /// Returns a copy if the store may execute only a prefix of the commands: those of a pipeline
    /// with long reads, with scripts or with [`Batch::allow_prefix`]. Use [`Batch::skip`] on the
    /// copy to submit the rest.
    #[must_use]
    #[inline]
    pub fn divisible(&self) -> Option<Self> {
        self.is_divisible().then(|| self.clone())
    }

    /// Returns whether [`Batch::divisible`] returns a copy.
    #[inline]
    #[must_use]
    pub fn is_divisible(&self) -> bool {
        let may_end_early = self.properties.has_scripts_or_steps
            || self.properties.needs_permissions
            || self.may_walk() && !self.has_writes();
        (may_end_early || self.may_be_shortened()) && !self.is_atomic && self.len() > 1
    }

    /// Removes the first `count` commands of a [divisible](Batch::divisible) batch or of a step.
    pub fn skip(&mut self, count: usize) {
        if self.has_writes() {
            *self = self.rebuilt(count..self.len());
        } else {
            self.encoder.skip_reads(count);
        }
    }

    /// Builds a batch of the commands in `kept`. They are encoded again, because reads that no
    /// longer follow a write must move out of the log entry.
    pub(in crate::keyspace::engine) fn rebuilt(&self, kept: Range<usize>) -> Self {
        let mut rest = self.without_commands();
        let (mut args, mut position) = (Args::default(), 0);
        for mut commands in self.commands() {
            while let Some(spec) = commands.next(&mut args).expect("a batch decodes its encoding") {
                if kept.contains(&position) {
                    rest.select(commands.db());
                    rest.push(spec, args.from(0));
                }
                position += 1;
            }
        }
        if let Some(key) = self.idempotency_key() {
            let part = key.part.saturating_add(kept.start.try_into().unwrap_or(u32::MAX));
            rest.set_idempotency_key(IdempotencyKey { part, ..key });
        }
        rest
    }

    /// Returns a batch for each of the leading reads.
    pub(in crate::keyspace::engine) fn split_reads(&self) -> Vec<Self> {
        let ([mut reads, _], mut args, mut batches) = (self.commands(), Args::default(), vec![]);
        while let Some(spec) = reads.next(&mut args).expect("a batch decodes its own encoding") {
            let mut batch = self.without_commands();
            batch.select(reads.db());
            batch.push(spec, args.from(0));
            batches.push(batch);
        }
        batches
    }

    /// Returns an empty batch with the same caller and routing.
    pub(in crate::keyspace::engine) fn without_commands(&self) -> Self {
        Self { routing: self.routing.clone(), is_atomic: self.is_atomic, ..Self::default() }
    }
}
