//! Makes a complete copy, and decides what becomes of the keys of an earlier import.
//!
//! A new snapshot does not say which keys the source has deleted. So all keys of an earlier import
//! from the same source are deleted first. The cluster remembers a finished import for this.
//!
//! Only a replication ID or an address identifies a source. Keys in common never cause a deletion,
//! because another source can have them too. They only prevent "safe to switch".

use anyhow::ensure;
use raftkv_storage::keyspace::import::{Record, StepKind};

use super::input::Input;
use super::libraries::Libraries;
use super::source::Layout;
use super::state::{CombinedState, FINISHED, STALE, is_finished, recorded};
use super::steps::Steps;
use super::survey::{Survey, name_of};
use super::{identity, load};
use crate::output::print_note;

const STOPPED: &str = "stopped";
const STALE_KEYS: &str = "warning: the cluster has further keys, which may be from an earlier \
    copy of this source. --verify lists them; --replace-all-imports deletes the keys of every \
    earlier import";

/// The cluster's data that is not from the source. Most positions end with these flags.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Extras {
    /// Function libraries that are not from the source.
    pub(super) has_other_libraries: bool,
    /// Keys that may be from an earlier copy, and that the source may have deleted.
    pub(super) has_stale_keys: bool,
}

impl Extras {
    /// Returns a position that starts with these words.
    pub(super) fn after(self, words: &str) -> String {
        format!("{words} {} {}", self.has_other_libraries, self.has_stale_keys)
    }

    /// Splits a position into its first words and its extras.
    pub(super) fn split(position: &str) -> Option<(&str, Self)> {
        let (rest, keys) = position.rsplit_once(' ')?;
        let (words, libraries) = rest.rsplit_once(' ')?;
        let (has_other_libraries, has_stale_keys) = (libraries.parse().ok()?, keys.parse().ok()?);
        Some((words, Self { has_other_libraries, has_stale_keys }))
    }

    /// Returns the position of a `--follow` that has stopped, and cannot be resumed.
    pub(super) fn stopped(self) -> String {
        self.after(STOPPED)
    }
}

/// Where a snapshot is from.
#[derive(Clone, Copy)]
pub(super) struct Origin<'a> {
    pub(super) layout: &'a Layout,
    /// The replication ID of each shard.
    pub(super) ids: &'a [String],
    /// Whether this process has followed the source, so that the data must be a newer state.
    pub(super) is_resync: bool,
}

impl Origin<'_> {
    /// Returns the IDs from before and after PSYNC, which can give a server a new one.
    fn replication_ids(&self) -> Vec<String> {
        [&self.layout.replication_ids()[..], self.ids].concat()
    }
}

/// The outcome for the keys of an earlier import.
#[derive(Clone, Copy, Debug, Default)]
struct Earlier {
    /// Whether its keys are untouched, so that its record can still serve a later deletion.
    is_kept: bool,
    /// Whether keys of that copy, or of one before it, may remain.
    may_remain: bool,
    /// Whether it was deleted, and all function libraries were from its source.
    had_all_libraries: bool,
}

impl Earlier {
    const KEPT: Self = Self { is_kept: true, may_remain: true, had_all_libraries: false };
}

fn extras_of(record: &Record) -> Option<Extras> {
    Extras::split(recorded(record).1).map(|(_, extras)| extras)
}

fn had_stale_keys(record: &Record) -> bool {
    recorded(record).1.starts_with(STALE) || extras_of(record).is_some_and(|it| it.has_stale_keys)
}

/// Imports a file. It replaces only an interrupted import of the same file.
pub(super) fn import_file(steps: &mut Steps, input: &Input, survey: &Survey) -> anyhow::Result<()> {
    steps.history = identity::history(survey.replication_id.as_slice());
    steps.attempt(|steps| {
        let mut state = steps.take_over()?;
        state.record.take_if(|record| is_finished(record));
        if let Some(record) = &state.record
            && load::resumable(steps, &state, survey).is_none()
        {
            let earlier = remove(steps, record, false)?;
            state = steps.take_over()?;
            state.record.take_if(|_| earlier.may_remain);
        }
        load::run(steps, input, survey, &state, false)
    })?;
    finish(steps, Extras { has_other_libraries: true, has_stale_keys: false })
}

/// Ends an import that does not follow its source.
pub(super) fn finish(steps: &mut Steps, extras: Extras) -> anyhow::Result<()> {
    steps.send(StepKind::Pause, &extras.after(FINISHED))
}

