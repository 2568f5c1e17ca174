//! The retention of scheduled backups in a shared directory.

use std::fs;
use std::time::{Duration, UNIX_EPOCH};

use raftkv_archive::{Access, Archive, Series};
use raftkv_storage::types::ClusterId;

#[test]
fn retention_keeps_the_latest_backup_and_all_foreign_files() {
    let dir = tempfile::tempdir().unwrap();
    let place = Archive::open(&dir.path().to_owned().into(), &Access::default()).unwrap();
    let at = |seconds| UNIX_EPOCH + Duration::from_secs(seconds);
    let [own, others @ ..] = [("A", 1), ("B", 1), ("B-A", 1), ("A", 2)]
        .map(|(node, id)| Series::new(place.clone(), node.parse().unwrap(), ClusterId(id)));
    let unfinished = others.map(|other| {
        other.create(at(1), 0).unwrap().finish().unwrap();
        other.create(at(2), 0).unwrap()
    });
    fs::write(dir.path().join(own.name(at(1)) + ".keep"), "").unwrap();
    let _crashed = own.create(at(0), 0).unwrap();
    for seconds in 1..=4 {
        own.create(at(seconds), 0).unwrap().finish().unwrap();
    }
    drop(own.create(at(5), 0));
    own.retain(2, at(2)).unwrap();
    assert_eq!(own.list().unwrap(), [at(2), at(4)]);
    assert_eq!(fs::read_dir(&dir).unwrap().count(), 2 + 1 + 2 * unfinished.len());
}
