//! `raftkv inspect writes`: lists the end of a node's log, such as writes that a standby lacked.

use std::io::Write;
use std::path::PathBuf;

use raftkv_storage::data_dir::DataDir;
use raftkv_storage::fs::Place;
use raftkv_storage::types::{Entry, Index, Payload, Term};
use raftkv_storage::{Error, wal};

use super::archive::calls;

/// The most bytes of committed entries to hold in memory at once.
const LOG_MEMORY_BYTES: usize = 16 << 20;

#[derive(Debug, clap::Args)]
pub struct WritesArgs {
    /// Data directory of a stopped or superseded node, or a superseded-* directory in one
    #[arg(value_name = "DIR")]
    data_dir: PathBuf,
    /// List the entries after this index, which 'raftkv cluster promote-site' prints
    #[arg(long, value_name = "INDEX")]
    after: Index,
    /// The term printed with that index. Entries of later terms are listed at any index
    #[arg(long, value_name = "TERM")]
    term: Option<Term>,
}

/// Prints the index, the database and the command of each write, separated by tabs.
pub fn print(args: &WritesArgs, out: &mut dyn Write) -> Result<(), Error> {
    let dir = Place::from(args.data_dir.clone());
    let (log, _, reader) =
        wal::read_within(&dir.join("wal"), DataDir::owner(&dir)?, LOG_MEMORY_BYTES)?;
    let base = reader.base().index.min(log.base.index);
    let mut last = base;
    while last < log.base.index {
        for entry in reader.read(last + 1, log.base.index)? {
            print_entry(args, &entry, out)?;
            last = entry.id.index;
        }
    }
    log.entries.iter().try_for_each(|entry| print_entry(args, entry, out))?;
    if base > args.after {
        let reason = format!(
            "the list is incomplete, because this log begins after index {base}; use a \
             superseded-* directory or another node, or run 'raftkv recover' on a copy"
        );
        return Err(Error::refused(&dir, reason));
    }
    Ok(())
}

fn print_entry(args: &WritesArgs, entry: &Entry, out: &mut dyn Write) -> Result<(), Error> {
    let Entry { id, payload: Payload::Command(payload) } = entry else { return Ok(()) };
    if id.index <= args.after && args.term.is_none_or(|term| id.term <= term) {
        return Ok(());
    }
    let mut result = Ok(());
    let is_decoded = calls::for_each(payload, &mut |call| {
        // Skip internal entries, such as roster updates: they are not client writes.
        if result.is_ok() && !call.spec.name.starts_with("cluster.") {
            result = writeln!(out, "{}\t{}\t{call:#}", id.index, call.db);
        }
    });
    if !is_decoded {
        let reason = format!("entry {id} needs a newer version of raftkv");
        return Err(Error::refused(&args.data_dir, reason));
    }
    result.map_err(Error::io("print", &args.data_dir))
}
