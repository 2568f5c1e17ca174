//! Protects the file that `raftkv backup` or `raftkv export` is about to replace.
//!
//! It may be the only copy of its data. So it is replaced only by later data of the same
//! deployment, and it is kept under another name if much of its data has gone since.

use anyhow::Context;
use raftkv_archive as archive;
use raftkv_archive::{Access, Amount, Location, Unpacked};
use raftkv_replica::persist::backup::{Backup, Summary};
use raftkv_replica::timeline::root_of;

use crate::output::{CodedError, print_note};

// Not a doc comment: clap would show it as the description of the subcommand.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct OverwriteArgs {
    /// Replace an existing file even if it is not an earlier one of this cluster, and keep no copy
    #[arg(long)]
    pub(crate) overwrite: bool,
}

/// A file that exists at the destination.
pub(crate) struct Previous<'a> {
    location: &'a Location,
    access: &'a Access,
    pub(crate) bytes: u64,
}

impl<'a> Previous<'a> {
    /// Returns `None` unless the location is a regular file or an object, and has data.
    pub(crate) fn at(location: &'a Location, access: &'a Access) -> anyhow::Result<Option<Self>> {
        if location.as_path().is_some_and(|path| !path.is_file()) {
            return Ok(None);
        }
        let size = archive::object_size(location, access).with_context(|| {
            format!("cannot tell whether {location} exists; end it with / or add --overwrite")
        })?;
        Ok(size.filter(|bytes| *bytes > 0).map(|bytes| Self { location, access, bytes }))
    }

    pub(crate) fn open(&self) -> Result<Unpacked, archive::Error> {
        archive::open_object(self.location, self.bytes, self.access)
    }

    /// Returns the size without compression, or the stored size if the file cannot be read.
    pub(super) fn plain_bytes(&self) -> u64 {
        let count = |mut input| std::io::copy(&mut input, &mut std::io::sink()).ok();
        self.open().ok().and_then(count).unwrap_or(self.bytes)
    }

    /// Returns the error for a file that must stay. `reason` is a clause about it.
    pub(crate) fn refusal(&self, reason: &str) -> anyhow::Error {
        let message = format!(
            "{} was not replaced, because {reason}. To load it into the cluster, use 'raftkv \
             import'. Otherwise give another name, or add --overwrite",
            self.location
        );
        CodedError { code: "file_exists".to_owned(), message }.into()
    }

    /// Fails unless one of the `new` backups continues this one. Returns whether data has been lost
    /// since. Each backup comes with its size, which is measured as `own_bytes` is.
    pub(super) fn check_backup(
        &self,
        own_bytes: u64,
        new: &[(Summary, u64)],
    ) -> anyhow::Result<bool> {
        let read = || anyhow::Ok(Backup::open("it".as_ref(), self.open()?)?.summary().clone());
        let old = read()
            .map_err(|error| self.refusal(&format!("it cannot be read as a backup ({error:#})")))?;
        if new.iter().any(|(new, _)| is_resharded_from(new, &old)) {
            return Ok(false);
        }
        let Some((new, bytes)) = new.iter().find(|(new, _)| is_same_group(new, &old)) else {
            return Err(self.refusal(&format!("it has {} keys of another cluster", old.keys)));
        };
        if old.origin.meta.last.index > new.origin.meta.last.index {
            return Err(self.refusal("it has later writes than this node"));
        }
        let cluster = |it: &Summary| it.origin.meta.configuration.cluster;
        let restored_at = new.preamble.cluster.roster.lineage.map(|it| it.parent_index);
        let is_rolled_back = cluster(&old) != cluster(new)
            && restored_at.is_some_and(|index| index < old.origin.meta.last.index);
        Ok(is_rolled_back || Amount::of(&old, own_bytes).precedes_loss(Amount::of(new, *bytes)))
    }

    /// Copies the file to one of its [`kept_names`].
    pub(crate) fn keep(&self, reason: &str) -> anyhow::Result<()> {
        let [first, second] = kept_names(self.location);
        let is_larger = archive::object_size(&first, self.access)? > Some(self.bytes);
        let name = if is_larger { second } else { first };
        archive::copy_object((self.location, self.bytes), &name, self.access)
            .with_context(|| format!("cannot keep {} as {name}", self.location))?;
        note_kept(&name, reason);
        Ok(())
    }
}

/// The reason for which a file of the same cluster is kept.
pub(crate) const LOSS: &str = "keys were flushed or rolled back, or a quarter of the data has gone";

pub(super) fn note_kept(name: &Location, reason: &str) {
    print_note(format_args!("warning: {reason}; the previous data is kept as {name}"));
}

/// Returns the names for the largest data that was kept, and for the latest if that is smaller.
pub(super) fn kept_names(location: &Location) -> [Location; 2] {
    [".kept", ".kept-2"].map(|suffix| location.with_suffix(suffix))
}

/// Returns whether both are of one shard of one deployment, across any restores that replaced it.
fn is_same_group(new: &Summary, old: &Summary) -> bool {
    let group = |it: &Summary| {
        let (id, state) = (it.origin.meta.configuration.cluster, &it.preamble.cluster);
        (id.map(|id| root_of(id, &state.roster)), state.shard.map(|it| it.shard))
    };
    group(new) == group(old)
}

fn is_resharded_from(new: &Summary, old: &Summary) -> bool {
    let record = new.preamble.cluster.reshard.as_ref().filter(|it| it.ancestry.attempt.is_some());
    let old = old.origin.meta.configuration.cluster;
    record.zip(old).is_some_and(|(record, id)| record.ancestry.clusters.contains(&id.to_string()))
}
