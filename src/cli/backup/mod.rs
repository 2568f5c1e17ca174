//! `raftkv backup`: downloads a backup from a node, and verifies it on the way.
//!
//! The submodules are shared with `restore`, `recover` and `inspect backup`.

mod destination;
pub(super) mod summary;
pub(super) mod transfer;

use std::path::PathBuf;

use anyhow::Context;

use super::output::{self, Progress, Report};
use super::remote::{self, Target};
use crate::api_client::{Download, Endpoint, Error};
use crate::persist::backup::{Backup, Tee};
use destination::Destination;

/// The arguments of `raftkv backup`.
#[derive(Clone, Debug, clap::Args)]
pub struct BackupArgs {
    /// File to write, or - for standard output. An existing file is replaced only on success
    file: PathBuf,
    /// Do not ask the leader first. Works without a quorum, but recent writes may be missing
    #[arg(long)]
    stale: bool,
    #[command(flatten)]
    target: Target,
}

/// Runs the command and prints its result.
pub fn run(args: &BackupArgs) -> anyhow::Result<()> {
    let result = transfer::block_on(back_up(args));
    if !destination::is_stdout(&args.file) {
        return output::finish(args.target.json, result);
    }
    let Report { text, json } = result?;
    output::print_note(if args.target.json { json.to_string() } else { text });
    Ok(())
}

async fn back_up(args: &BackupArgs) -> anyhow::Result<Report> {
    let endpoint = &args.target.endpoint()?;
    let mut signals = transfer::Signals::install()?;
    let file = args.file.clone();
    // Opening a named pipe waits for its reader.
    let open = tokio::task::spawn_blocking(move || Destination::open(&file));
    let cannot_write = || format!("cannot write the backup to {}", args.file.display());
    let destination = signals.interrupt(open).await??.with_context(cannot_write)?;
    let mut download = signals.interrupt(request(endpoint, args.stale)).await??;
    let next = async || {
        let chunk = download.chunk().await;
        chunk.with_context(|| format!("the stream from {endpoint} broke off; repeat the command"))
    };
    let (name, output) = (PathBuf::from(format!("{endpoint}/backup")), destination.writer()?);
    let copy = move |input| {
        let backup = Backup::open(&name, Tee { input, output })?;
        let summary = backup.summary().clone();
        backup.verify_checksums()?;
        Ok(summary)
    };
    let copied = transfer::run("received", &mut signals, next, copy).await;
    let (summary, bytes) = copied.context("the backup failed")?;
    destination.commit().with_context(cannot_write)?;
    summary::warn_if_stale(&summary);
    let (keys, index) = (summary.keys, summary.origin.meta.last.index);
    let name = if args.file == *"-" { "standard output".as_ref() } else { args.file.as_path() };
    Ok(Report {
        text: format!(
            "backed up {keys} keys at index {index} to {} ({bytes} bytes)",
            name.display()
        ),
        json: summary::json(&args.file, &summary, bytes),
    })
}

async fn request(endpoint: &Endpoint, allows_stale: bool) -> Result<Download, Error> {
    let path = if allows_stale { "/backup?stale=true" } else { "/backup" };
    let call = remote::retry(endpoint, |node| async move { node.download(path).await });
    let state = format!("waiting for {endpoint} to start the backup");
    let mut result = Progress::start().during(&state, call).await;
    if let Err(Error::Response { code, message, .. }) = &mut result
        && code == "no_leader"
    {
        *message += "; --stale backs up this node without a quorum";
    }
    result
}
