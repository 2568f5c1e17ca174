//! Recognises a raftkv backup or archive, and converts it to RDB data in a temporary file.
//!
//! The conversion reads and verifies the whole source, so damage is found before any write. It
//! holds one key of a backup at a time, but the whole keyspace of an archive.

use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::AtomicBool;

use anyhow::{Context, anyhow, bail};
use raftkv_archive as archive;
use raftkv_archive::{Archive, Group, Keys, Location};
use raftkv_config::StoreArgs;
use raftkv_replica::persist::backup::Backup;
use raftkv_storage::keyspace::rdb_file::ExportOptions;
use raftkv_storage::keyspace::reshard::Resharding;

use super::backup::source::{Content, SavedData};
use super::backup::summary;
use super::backup::transfer::unpack_file;
use super::target::TargetArgs;
use crate::import::input::{self, Input, NoTemporarySpace, temporary_file};
use crate::import::patterns::Patterns;
use crate::output::{CodedError, Progress, print_note};

const BACKUP_MAGIC: &[u8] = b"raftkvBK";

/// A source other than a running server.
pub(crate) enum Stored {
    /// An RDB file or an AOF.
    Redis(Input),
    Raftkv(Saved),
}

/// Data that raftkv has saved.
pub(crate) enum Saved {
    Backup {
        name: String,
        content: Box<dyn Read + Send>,
    },
    /// A directory or a prefix, which may also be a backup set.
    Archive(Location, Box<archive::Access>),
}

impl Stored {
    /// Opens the source, and reads only enough to tell its kind.
    pub(crate) fn open(source: &Path, store: &StoreArgs) -> anyhow::Result<Self> {
        let location = Location::parse(source.as_os_str()).map_err(CodedError::usage)?;
        let access = || store.resolve(&location);
        let saved = match location.as_path() {
            Some(path) if input::is_aof(path) => return Ok(Self::Redis(Input::open_aof(path)?)),
            Some(path) if path.is_dir() && path != "-" => {
                let access = access()?;
                let root = Group::root(location.clone(), Archive::open(&location, &access)?);
                if !root.holds_source()? && !root.archive.has_set_files()? {
                    bail!(
                        "{path:?} has no AOF manifest and no archive; give a backup, an RDB or AOF \
                         file, Redis' appendonlydir, or the directory of --archive"
                    );
                }
                Saved::Archive(location, access.into())
            }
            Some(path) => {
                let (name, mut file) = input::open_single(path)?;
                if !is_backup(&name, &file)? {
                    return Ok(Self::Redis(Input::of_file(name, file)?));
                }
                file.rewind()?;
                Saved::Backup { content: unpack_file(&name, file, &access()?.keys)?, name }
            }
            None => match access()? {
                access if archive::is_archive(&location, &access)? => {
                    Saved::Archive(location, access.into())
                }
                access => return Self::of_object(&location, &access),
            },
        };
        Ok(Self::Raftkv(saved))
    }

    /// Opens a backup in a store, or downloads an RDB or AOF file.
    fn of_object(location: &Location, access: &archive::Access) -> anyhow::Result<Self> {
        let (name, mut start) = (location.to_string(), Vec::new());
        let mut content = archive::open_backup(location, access)?;
        content.by_ref().take(BACKUP_MAGIC.len() as u64).read_to_end(&mut start)?;
        let (is_backup, content) = (start == BACKUP_MAGIC, io::Cursor::new(start).chain(content));
        Ok(match is_backup {
            true => Self::Raftkv(Saved::Backup { name, content: Box::new(content) }),
            false => Self::Redis(Input::of_file(name, input::spool(content)?)?),
        })
    }
}

/// Returns whether the file has a backup, which may be compressed or encrypted.
fn is_backup(name: &str, file: &File) -> io::Result<bool> {
    let mut start = [0; archive::MAGIC.len()];
    if file.read_exact_at(&mut start, 0).is_ok() && start == archive::MAGIC {
        return Ok(true);
    }
    let mut file = file.try_clone()?;
    file.rewind()?;
    let content = archive::unpack(name, file, &Keys::default());
    Ok(content.is_ok_and(|mut it| it.read_exact(&mut start).is_ok()) && start == BACKUP_MAGIC)
}

