//! The choice of the newest backup in a directory or under a prefix.

use std::fs;
use std::io::Write;
use std::time::{Duration, UNIX_EPOCH};

use raftkv_archive::{Access, Archive, BackupId, Manifest, SetFile, backup_name};
use raftkv_replica::persist::backup;
use raftkv_replica::persist::backup::Origin;
use raftkv_storage::keyspace::{FeatureLevel, Keyspace};
use raftkv_storage::members::Roster;
use raftkv_storage::timeline::{Lineage, Purpose};
use raftkv_storage::types::{ClusterId, Configuration, EntryId, Index, SnapshotMeta};

use crate::mock_s3::Fault::Refuse;
use crate::mock_s3::MockS3;
use crate::tools::{RESTORE, Shell};

/// 2100-01-01, in Unix seconds.
const FUTURE: u64 = 4_102_444_800;

fn origin(cluster: u128, index: Index, seconds: u64) -> Origin {
    let voters = Configuration::bootstrap(["A".parse().unwrap()]);
    let configuration = Configuration { cluster: Some(ClusterId(cluster)), ..voters };
    let meta = SnapshotMeta { last: EntryId { term: 1, index }, configuration };
    Origin { meta, created_ms: seconds * 1_000, is_stale: false, unapplied: 0 }
}

/// Returns the name and the bytes of a scheduled backup.
fn scheduled(cluster: u128, index: Index, seconds: u64, roster: Roster) -> (String, Vec<u8>) {
    let (view, mut bytes) = (Keyspace::default().view(), Vec::new());
    let mut state = view.cluster().clone();
    state.roster = roster.into();
    state.level = FeatureLevel::LATEST;
    let origin = origin(cluster, index, seconds);
    backup::write(&origin, view.with_cluster(state), |chunk| bytes.write_all(&chunk)).unwrap();
    let time = UNIX_EPOCH + Duration::from_secs(seconds);
    (backup_name(time, &format!("-A-{}", ClusterId(cluster))), bytes)
}

fn save(shell: &Shell, (name, bytes): (String, Vec<u8>)) {
    fs::create_dir_all(shell.path("backups")).unwrap();
    fs::write(shell.path("backups").join(name), bytes).unwrap();
}

/// Returns the roster of a cluster on a server that an operator has restored from cluster 1.
fn restored(purpose: Purpose, seconds: u64, server: &str) -> Roster {
    let (mut roster, id) = (original(server), "A".parse().unwrap());
    let lineage = roster.lineage.insert(Lineage::new(ClusterId(1), ClusterId(1), 10, purpose));
    lineage.requested_ms = seconds * 1_000;
    roster.fenced.extend((purpose != Purpose::Copy).then(|| (ClusterId(1), id, String::new())));
    roster
}

fn original(server: &str) -> Roster {
    let mut roster = Roster::default();
    server.clone_into(&mut roster.members.entry("A".parse().unwrap()).or_default().addresses.grpc);
    roster
}

fn chosen_index(shell: &Shell, flags: &str) -> Index {
    let plan = shell.json(&format!("{RESTORE} --dry-run {flags}"));
    plan["plans"][0]["last_index"].as_u64().unwrap()
}

#[test]
fn log_index_decides_among_the_backups_of_a_cluster() {
    let shell = Shell::new();
    for (index, seconds) in [(10, FUTURE), (20, 2_000), (30, 3_000), (40, 1_000)] {
        save(&shell, scheduled(1, index, seconds, original("a:1")));
    }
    assert_eq!(chosen_index(&shell, "backups"), 40);
    assert_eq!(chosen_index(&shell, "--source-in backups"), 40);
    assert_eq!(shell.json("inspect backup backups")["index"], 40);

    // A parent's backup from the future does not hide those of its replacement.
    save(&shell, scheduled(1, 50, FUTURE + 1, original("a:1")));
    save(&shell, scheduled(2, 900, 5_000, restored(Purpose::Replacement, 4_000, "a:1")));
    assert_eq!(chosen_index(&shell, "backups"), 900);
}

#[test]
fn unreadable_backup_stops_a_restore_only_if_it_may_be_the_newest() {
    let shell = Shell::new();
    let damaged = |seconds| (scheduled(1, 1, seconds, original("a:1")).0, b"damaged".to_vec());
    save(&shell, scheduled(1, 20, 2_000, original("a:1")));
    save(&shell, damaged(1_000));
    assert_eq!(chosen_index(&shell, "backups"), 20);
    save(&shell, damaged(3_000));
    shell.assert_fails(&format!("{RESTORE} backups"), "name an older one");
    assert_eq!(chosen_index(&shell, "backups --to-time 1970-01-01T00:40:00Z"), 20);
}

#[test]
fn backups_of_another_cluster_stop_a_restore_unless_that_was_replaced() {
    use Purpose::{Copy, Replacement};
    for (case, other, is_replaced) in [
        ("an earlier restore", (500, 3_000, restored(Replacement, 2_500, "b:1")), true),
        (
            "an earlier restore that served later",
            (500, 6_000, restored(Replacement, 1, "a:1")),
            false,
        ),
        ("an empty start before the restore", (5, 3_000, original("a:1")), true),
        ("an empty start after the restore", (5, 6_000, original("a:1")), false),
        ("another deployment", (5, 3_000, original("b:1")), false),
        ("a drill", (2_000, 4_500, restored(Copy, 4_200, "b:1")), false),
    ] {
        let (shell, (index, seconds, roster)) = (Shell::new(), other);
        save(&shell, scheduled(1, 10, 1_000, original("a:1")));
        save(&shell, scheduled(2, index, seconds, roster));
        save(&shell, scheduled(3, 900, 5_000, restored(Replacement, 4_000, "a:1")));
        if is_replaced {
            assert_eq!(chosen_index(&shell, "backups"), 900, "{case}");
        } else {
            shell.assert_fails(&format!("{RESTORE} backups"), "two clusters");
        }
    }
}

#[test]
fn log_indexes_decide_among_backup_sets() {
    let dir = tempfile::tempdir().unwrap();
    let open = |name: &str| Archive::open(&dir.path().join(name).into(), &Access::default());
    let names = [(20, 1_000), (30, 2_000), (10, FUTURE)].map(|(index, seconds)| {
        let name = backup_name(UNIX_EPOCH + Duration::from_secs(seconds), "");
        let files = [1, 2].map(|cluster| SetFile {
            file: format!("shard-{cluster}.backup"),
            backup: BackupId::of(&origin(cluster, index, seconds)),
        });
        fs::create_dir(dir.path().join(&name)).unwrap();
        open(&name).unwrap().put_manifest(&Manifest::new(files.into())).unwrap();
        name
    });
    assert_eq!(open("").unwrap().newest_set().unwrap().as_ref(), Some(&names[1]));
}

#[test]
fn prefix_is_searched_although_the_store_refuses_to_describe_it() {
    let (s3, shell) = (MockS3::start(), Shell::new());
    let (name, bytes) = scheduled(1, 10, 1_000, original("a:1"));
    s3.bucket().objects.insert(format!("backups/{name}"), bytes);
    let keys = "--archive-access-key-id=id --archive-secret-access-key=secret";
    s3.bucket().faults = vec![("head", Refuse(403, "AccessDenied"))];
    let line = format!("inspect backup s3://bucket/backups/ {keys} --archive-endpoint={}", s3.url);
    assert_eq!(shell.json(&line)["index"], 10);
}
