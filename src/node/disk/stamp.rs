//! The file `STAMP`, by which a node notices that its data directory is a copy.
//!
//! Every start creates the file anew, and writes the file's own inode number and creation time into
//! it. A copy has the same text in another file. The device number is left out, because a reboot or
//! a remount can change it.

use std::fs::{self, File, Metadata};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::time::{Duration, SystemTime};

const NAME: &str = "STAMP";
/// The last word of a stamp whose node has started on a copy.
const COPIED: &str = "copied";

/// What the stamp says about the directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Provenance {
    /// The node has last run on these very files, or has left no stamp.
    Original,
    Copy,
    /// The last start was on a copy, so the node may not have caught up yet.
    EarlierCopy,
}

pub(crate) fn check(dir: &Path) -> io::Result<Provenance> {
    let path = dir.join(NAME);
    let text = match fs::read(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Provenance::Original),
        bytes => String::from_utf8_lossy(&bytes?).into_owned(),
    };
    let stamp = fs::metadata(&path)?;
    Ok(if !describes(&text, &stamp) || has_log_copied_since(dir, &stamp) {
        Provenance::Copy
    } else if text.trim_end().ends_with(COPIED) {
        Provenance::EarlierCopy
    } else {
        Provenance::Original
    })
}

/// Replaces the stamp durably.
pub(crate) fn renew(dir: &Path, is_copy: bool) -> io::Result<()> {
    let temporary = dir.join(format!("{NAME}.tmp"));
    // A file that a copy has brought along must not lend its identity to the new stamp.
    let _ = fs::remove_file(&temporary);
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(&temporary)?;
    let (own, word) = (file.metadata()?, if is_copy { COPIED } else { "original" });
    let text = format!("{} {} {word}\n", own.ino(), created_ms(&own));
    let written = file.write_all(text.as_bytes()).and_then(|()| file.sync_all());
    written.inspect_err(|_| drop(fs::remove_file(&temporary)))?;
    fs::rename(&temporary, dir.join(NAME))?;
    if !describes(&text, &fs::metadata(dir.join(NAME))?) {
        // On this file system, every restart would look like a copy.
        remove(dir)?;
    }
    File::open(dir)?.sync_all()
}

pub(crate) fn remove(dir: &Path) -> io::Result<()> {
    match fs::remove_file(dir.join(NAME)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Returns the creation time, or zero if the file system keeps none.
fn created_ms(file: &Metadata) -> u128 {
    let since_epoch = |time: SystemTime| time.duration_since(SystemTime::UNIX_EPOCH).ok();
    file.created().ok().and_then(since_epoch).map_or(0, |it| it.as_millis())
}

/// The creation time decides where there is one: some file systems reuse an inode number at once,
/// and others assign new ones at each mount.
fn describes(text: &str, file: &Metadata) -> bool {
    let numbers = Vec::from_iter(text.split(' ').map_while(|word| word.parse::<u128>().ok()));
    match (&numbers[..], created_ms(file)) {
        (&[inode, 0], _) | (&[inode, _], 0) => inode == u128::from(file.ino()),
        (&[_, recorded_ms], actual_ms) => recorded_ms == actual_ms,
        _ => false,
    }
}

/// Returns whether a log file was created after the stamp, and then given an earlier modification
/// time. `rsync -a` leaves such files, and skips the stamp if the copy is from the same run.
fn has_log_copied_since(dir: &Path, stamp: &Metadata) -> bool {
    let is_copied = |file: Metadata| {
        let (created, modified) = (file.created().ok()?, file.modified().ok()?);
        // A write after the clock has stepped back lowers the change time too.
        let changed = SystemTime::UNIX_EPOCH + Duration::from_secs(file.ctime().try_into().ok()?);
        let is_backdated = modified < created && modified < changed;
        Some(file.is_file() && created > stamp.created().ok()? && is_backdated)
    };
    let mut files = fs::read_dir(dir.join("wal")).into_iter().flatten().flatten();
    files.any(|entry| entry.metadata().ok().and_then(is_copied) == Some(true))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a stamped directory. Files that are created afterwards have a later creation time.
    fn stamped() -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        renew(dir.path(), false).unwrap();
        std::thread::sleep(Duration::from_millis(30));
        dir
    }

    #[test]
    fn renamed_directory_with_other_permissions_is_no_copy() {
        let (dir, parent) = (stamped(), tempfile::tempdir().unwrap());
        let moved = parent.path().join("moved");
        fs::rename(dir.path(), &moved).unwrap();
        let mode = std::os::unix::fs::PermissionsExt::from_mode(0o660);
        fs::set_permissions(moved.join(NAME), mode).unwrap();
        assert_eq!(check(&moved).unwrap(), Provenance::Original);
        assert_eq!(check(parent.path()).unwrap(), Provenance::Original, "it has no stamp");
    }

    #[test]
    fn copy_is_noticed_elsewhere_and_when_it_overwrites_its_source() {
        let (dir, copy) = (stamped(), tempfile::tempdir().unwrap());
        fs::copy(dir.path().join(NAME), copy.path().join(NAME)).unwrap();
        assert_eq!(check(copy.path()).unwrap(), Provenance::Copy);
        renew(dir.path(), false).unwrap();
        fs::copy(copy.path().join(NAME), dir.path().join(NAME)).unwrap();
        assert_eq!(check(dir.path()).unwrap(), Provenance::Copy);
        renew(dir.path(), true).unwrap();
        assert_eq!(check(dir.path()).unwrap(), Provenance::EarlierCopy);
    }

    #[test]
    fn log_file_that_was_put_back_with_its_old_time_is_a_copy() {
        let dir = stamped();
        fs::create_dir(dir.path().join("wal")).unwrap();
        let segment = File::create(dir.path().join("wal/segment")).unwrap();
        assert_eq!(check(dir.path()).unwrap(), Provenance::Original);
        segment.set_modified(SystemTime::now() - Duration::from_secs(60)).unwrap();
        let has_times = segment.metadata().unwrap().created().is_ok();
        assert_eq!(check(dir.path()).unwrap() == Provenance::Copy, has_times);
    }
}
