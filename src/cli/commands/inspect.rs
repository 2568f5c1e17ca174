//! `raftkv inspect`: prints and verifies a write-ahead log, a snapshot or a backup (read-only).

use std::io::{BufWriter, ErrorKind, Write};
use std::path::{Path, PathBuf};

use raftkv_archive::Location;
use raftkv_config::StoreArgs;
use raftkv_config::flags::store;
use raftkv_storage::{Error, snapshot, wal};

use super::{backup, writes};

/// The arguments of `raftkv inspect`.
#[derive(Debug, clap::Args)]
pub struct InspectArgs {
    /// The kind of file.
    #[command(subcommand)]
    target: Inspected,
}

#[derive(Debug, clap::Subcommand)]
enum Inspected {
    /// Print and verify the records of a write-ahead log
    Wal {
        /// Log directory (DATA_DIR/wal), or one segment file
        path: PathBuf,
    },
    /// List the writes at the end of a node's log, for example to see which were lost when a
    /// standby site was promoted
    Writes(writes::WritesArgs),
    /// Verify a snapshot and print its metadata, key count and keyspace digest
    Snapshot {
        /// Snapshot file
        path: PathBuf,
    },
    /// Verify a backup and print its metadata, key count and keyspace digest
    Backup {
        /// Backup file or s3:// URL, or - for standard input. It may be compressed or encrypted. Of
        /// a directory of backups, the newest is verified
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
        Inspected::Wal { path } => wal::inspect(path, &mut out),
        Inspected::Writes(args) => writes::print(args, &mut out),
        Inspected::Snapshot { path } => inspect_snapshot(path, &mut out),
        Inspected::Backup { file, json, store } => {
            return backup::inspect::run(file, store, *json);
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

fn inspect_snapshot(path: &Path, out: &mut impl Write) -> Result<(), Error> {
    snapshot::inspect(path, out)?;
    let keyspace = raftkv_replica::persist::restore(&mut snapshot::SnapshotReader::open(path)?)
        .map_err(Error::reading(path))?;
    let view = keyspace.view();
    writeln!(out, "keys {}  digest {:032x}", view.len(), view.digest())
        .map_err(Error::io("print", path))
}
