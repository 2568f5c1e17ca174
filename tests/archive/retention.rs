//! Retention, also when it is interrupted or runs during a restore.

use std::sync::Arc;

use raftkv_archive::Target::{End, Index, Time};
use raftkv_archive::{Archive, Folder, Keys};
use raftkv_test_support::process::assert_says;

use crate::faulty_store::FaultyStore;
use crate::history::{History, keys, time_of};

fn archived() -> (FaultyStore, History) {
    let (store, mut history) = History::in_memory(61);
    history.put_log(2..=61, 10);
    history.put_bases(&[1, 15, 35, 55]);
    (store, history)
}

#[test]
fn whole_window_stays_recoverable() {
    let (_, history) = archived();
    let prune =
        |index| history.folder.prune(time_of(index), &mut None).map(|it| (it.bases, it.chunks));
    assert_eq!(prune(14).unwrap(), (0, 0));
    assert_eq!(prune(54).unwrap(), (2, 3));
    history.assert_restores(Time(time_of(54)), 54);
    history.assert_refuses(Index(34), "before the first base", 35);
    // The uploader has been down for longer than the retention.
    assert_eq!(prune(1_000).unwrap(), (1, 2));
    history.assert_restores(End, 61);
    assert_eq!(history.problems(), [""; 0]);
}

#[test]
fn damaged_base_does_not_replace_an_intact_one() {
    let (store, history) = archived();
    store.flip_a_bit(&store.paths("/base/")[2]);
    assert_says(
        &history.folder.prune(time_of(54), &mut None).unwrap_err().to_string(),
        "is damaged",
    );
    assert_eq!(history.assert_restores(Index(54), 54).base.index, 15);
}

#[test]
fn interruption_leaves_no_base_without_its_log() {
    for deleted in 0..5 {
        let (store, history) = archived();
        let mut seen = 0..;
        store.fail_if(move |it| it.starts_with("delete") && seen.next() >= Some(deleted));
        history.folder.prune(time_of(54), &mut None).unwrap_err();
        assert_eq!(history.problems(), [""; 0]);
        store.fail_if(|_| false);
        history.folder.prune(time_of(54), &mut None).unwrap();
        assert_eq!(store.paths("").len(), 2 + 3);
    }
}

#[test]
fn refused_delete_does_not_download_the_base_again() {
    let ((store, history), mut intact) = (archived(), None);
    store.fail_if(|request| request.starts_with("delete"));
    for downloads in [1, 0] {
        history.folder.prune(time_of(54), &mut intact).unwrap_err();
        assert_eq!(store.take_count("get"), downloads);
    }
}

#[test]
fn verify_and_find_skip_the_objects_that_retention_removes_meanwhile() {
    for cutoff in [54, 61] {
        let (_, history) = archived();
        let catalog = history.folder.catalog().unwrap();
        let verified = catalog.verify(0, &mut |index| {
            if index == 5 {
                history.put_bases(&[61]);
                history.folder.prune(time_of(cutoff), &mut None).unwrap();
            }
            true
        });
        let verified = verified.unwrap();
        assert_eq!((verified.problems, verified.end), (vec![], Some((61, history.digest(61)))));
        assert_eq!(catalog.scan(0, &mut |_, _| {}).unwrap(), [""; 0]);
    }
}

#[test]
fn lingering_chunks_before_the_first_base_are_ignored() {
    let (store, history) = archived();
    let oldest = &store.paths("/log/")[0];
    history.folder.prune(time_of(54), &mut None).unwrap();
    store.write(oldest, b"garbage".to_vec());
    history.assert_restores(End, 61);
    assert_eq!(history.problems(), [""; 0]);
}

