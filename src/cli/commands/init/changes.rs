//! The changes of one run to the directory. No existing file changes before all new ones are
//! written and synced, so an error up to that point leaves the directory as it was.

use std::fs::{DirBuilder, Permissions};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

use anyhow::Context;
use tempfile::NamedTempFile;

/// Dropping it undoes the changes, unless they are committed.
#[derive(Default)]
pub(super) struct Changes {
    created: Vec<PathBuf>,
    files: Vec<(NamedTempFile, PathBuf)>,
}

pub(super) fn read(path: &Path) -> anyhow::Result<String> {
    std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))
}

impl Changes {
    /// Creates a directory, which must not exist.
    pub(super) fn create_directory(&mut self, path: &Path) -> anyhow::Result<()> {
        let result = DirBuilder::new().mode(0o700).create(path);
        result.with_context(|| format!("cannot create {}", path.display()))?;
        self.created.push(path.to_owned());
        Ok(())
    }

    /// Prepares a file, and creates its directory if that is missing. Only a certificate can be
    /// read by other users.
    pub(super) fn write(&mut self, path: PathBuf, bytes: impl AsRef<[u8]>) -> anyhow::Result<()> {
        let dir = path.parent().expect("a file has a directory");
        if !dir.exists() {
            self.create_directory(dir)?;
        }
        let mode = if path.extension().is_some_and(|it| it == "pem") { 0o644 } else { 0o600 };
        let write = || {
            let mut file = NamedTempFile::new_in(dir)?;
            file.write_all(bytes.as_ref())?;
            file.as_file().set_permissions(Permissions::from_mode(mode))?;
            file.as_file().sync_all().map(|()| file)
        };
        let file = write().with_context(|| format!("cannot write {}", path.display()))?;
        self.files.push((file, path));
        Ok(())
    }

    /// Puts the files in place, in the order in which they were prepared.
    pub(super) fn commit(mut self) -> anyhow::Result<()> {
        for (file, path) in self.files.drain(..) {
            file.persist(&path).with_context(|| format!("cannot write {}", path.display()))?;
        }
        self.created.clear();
        Ok(())
    }
}

impl Drop for Changes {
    fn drop(&mut self) {
        for path in self.created.iter().rev() {
            let _ = std::fs::remove_dir_all(path);
        }
    }
}
