//! `cargo lab`: a learner writes parts of Raft in a copy of `src/raft` (`docs/internals/lab.md`).
//!
//! This crate does not depend on the Raft crate, so it works while the learner's copy does not
//! compile. The checks are in the separate program `../checker`.

#![allow(missing_docs, reason = "items are public only so that the tests can import them")]

pub mod build;
pub mod copy;
pub mod exercise;
pub mod page;

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};

/// Returns the repository's top directory.
pub fn root() -> &'static Path {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    package.ancestors().nth(2).expect("this package is in tests/lab")
}

pub fn read(file: &Path) -> Result<String> {
    fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))
}

/// Writes a file and its missing parent directories. A file that has this content already keeps its
/// modification time. A failed write, for example to a full disk, leaves the old content.
pub fn write(file: &Path, content: impl AsRef<[u8]>) -> Result<()> {
    if fs::read(file).is_ok_and(|old| old == content.as_ref()) {
        return Ok(());
    }
    let temporary = file.with_added_extension("tmp");
    let result = file.parent().map_or(Ok(()), fs::create_dir_all);
    let result = result.and_then(|()| fs::write(&temporary, content));
    let result = result.and_then(|()| fs::rename(&temporary, file));
    result.with_context(|| format!("cannot write {}", file.display()))
}
