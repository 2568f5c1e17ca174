//! The requests that store a part of an imported value.

use crate::keyspace::commands::internal::part::SPECS;
use crate::keyspace::engine::batch::Batch;
use crate::keyspace::rdb::part::Part;
use crate::keyspace::spec::command::Spec;

impl Part {
    /// Selects the part's database and adds the command that stores it. Its reply is OK or an
    /// error. It needs feature level 4, and the permission to RESTORE the key.
    pub fn push_to(&self, batch: &mut Batch) {
        self.push_as(&SPECS[0], batch);
    }

    /// As [`Part::push_to`], but the key changes only with its last part, and an existing key stays
    /// unless the step replaces. It needs feature level 6, and works only in a step of an import.
    pub fn push_restore_to(&self, batch: &mut Batch) {
        self.push_as(&SPECS[1], batch);
    }

    /// As [`Part::push_restore_to`], but an existing collection gains the elements that it lacks.
    /// The reply to the last part is a `MergeOutcome`. It needs feature level 11.
    pub fn push_merge_to(&self, batch: &mut Batch) {
        self.push_as(&SPECS[2], batch);
    }

    fn push_as(&self, spec: &'static Spec, batch: &mut Batch) {
        batch.select(self.db);
        batch.push(spec, &[&self.key, self.header().encode(&mut [0; 10]), &self.payload]);
    }
}
