//! Durable replacement of a marker file.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

/// Replaces a file by one line, atomically and durably.
pub(super) fn replace(data_dir: &Path, name: &str, line: &str) -> io::Result<()> {
    let temporary = data_dir.join(format!("{name}.tmp"));
    let mut file = File::create(&temporary)?;
    writeln!(file, "{line}")?;
    file.sync_all()?;
    fs::rename(temporary, data_dir.join(name))?;
    File::open(data_dir)?.sync_all()
}
