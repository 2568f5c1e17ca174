//! Writes checked files to the cluster. It resumes an interrupted run if it can, and first makes
//! sure that nothing is overwritten without `--replace`.

use std::collections::BTreeSet;
use std::sync::mpsc;

use anyhow::{Context, bail, ensure};
use raftkv_storage::keyspace::import::{self, StepKind};
use raftkv_storage::keyspace::rdb_file::Record;
use raftkv_storage::keyspace::{DbIndex, script};

use super::aof::Operation;
use super::batches::Batches;
use super::cluster::{Cluster, Limits, checked};
use super::input::{Input, Item};
use super::state::{CombinedState, STALE};
use super::steps::{Refusal, Steps};
use super::survey::{Survey, describe, name_of};
use crate::output::{CodedError, print_note};

const CONFLICTS_SHOWN: usize = 20;
/// The size of a request that looks up keys, or loads libraries.
const REQUEST_BYTES: usize = 512 << 10;

/// Imports the input, or continues an interrupted import of it. `state` is that of the import, as
/// far as it still counts.
pub(super) fn run(
    steps: &mut Steps,
    input: &Input,
    survey: &Survey,
    state: &CombinedState,
    has_stale_keys: bool,
) -> anyhow::Result<()> {
    let resumed = resumable(steps, state, survey);
    let done = resumed.as_deref().unwrap_or_default();
    let is_first_run = state.record.is_none();
    let may_conflict = match &state.record {
        // The rest of an AOF names the keys of its beginning. The cluster refuses old keys itself.
        Some(record) if resumed.is_some() => {
            survey.commands == 0 && !(record.old_dbs.is_empty() && record.shared_dbs.is_empty())
        }
        _ => !state.occupied.is_empty(),
    };
    if resumed.is_none()
        && let Some(db) =
            DbIndex::all().find(|db| survey.swapped.contains(*db) && state.occupied.contains(*db))
    {
        bail!("the AOF swaps database {db}, which has keys in the cluster; run BGREWRITEAOF first");
    }
    let mut conflicts = match is_first_run && !steps.replaces {
        true => library_conflicts(steps, survey, |_| true)?,
        false => Vec::new(),
    };
    if may_conflict && !steps.replaces_keys {
        conflicts.extend(existing_keys(steps, input, survey, done)?.0);
    }
    refuse(&conflicts)?;
    load_libraries(steps, survey)?;
    survey.inventory.create_indexes(&mut steps.cluster)?;
    if resumed.is_some() {
        print_note("resuming an interrupted import");
    }
    let label = format!("{}{}", if has_stale_keys { STALE } else { "" }, label(survey));
    write(steps, input, survey, done, &label).map_err(|error| {
        if error.is::<Refusal>() || !error.is::<raftkv_api_client::Error>() {
            return error;
        }
        error.context("the import is incomplete; run the same command again to continue it")
    })
}

/// Returns the start of a position, which ends with a number of items. Positions are stored in the
/// cluster. One without the 6 is from below feature level 6, where the same files had other items,
/// because streams lost their idempotent producers.
fn label(survey: &Survey) -> String {
    format!("file6 {:x}", survey.checksum)
}

/// Returns, for each group, how many items an earlier import of the same files has written.
pub(super) fn resumable(steps: &Steps, state: &CombinedState, survey: &Survey) -> Option<Vec<u64>> {
    state.record.as_ref().filter(|record| !(steps.replaces && record.has_client_writes))?;
    state.positions(|_, position| {
        let (start, items) = position.trim_start_matches(STALE).rsplit_once(' ')?;
        items.parse().ok().filter(|_| start == label(survey))
    })
}

fn done_by(done: &[u64], group: usize) -> u64 {
    done.get(group).copied().unwrap_or(0)
}

