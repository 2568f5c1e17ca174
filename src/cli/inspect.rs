//! `raftkv inspect`: prints and verifies a write-ahead log, a snapshot or a backup (read-only).

use std::io::{BufWriter, ErrorKind, Write};
use std::path::{Path, PathBuf};

use anyhow::ensure;
use raftkv_ops::archive::{self, Location};
use raftkv_ops::cli::backup::{summary, transfer};
use raftkv_ops::cli::output::{self, Report};
use raftkv_ops::config::{StoreArgs, store};
use raftkv_ops::persist::backup::Backup;
use raftkv_storage::{Error, snapshot, wal};

/// The arguments of `raftkv inspect`.
#[derive(Debug, clap::Args)]
pub struct InspectArgs {
    /// The kind of file.
    #[command(subcommand)]
    target: Target,
}

#[derive(Debug, clap::Subcommand)]
enum Target {
    /// Print and verify the records of a write-ahead log
    Wal {
        /// Log directory (DATA_DIR/wal), or one segment file
        path: PathBuf,
    },
    /// Verify a snapshot and print its metadata, key count and keyspace digest
    Snapshot {
        /// Snapshot file
        path: PathBuf,
    },
    /// Verify a backup and print its metadata, key count and keyspace digest
    Backup {
        /// Backup file or s3:// URL, or - for standard input. It may be compressed or encrypted
        #[arg(value_name = "FILE|URL", value_parser = store::location())]
        file: Location,
        /// Print the result, or the error, as JSON
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        store: Box<StoreArgs>,
    },
}

/// Prints the contents of the file. If it is corrupt, fails with the offset of the first bad byte.
pub fn run(args: &InspectArgs) -> anyhow::Result<()> {
    let mut out = BufWriter::new(std::io::stdout().lock());
    let result = match &args.target {
        Target::Wal { path } => wal::inspect(path, &mut out),
        Target::Snapshot { path } => inspect_snapshot(path, &mut out),
        Target::Backup { file, json, store } => {
            return output::finish(*json, transfer::block_on(inspect_backup(file, store)));
        }
    };
    // Keep the output that precedes an error.
    let flushed = out.flush();
    match result {
        // The reader closed the pipe (`| head`).
        Err(Error::Io { source, .. }) if source.kind() == ErrorKind::BrokenPipe => Ok(()),
        Err(error) => Err(error.into()),
        Ok(()) => Ok(flushed?),
    }
}

async fn inspect_backup(file: &Location, store: &StoreArgs) -> anyhow::Result<Report> {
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

fn inspect_snapshot(path: &Path, out: &mut impl Write) -> Result<(), Error> {
    snapshot::inspect(path, out)?;
    let keyspace = crate::persist::restore(&mut snapshot::SnapshotReader::open(path)?)
        .map_err(Error::reading(path))?;
    let view = keyspace.view();
    writeln!(out, "keys {}  digest {:032x}", view.len(), view.digest())
        .map_err(Error::io("print", path))
}
