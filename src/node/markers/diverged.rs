//! The `DIVERGED` file, which keeps a diverged replica out of service across restarts. It holds the
//! index of the mismatch as text.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::Path;

use raftkv_frontends::task;
use raftkv_storage::types::Index;
use tokio::sync::watch;

const FILE_NAME: &str = "DIVERGED";

/// Reads the file, and starts a task that keeps it equal to the returned value.
pub(crate) fn open(data_dir: &Path) -> io::Result<watch::Sender<Option<Index>>> {
    let index = match fs::read(data_dir.join(FILE_NAME)) {
        // A torn file still marks the replica.
        Ok(bytes) => Some(String::from_utf8_lossy(&bytes).trim().parse().unwrap_or(0)),
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        Err(error) => return Err(error),
    };
    let (sender, mut receiver) = watch::channel(index);
    let data_dir = data_dir.to_owned();
    task::spawn(async move {
        while receiver.changed().await.is_ok() {
            let (index, data_dir) = (*receiver.borrow_and_update(), data_dir.clone());
            let stored = task::spawn_blocking(move || store(&data_dir, index)).await;
            if let Ok(Err(error)) = stored {
                tracing::error!(%error, "cannot update the {FILE_NAME} file");
            }
        }
    });
    Ok(sender)
}

fn store(data_dir: &Path, index: Option<Index>) -> io::Result<()> {
    let path = data_dir.join(FILE_NAME);
    if let Some(index) = index {
        let mut file = File::create(path)?;
        writeln!(file, "{index}")?;
        file.sync_all()?;
    } else {
        fs::remove_file(path)?;
    }
    File::open(data_dir)?.sync_all()
}