/// Visits the items that a group still needs, without expired and unsupported keys. `done` is from
/// [`resumable`], or empty. `visit` also gets the item's number.
pub(super) fn read_from(
    done: &[u64],
    (input, survey, activity): (&Input, &Survey, &str),
    (limits, replays): (Limits, bool),
    mut visit: impl FnMut(u64, Item) -> anyhow::Result<()>,
) -> anyhow::Result<u64> {
    let expiry_time = if replays { None } else { Some(limits.time_ms) };
    let done_by_all = done.iter().copied().min().unwrap_or(0);
    let (mut next, mut has_expired) = (0, false);
    let checksum = input.read(activity, limits, |item| {
        next += 1;
        let first = match &item {
            Item::Record(Record::Part(part)) => done_by(done, limits.group_of(&part.key)),
            _ => done_by_all,
        };
        if next <= first {
            has_expired = false;
            return Ok(());
        }
        if let Item::Record(Record::Part(part)) = &item {
            // A key that an earlier run has begun is completed, so that it gets its deadline.
            if part.is_first {
                has_expired = part.deadline_ms.is_some() && part.deadline_ms <= expiry_time;
            }
            if has_expired || survey.is_unsupported(part) {
                return Ok(());
            }
        }
        visit(next - 1, item)
    })?;
    ensure!(checksum == survey.checksum, "{} has changed during the import", input.name);
    Ok(next)
}

