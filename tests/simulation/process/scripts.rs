//! The simulated script thread, and the check that the log reproduces its speculative states. A
//! *tip* is the keyspace that the script thread has computed for the end of an entry.

use raftkv_raft::{Raft, Role};
use raftkv_replica::{Input, ScriptWork, ScriptsDone};
use raftkv_storage::keyspace::command::{Args, decode};
use raftkv_storage::types::{Entry, EntryId, Payload, Term};

use crate::applications::interpreter::TestInterpreter;
use crate::check::violation;
use crate::mechanisms::Case;
use crate::world::{ServerEvent, World};

/// A job that has run, on its way back to the event loop.
#[derive(Debug)]
pub(crate) struct FinishedJob {
    done: ScriptsDone,
    term: Term,
    /// The keyspace digest after each entry that the job proposes.
    tips: Vec<(EntryId, u128)>,
}

impl World {
    /// Starts a job. A few take longer than an election.
    pub(super) fn start_scripts(&mut self, at: usize, work: ScriptWork) {
        let Some(process) = &mut self.servers[at].process else { return };
        let (last, mut tips) = (process.replica.raft().last(), Vec::new());
        let random = &mut self.work_random;
        let done = work.run(&mut TestInterpreter, |entry, tip| {
            // Several requests may share an entry.
            if entry != last {
                tips.pop_if(|(previous, _)| *previous == entry);
                tips.push((entry, tip.view().digest()));
            }
            random.one_in(8)
        });
        let delay = match self.chaos && random.one_in(100) {
            true => random.below_u64(2 * self.plan.election()),
            false => random.within(&self.plan.work),
        };
        let job = FinishedJob { done, term: last.term, tips };
        self.notify(at, delay, ServerEvent::Scripts(Box::new(job)));
    }

    pub(super) fn finish_scripts(&mut self, at: usize, job: FinishedJob) {
        let Some(process) = &mut self.servers[at].process else { return };
        let FinishedJob { done, term, mut tips } = job;
        // Meanwhile, the core may have left a joint configuration, or appended a no-op for a
        // recovering voter. The scripts then run again.
        let raft = process.replica.raft();
        if let Some((first, _)) = tips.first()
            && let Some(later) = raft.last().index.checked_sub(first.index)
            && raft.tail(later + 1).all(|entry| !matches!(entry.payload, Payload::Command(_)))
        {
            tips.clear();
        }
        // The last entry may also serve blocked clients.
        let mut last_tip = tips.pop_if(|_| process.replica.has_blocked_clients());
        process.replica.handle(Input::ScriptsDone(done));
        let raft = process.replica.raft();
        if (raft.role(), raft.term()) != (Role::Leader, term) {
            self.coverage.deposed_jobs += 1;
        } else if !raft.is_transferring() {
            // A long job is discarded from the first pipeline that has served a client who left
            // meanwhile. The writes that were held then take the indexes of its entries.
            tips.retain(|(id, _)| holds_effects(raft, *id));
            last_tip.take_if(|(id, _)| !holds_effects(raft, *id));
            self.checks.tips.extend(tips);
            self.checks.last_tip = last_tip;
        }
    }

    /// Notes a new entry that serves blocked clients on a fork of the keyspace. The leader attaches
    /// no further clients to such an entry, so it must reproduce the fork even if it is the last of
    /// its job.
    pub(super) fn note_serving_pipeline(&mut self, entry: &Entry) {
        let Payload::Command(payload) = &entry.payload else { return };
        let (_, mut commands) = decode(payload).expect("a leader proposes valid entries");
        if commands.clone().dedup_ids().count() > 1 {
            self.count(Case::SharedEntry);
        }
        let mut args = Args::default();
        let mut specs = std::iter::from_fn(|| commands.next(&mut args).ok()?);
        if specs.any(|spec| spec.name == "serve.call") {
            self.coverage.serving_pipelines += 1;
            self.checks.tips.extend(self.checks.last_tip.take_if(|(id, _)| *id == entry.id));
        }
    }

    /// Compares a server's state with the one that a script saw after the same entry.
    pub(super) fn compare_with_tip(&mut self, at: usize) {
        let process = self.servers[at].process.as_ref().filter(|_| !self.checks.tips.is_empty());
        // A skip entry drops the effects in its range.
        let process = process.filter(|it| it.replica.can_snapshot());
        let Some((meta, view)) = process.map(|process| process.replica.snapshot()) else { return };
        let Some(expected) = self.checks.tips.remove(&meta.last) else { return };
        self.coverage.compared_tips += 1;
        if view.digest() != expected {
            violation!(
                "script effects",
                "entry {} does not reproduce the script's state",
                meta.last
            );
        }
    }
}

/// Returns whether the log has this entry, and whether a job has produced it.
fn holds_effects(raft: &Raft, id: EntryId) -> bool {
    let mut tail = raft.tail((raft.last().index + 1).saturating_sub(id.index));
    tail.next().filter(|entry| entry.id == id).is_some_and(|entry| match &entry.payload {
        Payload::Command(payload) => decode(payload).is_ok_and(|(_, it)| it.are_effects()),
        Payload::Noop | Payload::Configuration(_) => false,
    })
}
