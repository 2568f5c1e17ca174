//! Point-in-time recovery: loads a base, and applies the log to it as a starting node does.

use std::path::Path;

use raftkv_replica::persist::backup::Backup;
use raftkv_replica::persist::new_cluster::{NewCluster, inherit};
use raftkv_replica::persist::state::State;
use raftkv_replica::timeline::Purpose;
use raftkv_storage::fs::Place;
use raftkv_storage::keyspace::Keyspace;
use raftkv_storage::types::{ClusterId, Entry, EntryId, NodeId, SnapshotMeta};

use crate::catalog::{Catalog, Plan, Target, unreachable};
use crate::error::Error;
use crate::log::evidence::Evidence;
use crate::log::lookahead::Lookahead;
pub use crate::log::lookahead::Progress;
use crate::log::reader::LogReader;
use crate::objects::clock::LogClock;
use crate::objects::names::{Base, Point};

/// How often a replay starts, if retention keeps removing its base.
pub(crate) const ATTEMPTS_MAX: usize = 3;

/// The state of a cluster at a target.
#[derive(Debug)]
pub struct Replayed {
    /// The data.
    pub keyspace: Keyspace,
    /// The last applied entry, and the members at that time.
    pub meta: SnapshotMeta,
    /// The archived cluster.
    pub cluster: ClusterId,
    /// The base from which the log was replayed.
    pub base: Base,
    /// Damage that other objects made up for.
    pub warnings: Vec<String>,
    /// The purpose of the timeline that [`Replayed::create_directory`] begins.
    pub purpose: Purpose,
}

impl Replayed {
    /// Atomically creates the data directory of a one-node cluster. Returns the entry that its log
    /// follows.
    pub fn create_directory(
        self,
        dir: &Place,
        node: NodeId,
        new: NewCluster,
    ) -> Result<EntryId, raftkv_storage::Error> {
        let view = self.keyspace.view();
        let state = inherit(view.cluster().clone(), &self.meta, self.purpose);
        new.create_with(dir, node, self.meta.last, view.with_cluster(state))
    }
}

impl Catalog {
    /// Returns the state at a target. An error about the archive's content names the nearest point
    /// that can be restored.
    pub fn replay(&self, target: Target, progress: &mut Progress<'_>) -> Result<Replayed, Error> {
        let mut catalog = self.clone();
        for _ in 1..ATTEMPTS_MAX {
            let plan = catalog.plan(target)?;
            let result = catalog.follow(plan, target, progress);
            let has_failed = result.as_ref().is_err_and(Error::is_about_content);
            if !has_failed || catalog.folder().bases()?.contains(&plan.base) {
                return result;
            }
            catalog = catalog.folder().catalog()?;
        }
        catalog.follow(catalog.plan(target)?, target, progress)
    }

    fn follow(
        &self,
        plan: Plan,
        target: Target,
        progress: &mut Progress<'_>,
    ) -> Result<Replayed, Error> {
        let (place, mut lookahead) = (self.place(), Lookahead::default());
        let (base, state, mut damage, result) = loop {
            let (base, mut state, damage) = self.load_for(plan)?;
            let start = Evidence::State(state.last, clock_of(&state.keyspace));
            let mut visit = |entry: &Entry| {
                if let Target::Time(limit_ms) = target
                    && entry.id.index > plan.at_least
                    && clock_of(&state.keyspace).time_of(entry).is_some_and(|it| it > limit_ms)
                {
                    return Ok(false);
                }
                lookahead.apply(&mut state, entry, &place, progress).map(|()| true)
            };
            let read = |()| LogReader::new(self, base.index, plan.at_most).read(&mut visit);
            let result = self.check_log_continues(start, plan.at_most).and_then(read);
            let pass = (state.last.index, plan.at_most);
            let may_change = matches!(result, Ok(_) | Err(Error::Refused(_)));
            if !(may_change && lookahead.needs_second_pass(self, pass, progress)?) {
                break (base, state, damage, result);
            }
        };
        match result {
            Ok(unneeded) => damage.extend(unneeded),
            Err(Error::Conflict { object, index }) => {
                let (cause, before) = (Error::Conflict { object, index }, index - 1);
                return Err(Error::Refused(format!(
                    "{cause}; the nearest valid point is index {before}: use --to-index {before}"
                )));
            }
            Err(error) if error.is_about_content() => {
                let time_ms = state.keyspace.time_ms().max(base.time_ms);
                let reached = Point { index: state.last.index, time_ms };
                // If the log ends before the unreadable base, that base is the cause.
                let cause = damage.first().filter(|_| reached.index < plan.base.index);
                return Err(unreachable(cause.unwrap_or(&error), reached));
            }
            Err(error) => return Err(error),
        }
        let meta = state.meta().expect("a base has a configuration");
        let warnings = damage.iter().map(|it| format!("{it}; other objects were used")).collect();
        let (cluster, purpose) = (self.folder().id(), Purpose::AutomaticRestore);
        Ok(Replayed { keyspace: state.keyspace, meta, cluster, base, warnings, purpose })
    }

    /// Loads the newest readable base from which the target can be reached. Also returns the errors
    /// of the newer ones.
    fn load_for(&self, plan: Plan) -> Result<(Base, State, Vec<Error>), Error> {
        let is_usable = |base: &Base| *base <= plan.base && base.index >= plan.period.first.index;
        let (usable, mut others): (Vec<Base>, _) =
            self.bases().iter().copied().partition(is_usable);
        let mut damage = Vec::new();
        for base in usable.into_iter().rev() {
            match self.folder().read_base(base, Backup::load) {
                Ok(state) => return Ok((base, state, damage)),
                Err(error) if error.is_about_content() => damage.push(error),
                Err(error) => return Err(error),
            }
        }
        let cause = &damage[0];
        others.sort_by_key(|base| base.index.abs_diff(plan.at_most));
        for base in others {
            match self.folder().read_base(base, Backup::verify_checksums) {
                Ok(()) if base > plan.base => return Err(unreachable(cause, base.point())),
                Ok(()) => return Err(unreachable(cause, self.period_of(base).last)),
                Err(error) if error.is_about_content() => {}
                Err(error) => return Err(error),
            }
        }
        Err(Error::Refused(format!("{cause}; no base can be read, so there is no valid point")))
    }

    /// Returns the folder as errors of the storage crate name it.
    pub(crate) fn place(&self) -> Place {
        Path::new(&self.folder().to_string()).into()
    }
}

fn clock_of(keyspace: &Keyspace) -> LogClock {
    LogClock { time_ms: keyspace.time_ms(), offset_ms: keyspace.cluster().clock_offset_ms }
}
