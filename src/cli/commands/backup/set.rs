//! Writes a backup set: one file for each shard, and then the manifest.

use std::time::SystemTime;

use anyhow::{Context, ensure};
use raftkv_api_client::Endpoint;
use raftkv_api_client::shards::Deployment;
use raftkv_archive as archive;
use raftkv_archive::{Access, Archive, BackupId, Location, Manifest, SetFile, backup_name};
use serde_json::{Value, json};

use super::fetch::{self, Query};
use super::{download, summary};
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
    location: &Location,
    access: &Access,
) -> anyhow::Result<Report> {
    let deployment = Deployment::of(endpoint).await.context(ADVICE)?.with_context(|| {
        format!("{location} is a backup set, and this cluster has no shards; give another name")
    })?;
    prepare(location, access)?;
    let (folder, mut files) = (Archive::open(location, access)?, Vec::new());
    let shards = match write_files(&deployment, allows_stale, location, access, &mut files).await {
        Ok(shards) => shards,
        Err(error) => {
            delete(&folder, files);
            return Err(error.context(ADVICE));
        }
    };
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

/// Adds each stored file to `files`, and returns their descriptions.
async fn write_files(
    deployment: &Deployment,
    allows_stale: bool,
    location: &Location,
    access: &Access,
    files: &mut Vec<SetFile>,
) -> anyhow::Result<Vec<Value>> {
    let (name, mut shards, mut first) = (backup_name(SystemTime::now(), ""), Vec::new(), None);
    // Shard 0 is authoritative for ACL users. Back it up last, so that no file has newer users.
    for shard in Vec::from_iter(deployment.own.all()).into_iter().rev() {
        let (node, file) = (deployment.endpoint(shard).await?, Manifest::file_name(shard, &name));
        let place = location.join(&file);
        let saved = fetch::save(&node, Query { allows_stale, shard: None }, &place, access).await;
        let (found, bytes) = saved.with_context(|| format!("cannot back up {shard}"))?;
        files.insert(0, SetFile { file, backup: BackupId::of(&found.origin) });
        let record = found.preamble.cluster.shard.filter(|record| record.shard == shard);
        ensure!(
            record.is_some_and(|it| it.deployment == *first.get_or_insert(it.deployment)),
            "{node} does not hold {shard} of this deployment"
        );
        shards.insert(0, summary::json(place.to_string().as_ref(), &found, bytes));
    }
    Ok(shards)
}

fn delete(folder: &Archive, files: Vec<SetFile>) {
    if let Err(error) = folder.delete_set_files(files) {
        print_note(format_args!("warning: files that no manifest names remain: {error}"));
    }
}
