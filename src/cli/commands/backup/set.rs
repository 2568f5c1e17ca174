//! Writes a backup set: one file for each shard, and then the manifest.

use std::time::SystemTime;

use anyhow::{Context, ensure};
use raftkv_api_client::Endpoint;
use raftkv_api_client::shards::Deployment;
use raftkv_archive as archive;
use raftkv_archive::{Access, Archive, BackupId, Location, Manifest, SetFile, backup_name};
use raftkv_replica::persist::backup::Summary;
use serde_json::{Value, json};

use super::download::{self, Destination};
use super::fetch::{self, Query};
use super::previous::{self, LOSS, Previous};
use super::summary;
use crate::output::{Report, print_note};

const ADVICE: &str = "no set was written (--shard N backs up one shard)";

/// Returns whether a location holds a backup set. Returns false if it cannot be read.
pub(super) fn exists(location: &Location, access: &Access) -> bool {
    Archive::open(location, access).and_then(|folder| folder.has_manifest()).unwrap_or(false)
}

/// Backs up all shards. A set at the location is replaced only on success.
pub(super) async fn write(
    endpoint: &Endpoint,
    allows_stale: bool,
    destination: Destination<'_>,
) -> anyhow::Result<Report> {
    let (location, access) = (destination.location, &destination.access);
    let deployment = Deployment::of(endpoint).await.context(ADVICE)?.with_context(|| {
        format!("{location} is a backup set, and this cluster has no shards; give another name")
    })?;
    prepare(location, access)?;
    let (folder, mut files) = (Archive::open(location, access)?, Vec::new());
    let written = write_files(&deployment, allows_stale, location, access, &mut files).await;
    let checked = written.and_then(|new| match destination.overwrites {
        true => Ok(new),
        false => check_previous(location, access, &new).map(|()| new),
    });
    let new = match checked {
        Ok(new) => new,
        Err(error) => {
            delete(&folder, files);
            return Err(error.context(ADVICE));
        }
    };
    let describe = |(file, (found, bytes)): (&SetFile, &(Summary, u64))| {
        summary::json(location.join(&file.file).to_string().as_ref(), found, *bytes)
    };
    let shards: Vec<Value> = files.iter().zip(&new).map(describe).collect();
    let mut replaced = folder.manifest(true).ok().flatten().map(|it| it.shards).unwrap_or_default();
    replaced.retain(|old| files.iter().all(|new| new.file != old.file));
    // After an error the manifest may still have been stored, so its files stay.
    let stored = folder.put_manifest(&Manifest::new(files));
    stored.context("the set may not have been completed; repeat the command")?;
    if !replaced.is_empty() {
        delete(&folder, replaced);
    }
    let sum = |field: &str| shards.iter().filter_map(|it| it[field].as_u64()).sum::<u64>();
    let (keys, bytes, is_encrypted) = (sum("keys"), sum("bytes"), !access.keys.is_empty());
    let (count, form) = (shards.len(), if is_encrypted { ", encrypted" } else { "" });
    let text =
        format!("backed up {keys} keys of {count} shards to {location} ({bytes} bytes{form})");
    let json = json!({
        "file": location.to_string(),
        "keys": keys,
        "bytes": bytes,
        "encrypted": is_encrypted,
        "shards": shards,
    });
    Ok(Report { text, json })
}

/// Returns the files of the set at a location, and their sizes. A missing file has size zero.
fn stored_files(location: &Location, access: &Access) -> anyhow::Result<Vec<(SetFile, u64)>> {
    let manifest = Archive::open(location, access)?.manifest(true)?;
    let with_size = |it: SetFile| {
        let size = archive::object_size(&location.join(&it.file), access)?;
        anyhow::Ok((it, size.unwrap_or(0)))
    };
    manifest.into_iter().flat_map(|it| it.shards).map(with_size).collect()
}

/// Applies the rules of [`previous`] to the set that the `new` backups are about to replace.
fn check_previous(
    location: &Location,
    access: &Access,
    new: &[(Summary, u64)],
) -> anyhow::Result<()> {
    let old = stored_files(location, access).with_context(|| {
        format!("cannot read the set at {location}; give another name, or add --overwrite")
    })?;
    let mut has_loss = false;
    for (SetFile { file, .. }, _) in &old {
        if let Some(previous) = Previous::at(&location.join(file), access)? {
            has_loss |= previous.check_backup(previous.bytes, new)?;
        }
    }
    if !has_loss {
        return Ok(());
    }
    let total = |files: &[(SetFile, u64)]| files.iter().map(|it| it.1).sum::<u64>();
    let [first, second] = previous::kept_names(location);
    let name = if total(&stored_files(&first, access)?) > total(&old) { second } else { first };
    let (folder, mut outdated) = (Archive::open(&name, access)?, stored_files(&name, access)?);
    for (SetFile { file, .. }, bytes) in old.iter().filter(|it| it.1 > 0) {
        archive::copy_object((&location.join(file), *bytes), &name.join(file), access)?;
    }
    outdated.retain(|(it, _)| old.iter().all(|(kept, _)| kept.file != it.file));
    folder.put_manifest(&Manifest::new(old.into_iter().map(|it| it.0).collect()))?;
    delete(&folder, outdated.into_iter().map(|it| it.0).collect());
    previous::note_kept(&name, LOSS);
    Ok(())
}

/// Refuses a destination that is a file, and creates a missing directory.
fn prepare(location: &Location, access: &Access) -> anyhow::Result<()> {
    let is_file = match location.as_path() {
        Some(path) => path == "-" || path.exists() && !path.is_dir(),
        None => !archive::is_archive(location, access).unwrap_or(true),
    };
    ensure!(
        !is_file,
        "cannot write a file for each shard to {}; give a directory or a new name, or --shard N",
        download::name(location)
    );
    location.as_path().map_or(Ok(()), |dir| {
        archive::create_dirs(dir).with_context(|| format!("cannot create {location}"))
    })
}

/// Adds each stored file to `files`, and returns their summaries and sizes.
async fn write_files(
    deployment: &Deployment,
    allows_stale: bool,
    location: &Location,
    access: &Access,
    files: &mut Vec<SetFile>,
) -> anyhow::Result<Vec<(Summary, u64)>> {
    let (name, mut shards, mut first) = (backup_name(SystemTime::now(), ""), Vec::new(), None);
    // Shard 0 is authoritative for ACL users. Back it up last, so that no file has newer users.
    for shard in Vec::from_iter(deployment.own.all()).into_iter().rev() {
        let (node, file) = (deployment.endpoint(shard).await?, Manifest::file_name(shard, &name));
        let place = location.join(&file);
        let place = Destination { location: &place, access: access.clone(), overwrites: true };
        let saved = fetch::save(&node, Query { allows_stale, shard: None }, place).await;
        let (found, bytes) = saved.with_context(|| format!("cannot back up {shard}"))?;
        files.insert(0, SetFile { file, backup: BackupId::of(&found.origin) });
        let record = found.preamble.cluster.shard.filter(|record| record.shard == shard);
        ensure!(
            record.is_some_and(|it| it.deployment == *first.get_or_insert(it.deployment)),
            "{node} does not hold {shard} of this deployment"
        );
        shards.insert(0, (found, bytes));
    }
    Ok(shards)
}

fn delete(folder: &Archive, files: Vec<SetFile>) {
    if let Err(error) = folder.delete_set_files(files) {
        print_note(format_args!("warning: files that no manifest names remain: {error}"));
    }
}
