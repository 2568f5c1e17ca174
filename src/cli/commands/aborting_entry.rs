//! Finds the log entry that aborts the process, for `raftkv recover`.
//!
//! A stack overflow or a failed allocation cannot be caught. So a child process replays the log,
//! and prints each entry before it applies it. If the child dies, its last line names the entry.
//! An entry that panics and has no skip entry counts too, because no recovery can apply it.
//!
//! Only that entry can be the first one that a recovery drops. A mistyped index, or a node that
//! lacks the entry, therefore cannot make the recovery drop acknowledged writes.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};

use anyhow::{Context, bail, ensure};
use raftkv_replica::persist::forced_recovery::ForcedRecovery;
use raftkv_storage::data_dir::Survivor;
use raftkv_storage::keyspace::command::{Args, decode};
use raftkv_storage::keyspace::panics;
use raftkv_storage::types::{Entry, Index, Payload};
use serde_json::json;

use crate::output::{Report, print_line};
use crate::restart::own_program;

/// The stack of a node's event loop. With a smaller one, the replay could overflow on an entry
/// that the nodes have applied.
const STACK_BYTES: usize = 8 << 20;
/// The exit status of the child after an error, as opposed to a crash.
const FAILED: i32 = 1;
/// The exit status of the child after a panic. It is that of a panic that nothing catches.
const PANICKED: i32 = 101;

const NOT_FOUND: &str = "no entry in this node's log aborts the replay, so nothing can be dropped. \
    If another node's log is longer, repeat this command there. Otherwise recover without \
    --find-abort and --drop-from, which keeps every entry";

/// The first entry of a log whose replay ends the process.
#[derive(Debug)]
pub(super) struct AbortingEntry {
    pub(super) index: Index,
    /// The names of its commands.
    commands: Vec<String>,
    /// How the child ended.
    status: ExitStatus,
}

impl AbortingEntry {
    /// Adds the entry, and the range that is dropped with it, to a report.
    pub(super) fn describe(&self, last_index: Index, report: &mut Report) {
        let Self { index, commands, status } = self;
        report.text += &format!(
            "\nentry {index} aborts the process ({status}); its commands: {}\n\
             --drop-from {index} keeps all earlier entries, and drops entries {index} to \
             {last_index}\n\
             note: to restore the old cluster from its archive, give --to-index {}",
            commands.join(", "),
            index - 1
        );
        report.json["dropped"] =
            json!({ "first_index": index, "last_index": last_index, "commands": commands });
    }
}

/// Returns the entry that aborts the replay of a data directory. Fails if there is none, or if its
/// index is not `expected`. Changes no file.
pub(super) fn find(dir: &Path, expected: Option<Index>) -> anyhow::Result<AbortingEntry> {
    let mut command = own_program();
    command.args(["recover", "--trace-entries", "--data-dir"]).arg(dir);
    command.stdin(Stdio::null()).stdout(Stdio::piped());
    let mut child = command.spawn().context("cannot start a process for the replay")?;
    let lines = BufReader::new(child.stdout.take().expect("the output is piped")).lines();
    let last_line = lines.map_while(Result::ok).last().unwrap_or_default();
    let status = child.wait()?;
    ensure!(!status.success(), NOT_FOUND);
    let mut words = last_line.split(' ');
    let index = words.next().and_then(|word| word.parse::<Index>().ok());
    let Some(index) = index.filter(|_| status.code() != Some(FAILED)) else {
        bail!("the replay has failed ({status}), but no log entry has aborted it");
    };
    if let Some(expected) = expected.filter(|expected| *expected != index) {
        bail!(
            "--drop-from {expected} is refused, because entry {index} is the one that aborts the \
             replay of this log; check the index with --find-abort on every node"
        );
    }
    Ok(AbortingEntry { index, commands: words.map(str::to_owned).collect(), status })
}

/// The child's work: replays the log, and prints each entry's index and command names first.
pub(super) fn trace(dir: PathBuf) -> anyhow::Result<()> {
    let mut announce =
        |entry: &Entry| print_line(format_args!("{}{}", entry.id.index, names(entry)));
    let recovery = with_node_stack(|| {
        ForcedRecovery::prepare(Survivor::open(dir.into(), false)?, Index::MAX, &mut announce)
    })?;
    if recovery.is_err() && !panics::sites().is_empty() {
        std::process::exit(PANICKED);
    }
    let recovery = recovery?;
    // A crash from here on is not caused by the last entry.
    print_line("end");
    drop(recovery);
    Ok(())
}

/// Returns the distinct names of an entry's commands, each after a space. They come from the
/// command table, so they hold no client's text.
fn names(entry: &Entry) -> String {
    let Payload::Command(payload) = &entry.payload else { return String::new() };
    let (mut names, mut args) = (BTreeSet::new(), Args::default());
    if let Ok((_, mut commands)) = decode(payload) {
        while let Ok(Some(spec)) = commands.next(&mut args) {
            names.insert(spec.name);
        }
    }
    names.into_iter().flat_map(|name| [" ", name]).collect()
}

/// Runs a replay on a thread that has as much stack as a node's event loop.
pub(super) fn with_node_stack<T: Send>(replay: impl FnOnce() -> T + Send) -> anyhow::Result<T> {
    std::thread::scope(|scope| {
        let builder = std::thread::Builder::new().name("replay".into()).stack_size(STACK_BYTES);
        let thread = builder.spawn_scoped(scope, replay).context("cannot start a thread")?;
        Ok(thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })
}