pub(super) fn load_snapshot(
    steps: &mut Steps,
    input: &Input,
    survey: &Survey,
    origin: Origin<'_>,
) -> anyhow::Result<Extras> {
    steps.history = identity::history(origin.ids);
    let mut client_libraries = Vec::new();
    // This process has had a copy, so the application may have switched to the cluster.
    if let Some(libraries) = &steps.libraries {
        client_libraries = libraries.of_clients(&mut steps.cluster)?;
        steps.refuse_client_writes()?;
        steps.replaces_keys = false;
        let conflicts = load::library_conflicts(steps, survey, |it| client_libraries.contains(it))?;
        load::refuse(&conflicts)?;
    }
    let (owns_libraries, has_stale_keys) = steps.attempt(|steps| {
        let (state, owns_libraries, has_stale_keys) = prepare(steps, input, survey, origin)?;
        load::run(steps, input, survey, &state, has_stale_keys)?;
        Ok((owns_libraries, has_stale_keys))
    })?;
    // A later copy by this process must spare the imports that have begun meanwhile.
    steps.replaces_all = false;
    if has_stale_keys {
        print_note(STALE_KEYS);
    }
    let mut has_other_libraries = survey.inventory.lacks_libraries;
    let owns_libraries = owns_libraries && !has_other_libraries && client_libraries.is_empty();
    for (source, _) in steps.cluster.libraries()? {
        match name_of(&source)? {
            name if survey.libraries.contains_key(&name) => {}
            name if owns_libraries => drop(steps.cluster.function(&[b"delete", &name])?),
            _ => has_other_libraries = true,
        }
    }
    steps.libraries = Some(Libraries::of(&mut steps.cluster)?);
    Ok(Extras { has_other_libraries, has_stale_keys })
}

/// Deletes the earlier imports of the source. Returns the state from which to load, whether all
/// function libraries are from the source, and whether stale keys may remain.
fn prepare(
    steps: &mut Steps,
    input: &Input,
    survey: &Survey,
    origin: Origin<'_>,
) -> anyhow::Result<(CombinedState, bool, bool)> {
    let (state, ids) = (steps.take_over()?, origin.replication_ids());
    let others = other_imports(steps, &state)?;
    let is_related = |it: &Record| steps.replaces_all || identity::continues(recorded(it).0, &ids);
    let (related, unknown): (Vec<_>, Vec<_>) = others.iter().partition(|it| is_related(&it.1));
    // The copies that are deleted below may have overwritten keys of an unknown import. A copy from
    // this address has recorded that, but a file has not.
    let has_other_copy = !related.is_empty() || !identity::is_from(steps.id, origin.layout);
    let hides_overlap = !unknown.is_empty()
        && (state.record.as_ref().is_some_and(had_stale_keys)
            || steps.replaces && has_other_copy && overlap(steps, input, survey)?.1 > 0);
    let earlier = match &state.record {
        None => Earlier::default(),
        Some(record) if is_finished(record) && !steps.replaces => Earlier::KEPT,
        Some(record) if related.is_empty() && load::resumable(steps, &state, survey).is_some() => {
            let has_stale_keys = had_stale_keys(record);
            return Ok((state, false, has_stale_keys));
        }
        Some(record) => replace(steps, record, (input, survey), origin, hides_overlap)?,
    };
    // An interrupted run may have deleted an import from this source, and loaded nothing.
    let was_deleted = unknown.iter().any(|it| recorded(&it.1).1 == STALE);
    let mut may_remain = earlier.may_remain || was_deleted;
    for (id, record) in related {
        may_remain |=
            !steps.replaces || remove_other(steps, *id, record, hides_overlap)?.may_remain;
    }
    let has_stale_keys = (may_remain || steps.replaces) && {
        let (keys, common) = overlap(steps, input, survey)?;
        // An import of unknown origin, or one that the cluster has forgotten, may be this source's.
        let resembles_copy = common > 0 && !unknown.is_empty() || common * 2 > keys;
        keys > common && (may_remain || hides_overlap || resembles_copy)
    };
    let mut state = steps.take_over()?;
    if state.record.is_some() {
        change_id(steps, origin.layout, &others, earlier.is_kept && !state.occupied.is_empty())?;
    }
    state.record.take_if(|_| earlier.is_kept);
    Ok((state, earlier.had_all_libraries && others.is_empty(), has_stale_keys))
}

