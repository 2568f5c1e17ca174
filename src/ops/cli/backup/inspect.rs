//! `raftkv inspect backup`: verifies a backup and prints its metadata.

use std::path::Path;

use anyhow::ensure;

use super::{summary, transfer};
use crate::archive::{self, Location};
use crate::cli::output::{self, Report};
use crate::config::StoreArgs;
use crate::persist::backup::Backup;

pub fn run(file: &Location, store: &StoreArgs, is_json: bool) -> anyhow::Result<()> {
    output::finish(is_json, transfer::block_on(inspect(file, store)))
}

async fn inspect(file: &Location, store: &StoreArgs) -> anyhow::Result<Report> {
    let (access, is_stdin) = (store.resolve(file)?, file.as_path().is_some_and(|it| it == "-"));
    ensure!(
        is_stdin || !archive::is_archive(file, &access)?,
        "there is no backup with the name {file}; for an archive, use 'raftkv archive verify'"
    );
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
    let text = format!("{}\nOK: the backup is complete and valid", summary::table(&json, fields));
    Ok(Report { text, json })
}
