//! `raftkv inspect backup`: verifies a backup or a set, and prints its metadata.

use std::path::Path;
use std::sync::atomic::AtomicBool;

use anyhow::bail;
use raftkv_archive as archive;
use raftkv_archive::Location;
use raftkv_config::StoreArgs;
use raftkv_replica::persist::backup::Backup;
use serde_json::json;

use super::source::{Content, SavedData};
use super::{newest, summary, transfer};
use crate::commands::target::TargetArgs;
use crate::output::{self, Report};

pub fn run(file: &Location, store: &StoreArgs, is_json: bool) -> anyhow::Result<()> {
    output::finish(is_json, transfer::block_on(inspect(file, store)))
}

async fn inspect(file: &Location, store: &StoreArgs) -> anyhow::Result<Report> {
    let (access, is_stdin) = (store.resolve(file)?, file.as_path().is_some_and(|it| it == "-"));
    if !is_stdin && archive::is_archive(file, &access)? {
        let source = SavedData::sharded(file, &access, &TargetArgs::default())?;
        if source.is_none()
            && let Some(file) = newest::backup_in(file, &access, &TargetArgs::default())?
        {
            output::print_note(format_args!("note: the newest backup is {file}"));
            return Box::pin(inspect(&file, store)).await;
        }
        let Some(source) = source.filter(|source| !source.is_archive()) else {
            bail!(
                "there is no backup with the name {file}; for an archive, use 'raftkv archive \
                 verify'"
            );
        };
        return transfer::until_signal(move |stop| inspect_set(source, stop)).await;
    }
    let verify = |name: &Path, input| {
        let backup = Backup::open(name, input).map_err(summary::advise)?;
        Ok((backup.summary().clone(), backup.verify().map_err(summary::advise)?))
    };
    let ((found, digest), bytes) = transfer::from_backup("verified", file, &access, verify).await?;
    summary::warn_if_stale(&found);
    let mut json = summary::json(file.to_string().as_ref(), &found, bytes);
    json["digest"] = format!("{digest:032x}").into();
    let fields = "format created cluster members index term log_time feature_level stale keys \
                  bytes digest";
    let verdict = match found.preamble.cluster.shard {
        Some(record) => format!("valid, but holds only {}", record.shard),
        None => "complete and valid".to_owned(),
    };
    let text = format!("{}\nOK: the backup is {verdict}", summary::table(&json, fields));
    Ok(Report { text, json })
}

fn inspect_set(mut source: SavedData, stop: &AtomicBool) -> anyhow::Result<Report> {
    let (mut text, mut shards, mut keys) = (String::new(), Vec::new(), 0);
    for at in 0..source.count() {
        let (found, content) = source.read(at, stop)?;
        let digest = match content {
            Content::Stream(backup) => backup.verify().map_err(summary::advise)?,
            Content::Loaded(view) => view.digest(),
        };
        summary::warn_if_stale(&found);
        let mut json = summary::json_of_part(&source.name(at), &found);
        json["digest"] = format!("{digest:032x}").into();
        let fields = "shard file created deployment cluster index stale keys digest";
        text += &(summary::table(&json, fields) + "\n\n");
        keys += found.keys;
        shards.push(json);
    }
    text +=
        &format!("OK: the set of {} shards and {keys} keys is complete and valid", shards.len());
    Ok(Report { text, json: json!({ "keys": keys, "shards": shards }) })
}