/// Returns the other imports. If the cluster is empty, it forgets those that have ended.
fn other_imports(steps: &mut Steps, state: &CombinedState) -> anyhow::Result<Vec<(u64, Record)>> {
    let mut others = identity::all_imports(&mut steps.cluster)?;
    others.retain(|(id, _)| *id != steps.id);
    let is_void =
        |it: &Record| state.occupied.is_empty() && (is_finished(it) || it.failure.is_some());
    for (id, record) in others.extract_if(.., |(_, record)| is_void(record)) {
        steps.cluster.end_import(id, record.token)?;
    }
    Ok(others)
}

/// Gives the new copy an ID for the source's current address. Unless it `keeps_record`, the cluster
/// forgets the earlier copy.
fn change_id(
    steps: &mut Steps,
    layout: &Layout,
    others: &[(u64, Record)],
    keeps_record: bool,
) -> anyhow::Result<()> {
    let taken = others.iter().map(|(id, _)| *id).chain(keeps_record.then_some(steps.id));
    let id = identity::unused_id(layout, &taken.collect::<Vec<_>>());
    if id != steps.id && !keeps_record {
        steps.end_later();
    }
    steps.id = id;
    steps.take_over().map(drop)
}

/// Returns how many keys the cluster has, and how many of them the input has too.
fn overlap(steps: &mut Steps, input: &Input, survey: &Survey) -> anyhow::Result<(u64, u64)> {
    match steps.cluster.keys()? {
        0 => Ok((0, 0)),
        keys => Ok((keys, load::existing_keys(steps, input, survey, &[])?.1)),
    }
}

/// Returns whether the input has at least half of the cluster's keys. A restart can give the server
/// at a known address a new replication ID, and this tells whether it has kept its data.
fn has_most_keys(steps: &mut Steps, input: &Input, survey: &Survey) -> anyhow::Result<bool> {
    overlap(steps, input, survey).map(|(keys, common)| common * 2 >= keys)
}

/// Deletes the import that has the source's address or replication ID, unless the source seems to
/// have lost its data.
fn replace(
    steps: &mut Steps,
    record: &Record,
    (input, survey): (&Input, &Survey),
    origin: Origin<'_>,
    is_stale: bool,
) -> anyhow::Result<Earlier> {
    let is_continued = identity::continues(recorded(record).0, &origin.replication_ids());
    if steps.replaces_all || is_continued || has_most_keys(steps, input, survey)? {
        if !steps.replaces_keys && !record.old_dbs.is_empty() {
            load::refuse_keys_of_others(steps, input, survey)?;
        }
        return remove(steps, record, is_stale);
    }
    ensure!(!origin.is_resync, LOST_DATA);
    print_note(
        "warning: the keys of an earlier import from this source stay, because the data differs",
    );
    Ok(Earlier::KEPT)
}

pub(super) const LOST_DATA: &str = "the source has a new replication history and lacks most of \
    the cluster's keys; it may have restarted without its data. The cluster keeps the earlier copy";

/// Deletes the keys and the record of an import with another ID.
fn remove_other(
    steps: &mut Steps,
    id: u64,
    record: &Record,
    is_stale: bool,
) -> anyhow::Result<Earlier> {
    let own_id = std::mem::replace(&mut steps.id, id);
    let removed = steps.take_over().and_then(|_| remove(steps, record, is_stale));
    let ended = removed.and_then(|earlier| {
        if earlier.may_remain {
            steps.send(StepKind::Pause, STALE)?;
            steps.end_later();
        } else {
            steps.end()?;
        }
        Ok(earlier)
    });
    steps.id = own_id;
    ended
}

/// Deletes the keys of the import, as far as they can be told from those of others. With
/// `is_stale` its record then says that stale keys may remain, even if all its own are gone.
fn remove(steps: &mut Steps, record: &Record, is_stale: bool) -> anyhow::Result<Earlier> {
    let is_alone = record.shared_dbs.is_empty();
    if !(is_alone || steps.replaces) {
        print_note(
            "warning: the keys of an earlier import from this source stay, because others have \
             written to its databases",
        );
        return Ok(Earlier::KEPT);
    }
    print_note("starting again: deleting the keys of the earlier import");
    let may_remain = is_stale || !is_alone || had_stale_keys(record);
    steps.undo(if may_remain { STALE } else { "" })?;
    let had_all_libraries = is_alone && extras_of(record).is_some_and(|it| !it.has_other_libraries);
    Ok(Earlier { is_kept: false, may_remain, had_all_libraries })
}