fn write(
    steps: &mut Steps,
    input: &Input,
    survey: &Survey,
    done: &[u64],
    label: &str,
) -> anyhow::Result<()> {
    let kind = if done.is_empty() { StepKind::Begin } else { StepKind::Continue };
    let position = |group, items: u64| format!("{label} {}", items.max(done_by(done, group)));
    steps.send_each(kind, |group| position(group, 0))?;
    steps.end_replaced()?;
    let (settings, (sender, batches)) =
        ((steps.cluster.limits, steps.replays), mpsc::sync_channel(1));
    // The next step is read while the cluster applies this one.
    let read = move || {
        let mut step = Batches::new(settings.0);
        let items = read_from(done, (input, survey, "importing"), settings, |number, item| {
            let bytes = match &item {
                Item::Record(Record::Part(part)) => part.bytes(),
                Item::Record(_) => 0,
                Item::Unit(unit) => unit.bytes,
            };
            if step.is_full_for(bytes) {
                sender.send((step.take(), number))?;
            }
            match item {
                Item::Record(Record::Part(part)) => part.push_to(step.of(&part.key)),
                Item::Record(_) => {}
                Item::Unit(unit) => {
                    step.add(&unit.operations, |group| number >= done_by(done, group))
                }
            }
            Ok(())
        })?;
        anyhow::Ok(sender.send((step, items))?)
    };
    std::thread::scope(|scope| {
        let reader = std::thread::Builder::new().name("reader".into()).spawn_scoped(scope, read)?;
        for (step, items) in batches {
            steps.batches = step;
            steps.send_each(StepKind::Continue, |group| position(group, items))?;
        }
        reader.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Returns the names of the first keys that exist in the cluster, and the number of all of them.
pub(super) fn existing_keys(
    steps: &mut Steps,
    input: &Input,
    survey: &Survey,
    done: &[u64],
) -> anyhow::Result<(BTreeSet<String>, u64)> {
    find_keys(steps, (input, survey), done, Cluster::exist)
}

/// Fails if the input has a key that exists in the cluster, and that the import has not written. A
/// new copy would be refused for such a key, so the earlier copy must not be deleted.
pub(super) fn refuse_keys_of_others(
    steps: &mut Steps,
    input: &Input,
    survey: &Survey,
) -> anyhow::Result<()> {
    let id = steps.id;
    let (names, _) = find_keys(steps, (input, survey), &[], |cluster, keys| {
        let owned = cluster.look_up(keys, |(_, key)| key, |keys| import::owned(id, keys))?;
        Ok(cluster.exist(keys)?.into_iter().zip(owned).map(|(is, own)| is && !own).collect())
    })?;
    refuse(&Vec::from_iter(names))
}

/// Returns the names of the input's first keys that pass a `test`, and the number of all of them.
fn find_keys(
    steps: &mut Steps,
    (input, survey): (&Input, &Survey),
    done: &[u64],
    test: impl Fn(&mut Cluster, &[(DbIndex, Vec<u8>)]) -> anyhow::Result<Vec<bool>>,
) -> anyhow::Result<(BTreeSet<String>, u64)> {
    let (mut names, mut count, mut keys, mut bytes) = (BTreeSet::new(), 0, Vec::new(), 0);
    let settings = (steps.cluster.limits, steps.replays);
    let mut look_up = |keys: Vec<(DbIndex, Vec<u8>)>| {
        let found = test(&mut steps.cluster, &keys)?;
        for ((db, key), _) in keys.iter().zip(found).filter(|(_, exists)| *exists) {
            count += 1;
            if names.len() <= CONFLICTS_SHOWN {
                names.insert(describe(db, key));
            }
        }
        anyhow::Ok(())
    };
    read_from(done, (input, survey, "looking for existing keys"), settings, |_, item| {
        for (db, key) in keys_of(item) {
            bytes += key.len() + 64;
            keys.push((db, key));
            if bytes > REQUEST_BYTES {
                bytes = 0;
                look_up(std::mem::take(&mut keys))?;
            }
        }
        Ok(())
    })?;
    look_up(keys)?;
    Ok((names, count))
}

fn keys_of(item: Item) -> Vec<(DbIndex, Vec<u8>)> {
    let unit = match item {
        Item::Record(Record::Part(part)) if part.is_first => return vec![(part.db, part.key)],
        Item::Record(_) => return Vec::new(),
        Item::Unit(unit) => unit,
    };
    let mut keys = Vec::new();
    for operation in &unit.operations {
        if let Operation::Write { db, spec, args } = operation {
            let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
            keys.extend(spec.keys(&args).map(|at| (*db, args[at].to_vec())));
        }
    }
    keys
}

/// Returns the libraries that exist in the cluster with another source, if `is_kept` holds for
/// their names.
pub(super) fn library_conflicts(
    steps: &mut Steps,
    survey: &Survey,
    is_kept: impl Fn(&Vec<u8>) -> bool,
) -> anyhow::Result<Vec<String>> {
    let mut conflicts = Vec::new();
    if !survey.libraries.is_empty() {
        for (source, _) in steps.cluster.libraries()? {
            let name = name_of(&source)?;
            if is_kept(&name) && survey.libraries.get(&name).is_some_and(|ours| *ours != source) {
                conflicts.push(format!("function library \"{}\"", name.escape_ascii()));
            }
        }
    }
    Ok(conflicts)
}

pub(super) fn refuse(conflicts: &[String]) -> anyhow::Result<()> {
    let Some(first) = conflicts.first() else { return Ok(()) };
    let shown = conflicts.iter().take(CONFLICTS_SHOWN);
    shown.for_each(|conflict| print_note(format_args!("exists: {conflict}")));
    let others = match conflicts.len() {
        1 => String::new(),
        count @ ..=CONFLICTS_SHOWN => format!(" and {} more", count - 1),
        _ => format!(" and at least {CONFLICTS_SHOWN} more"),
    };
    let message = format!(
        "the cluster already has the {first}{others}. Nothing was imported; --replace overwrites \
         existing keys"
    );
    Err(CodedError { code: "exists".to_owned(), message }.into())
}

/// Loads the libraries before any key, because only the cluster can compile them.
pub(super) fn load_libraries(steps: &mut Steps, survey: &Survey) -> anyhow::Result<()> {
    let mut sources = survey.libraries.values().peekable();
    while let Some(first) = sources.next() {
        let (mut group, mut bytes) = (vec![first], first.len());
        while let Some(source) = sources.next_if(|source| bytes + source.len() <= REQUEST_BYTES) {
            bytes += source.len();
            group.push(source);
        }
        let payload = script::dump_libraries(group);
        let reply = steps.cluster.function(&[b"restore", &payload, b"replace"])?;
        checked(reply).context("the cluster refuses a function library")?;
    }
    Ok(())
}
