//! Batch classification: decides whether a batch is refused, read, run as a script or logged.

use raftkv_storage::keyspace::command::{Batch, EntryHeader, Position};
use raftkv_storage::keyspace::waits::{BlockedCall, is_nothing};
use raftkv_storage::keyspace::{DryRun, Lookups, Reply};
use raftkv_storage::outcome::{Error, Unavailable};

use super::context::ReplicaContext;
use super::outbox::not_done;
use super::writes::Writes;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ServingState {
    Available,
    /// Its data has diverged, it is a halted follower, or it is a learner with too little memory.
    Unfit,
    /// The timeline refuses clients.
    Suspended,
}

/// The path that a batch takes.
pub(super) enum Class {
    Refused(Error),
    /// Refused with this reply, because it needs a higher feature level.
    AboveLevel(Reply),
    Read,
    /// Its writes had no effect in this dry run, so it is served like a read.
    NoopWrite(DryRun),
    /// The first attempt of a blocking command has found nothing, with these look-ups.
    Blocked(Lookups),
    Script,
    Write,
}

/// Classifies a batch. It changes no state.
pub(super) fn classify(
    batch: &Batch,
    header: EntryHeader,
    service: ServingState,
    cx: &ReplicaContext<'_>,
) -> Class {
    // After a change of term, the entry of the client's previous batch may have been replaced.
    let is_outdated = match batch.predecessor() {
        Some(Position::Write(term, _) | Position::Read(term, _)) => term != cx.raft.term(),
        _ => false,
    };
    // A leader holds its requests until it has raised an old level, so this concerns followers.
    let has_old_level = cx.applier.has_old_level() && !batch.is_empty();
    if service == ServingState::Unfit || is_outdated || has_old_level {
        Class::Refused(not_done(cx.raft.leader()))
    } else if service == ServingState::Suspended && !batch.is_empty() {
        // Read barriers pass, so that operators and joining nodes can log in.
        Class::Refused(Error::NoLeader)
    } else if let Err(reply) = cx.applier.proposal_level().require(batch.required_level()) {
        // A follower may not have applied the upgrade yet.
        match cx.leadership {
            Some(_) => Class::AboveLevel(reply),
            None => Class::Refused(not_done(cx.raft.leader())),
        }
    } else if !batch.has_writes() {
        Class::Read
    } else if batch.size() > cx.entry_bytes_max() {
        Class::Refused(Error::Unavailable(Unavailable::TooLarge))
    } else if batch.is_speculative() && cx.leadership.is_some() {
        Class::Script
    } else {
        let dry_run = cx.applier.keyspace().dry_run(batch, header, cx.limits.entries_on_loop());
        dry_run.map_or(Class::Write, Class::NoopWrite)
    }
}

/// Refines the class of a blocking command's first attempt, so that it cannot take an element that
/// arrives later. A no-op write could, because its dry run is repeated after the ReadIndex round.
pub(super) fn classify_attempt(
    class: Class,
    call: &BlockedCall,
    writes: &Writes,
    cx: &ReplicaContext<'_>,
) -> Class {
    let (Some(leadership), keyspace) = (&cx.leadership, cx.applier.keyspace()) else {
        return class;
    };
    match class {
        // A new leader may not have applied an acknowledged push yet.
        Class::NoopWrite(_) | Class::Write if cx.applied() < leadership.inherited_index => {
            Class::Write
        }
        Class::NoopWrite(mut dry_run) => match dry_run.take(keyspace).as_deref() {
            Some([reply]) if is_nothing(reply) => Class::Blocked(dry_run.lookups()),
            _ => Class::NoopWrite(dry_run),
        },
        Class::Write if writes.blocks_at_once(call, keyspace) => Class::Blocked(Lookups::default()),
        class => class,
    }
}
