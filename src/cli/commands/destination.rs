//! The data directories that `restore` and `recover` write: their old data, and their owner.

use std::io;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};

use anyhow::Context;
use raftkv_replica::persist::old_members::OldMembers;
use raftkv_replica::timeline::{PARENT_USES_TLS, Source};
use raftkv_storage::data_dir;
use raftkv_storage::members::Roster;

use super::intent::{Goal, Intent};
use crate::output::print_note;

/// Fails if the directory cannot take a restore. Returns whether a node's data must move aside.
pub(super) fn check(dir: &Path, intent: &Intent) -> anyhow::Result<bool> {
    let place = &dir.into();
    if intent.moves_old_data {
        return Ok(data_dir::check_replaceable(place)?);
    }
    match data_dir::check_unused(place) {
        Ok(()) => Ok(false),
        Err(error) if intent.goal != Goal::Copy && dir.join("IDENTITY").exists() => {
            anyhow::bail!("{error}, or give --replace, which moves a stopped node's data aside")
        }
        Err(error) => Err(error.into()),
    }
}

/// Records whether the node must look for its parent at its first start, and for which peers.
pub(super) fn mark(
    dir: &Path,
    intent: &Intent,
    source: Source,
    old: &Roster,
    members: Option<&OldMembers>,
) -> anyhow::Result<()> {
    // A copy must not call the nodes of its source.
    let members = members.filter(|_| intent.fences()).map(OldMembers::text);
    data_dir::set_old_members(&dir.into(), members.as_deref())?;
    let uses_tls = old.members.values().any(|it| it.addresses.http.starts_with("https:"));
    let text = match intent.goal {
        Goal::Replace if uses_tls => Some(format!("{} {PARENT_USES_TLS}\n", source.marker())),
        Goal::Replace => Some(format!("{}\n", source.marker())),
        // The node ignores its parent, but still compares its backup with those of its peers.
        Goal::Override if intent.moves_old_data && source == Source::Found => {
            Some(format!("{}\n", Source::FoundWithOverride.marker()))
        }
        _ => None,
    };
    Ok(data_dir::set_takeover(&dir.into(), text.as_deref())?)
}

/// Moves old data aside if that is wanted, and then lets `create` fill the directory. Returns its
/// result, and where the old data is.
pub(super) fn fill<T>(
    dir: &Path,
    intent: &Intent,
    source: Source,
    old: &Roster,
    members: Option<&OldMembers>,
    create: impl FnOnce() -> anyhow::Result<T>,
) -> anyhow::Result<(T, Option<String>)> {
    let place = &dir.into();
    if !intent.moves_old_data {
        // Another process may have used the directory since the plan was made.
        data_dir::check_unused(place)?;
    }
    let kept = if intent.moves_old_data { data_dir::keep_old_data(place)? } else { None };
    let Some(kept) = kept.map(|it| it.display().to_string()) else {
        return mark(dir, intent, source, old, members).and_then(|()| Ok((create()?, None)));
    };
    print_note(format_args!("note: the node's earlier data is kept in the data directory {kept}"));
    data_dir::await_restore(place)?;
    let created = mark(dir, intent, source, old, members).and_then(|()| create());
    let created = created.inspect_err(|_| drop(data_dir::await_restore(place)));
    let advice = || format!("the restore is safe to repeat, and the earlier data is in {kept}");
    Ok((created.with_context(advice)?, Some(kept)))
}

/// Gives the files that root writes to the user who owns the directory, so that a service which
/// runs as that user can open them. It acts when it is dropped, and so also after an error.
pub(super) struct Handover {
    /// The directory, or the first of its ancestors that the command creates.
    top: PathBuf,
    owner: (u32, u32),
}

impl Handover {
    /// Call it before the directory is created.
    pub(super) fn of(dir: &Path, intent: &Intent) -> Option<Self> {
        let is_wanted =
            intent.moves_old_data || intent.goal == Goal::Copy || intent.node_config.is_some();
        let dir = std::path::absolute(dir).ok()?;
        let existing = dir.ancestors().find_map(|it| it.metadata().ok())?;
        let missing = dir.ancestors().take_while(|it| !it.exists()).last();
        let top = missing.map(Path::to_owned).or_else(|| dir.canonicalize().ok())?;
        (is_wanted && rustix::process::geteuid().is_root() && existing.uid() != 0)
            .then(|| Self { top, owner: (existing.uid(), existing.gid()) })
    }

    /// Changes only root's files, and follows no link, which could lead to a file of the system.
    fn give(&self, path: &Path) -> io::Result<()> {
        let found = path.symlink_metadata()?;
        if found.is_dir() {
            for entry in path.read_dir()? {
                let entry = entry?;
                if entry.file_name() != "lost+found" {
                    self.give(&entry.path())?;
                }
            }
        }
        if found.uid() == 0 && (found.is_dir() || found.is_file() && found.nlink() == 1) {
            lchown(path, Some(self.owner.0), Some(self.owner.1))?;
        }
        Ok(())
    }
}

impl Drop for Handover {
    fn drop(&mut self) {
        if let Err(error) = self.give(&self.top)
            && self.top.exists()
        {
            let (dir, user) = (self.top.display(), self.owner.0);
            print_note(format_args!("warning: cannot give {dir} to the user {user}: {error}"));
        }
    }
}