#[test]
fn restore_starts_again_when_retention_removes_its_log() {
    let (_, mut history) = History::in_memory(120);
    history.put_log(2..=120, 1);
    history.put_bases(&[1]);
    let replayed = history.folder.catalog().unwrap().replay(End, &mut |index| {
        if index == 5 {
            history.put_bases(&[110]);
            history.folder.prune(time_of(115), &mut None).unwrap();
        }
        true
    });
    let replayed = replayed.unwrap();
    assert_eq!(
        (replayed.base.index, replayed.keyspace.view().digest()),
        (110, history.digest(120))
    );
}

#[test]
fn idle_cluster_loses_only_old_markers() {
    let (store, mut history) = archived();
    (1..=5).for_each(|step| history.writer.put_marker(61, time_of(100 * step)).unwrap());
    let (origin, view) = history.origin(61);
    history.folder.put_base(&origin, view, time_of(350)).unwrap();
    history.folder.prune(time_of(360), &mut None).unwrap();
    assert_eq!(store.paths("/log/").len(), 2);
    history.assert_restores(Time(time_of(500)), 61);
    history.change_leader();
    assert_eq!(history.writer.end(), Some(61));
}

#[test]
fn markers_of_a_cluster_that_stays_idle_expire_without_a_new_base() {
    let (store, mut history) = History::in_memory(10);
    history.put_bases(&[10]);
    for day in 1..=20 {
        history.change_leader();
        history.writer.put_marker(10, time_of(100 * day)).unwrap();
    }
    history.folder.prune(time_of(1_050), &mut None).unwrap();
    assert_eq!(store.paths("/log/").len(), 10);
    store.take_count("");
    history.folder.prune(time_of(1_050), &mut None).unwrap();
    assert_eq!(store.take_count("list"), 2, "newer groups are not listed");
    history.folder.prune(time_of(5_000), &mut None).unwrap();
    assert_eq!(store.paths("/log/").len(), 1);
    history.assert_restores(Time(time_of(2_000)), 10);
}

#[test]
fn objects_from_before_the_key_expire() {
    let store = FaultyStore::default();
    let archive = |keys| Archive::in_store(Arc::new(store.clone()), keys);
    let mut plain = History::new(&archive(Keys::default()), 7);
    plain.grow_to(30);
    plain.put_log(2..=30, 10);
    plain.put_bases(&[1, 15]);
    let mut keyed = History::new(&archive(keys(1)), 7);
    keyed.grow_to(30);
    let new = keyed.try_base(30).unwrap();
    keyed.assert_restores(End, 30);
    assert_eq!(keyed.folder.prune(time_of(20), &mut None).unwrap().bases, 1);

    let old = keyed.folder.bases().unwrap()[0];
    let rotated = Keys::parse(format!("{}\n{}", "02".repeat(32), "01".repeat(32)).as_bytes());
    let rotated = archive(rotated.unwrap()).cluster(keyed.folder.id());
    let fits = |folder: &Folder| [old, new].map(|base| folder.has_current_key(base).unwrap());
    assert_eq!(
        [&plain.folder, &keyed.folder, &rotated].map(fits),
        [[true, false], [false, true], [false, false]]
    );
}

#[test]
fn directory_loses_its_empty_groups_and_keeps_foreign_files() {
    let dir = tempfile::tempdir().unwrap();
    let access = raftkv_archive::Access { keys: keys(1), ..Default::default() };
    let archive = Archive::open(&dir.path().to_owned().into(), &access).unwrap();
    let mut history = History::new(&archive, 7);
    history.grow_to(30);
    history.put_log(2..=10, 5);
    history.change_leader();
    history.put_log(11..=30, 5);
    history.put_bases(&[1, 22]);
    let folder = dir.path().join(history.folder.id().to_string());
    std::fs::write(folder.join("base/notes.txt"), "mine").unwrap();
    history.folder.prune(time_of(25), &mut None).unwrap();
    let count = |name| std::fs::read_dir(folder.join(name)).unwrap().count();
    assert_eq!((count("log"), count("base")), (1, 2));
    history.assert_restores(End, 30);
}