/// Refuses a target for a source that has only one state.
pub(crate) fn refuse_target(target: &TargetArgs) -> Result<(), CodedError> {
    let message = "--to-time, --to-index and --cluster need an archive: give the URL of --archive";
    if target.is_given() { Err(CodedError::usage(message)) } else { Ok(()) }
}

impl Saved {
    /// Returns the chosen keys at the target, and the log index of that state.
    pub(crate) fn convert(
        self,
        target: &TargetArgs,
        patterns: &Patterns,
    ) -> anyhow::Result<(Input, u64)> {
        let (name, index, content) = match self {
            Self::Backup { name, content } => {
                refuse_target(target)?;
                let backup = Backup::open(Path::new(&name), content).map_err(summary::advise)?;
                summary::warn_if_stale(backup.summary());
                summary::note_if_shard(&backup.summary().preamble.cluster);
                (name, backup.summary().origin.meta.last.index, Content::Stream(backup.into()))
            }
            Self::Archive(location, access) => {
                if let Some(source) = SavedData::sharded(&location, &access, target)? {
                    return convert_shards(location.to_string(), source, patterns);
                }
                let replayed = target.replay(&location, &access, &AtomicBool::new(false))?;
                summary::note_if_shard(replayed.keyspace.cluster());
                if !target.is_given() {
                    print_note(
                        "note: this is the end of the archive; --to-index or --to-time chooses \
                         the state before a mistake",
                    );
                }
                let content = Content::Loaded(replayed.keyspace.view().into());
                (location.to_string(), replayed.meta.last.index, content)
            }
        };
        Ok((to_rdb(format!("{name} at index {index}"), content, patterns)?, index))
    }
}

/// Returns the chosen keys of all shards, and the highest of their log indexes.
fn convert_shards(
    name: String,
    mut source: SavedData,
    patterns: &Patterns,
) -> anyhow::Result<(Input, u64)> {
    let (mut inputs, mut index, mut merged) = (Vec::new(), 0, None);
    for at in 0..source.count() {
        let (found, content) = source.read(at, &AtomicBool::new(false))?;
        summary::warn_if_stale(&found);
        let time = archive::timestamp(found.origin.created_ms);
        print_note(format_args!("note: reading {} as of {time}", source.name(at)));
        if patterns.is_empty() {
            let all = merged.get_or_insert_with(|| Resharding::new(found.preamble.clone()));
            all.include(&found.preamble)
                .map_err(|reason| anyhow!("{reason}; --match '*' imports only the keys"))?;
        }
        index = index.max(found.origin.meta.last.index);
        inputs.push(to_rdb(source.name(at), content, patterns)?);
    }
    Ok((Input::of_shards(name, inputs), index))
}

pub(super) fn to_rdb(name: String, content: Content, patterns: &Patterns) -> anyhow::Result<Input> {
    let (mut file, mut options) = (temporary_file()?, ExportOptions::default());
    options.keeps_stream_state = true;
    let (mut progress, mut keys, mut failure) = (Progress::start(), 0_u64, None);
    let is_wanted = |key: &[u8]| {
        keys += 1;
        if keys.is_multiple_of(1024) {
            progress.update(format_args!("reading: {keys} keys"));
        }
        patterns.chooses_key(key)
    };
    let sink = |chunk: Vec<u8>| {
        file.write_all(&chunk).map_err(|error| failure.insert(error).kind().into())
    };
    let converted = match content {
        Content::Stream(backup) => backup.export(options, is_wanted, sink).map_err(summary::advise),
        Content::Loaded(view) => view.export(options, is_wanted, sink).map_err(Into::into),
    };
    failure.map_or(Ok(()), Err).context(NoTemporarySpace)?;
    converted.and_then(|()| Input::of_file(name, file))
}
