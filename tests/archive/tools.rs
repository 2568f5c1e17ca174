//! `raftkv restore` and `raftkv archive`, on archives and backups in a directory.

use std::fs;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use raftkv_archive::{Access, Archive};
use raftkv_replica::persist::backup;
use raftkv_storage::keyspace::command::{Batch, internal};
use raftkv_storage::keyspace::txn;
use raftkv_test_support::http;
use raftkv_test_support::keyspace::push;
use raftkv_test_support::process::{Cluster, assert_says, program, run_to_end};
use serde_json::Value;
use tempfile::TempDir;

use crate::container::pack;
use crate::history::{History, keys};

pub(crate) const RESTORE: &str = "restore --node-id A --data-dir data";

/// A working directory for `raftkv`, which gets no variables but those that a test gives.
pub(crate) struct Shell {
    dir: TempDir,
    pub(crate) env: Vec<(&'static str, String)>,
}

impl Shell {
    pub(crate) fn new() -> Self {
        let shell = Self { dir: tempfile::tempdir().unwrap(), env: Vec::new() };
        fs::write(shell.path("key"), "01".repeat(32) + "\n").unwrap();
        fs::write(shell.path("other-key"), [2; 32]).unwrap();
        shell
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Returns whether the command succeeded, and its standard output and error.
    fn output(&self, line: &str) -> (bool, String, String) {
        let mut command = Command::new(program());
        command.args(line.split(' ')).env_clear().envs(self.env.clone()).current_dir(&self.dir);
        let (output, text) = (run_to_end(command), |bytes| String::from_utf8(bytes).unwrap());
        (output.status.success(), text(output.stdout), text(output.stderr))
    }

    #[track_caller]
    pub(crate) fn run(&self, line: &str) -> String {
        let (is_success, stdout, stderr) = self.output(line);
        assert!(is_success, "{line}: {stderr}");
        stdout
    }

    #[track_caller]
    pub(crate) fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.run(&format!("{line} --json"))).unwrap()
    }

    /// Runs a command that must fail and create no data directory. Returns its error.
    #[track_caller]
    pub(crate) fn assert_fails(&self, line: &str, cause: &str) -> String {
        let (is_success, _, stderr) = self.output(line);
        assert!(!is_success && !self.path("data").exists(), "{line}");
        assert_says(stderr.lines().last().unwrap(), cause);
        stderr
    }

    /// Restores, and removes the data directory again. Returns the description of the source.
    #[track_caller]
    pub(crate) fn restore(&self, arguments: &str) -> Value {
        let source = self.json(&format!("{RESTORE} {arguments}"))["backup"].take();
        fs::remove_dir_all(self.path("data")).unwrap();
        source
    }

    /// Returns a history in the directory `archive`, with 30 entries and a base at the first.
    fn history(&self, is_encrypted: bool) -> History {
        let mut access = Access::default();
        if is_encrypted {
            access.keys = keys(1);
        }
        let mut history =
            History::new(&Archive::open(&self.path("archive").into(), &access).unwrap(), 7);
        history.grow_to(30);
        history.put_bases(&[1]);
        history.put_log(2..=30, 10);
        history
    }
}

pub(crate) fn backup_of(history: &History) -> Vec<u8> {
    let ((origin, view), mut bytes) = (history.origin(history.last()), Vec::new());
    backup::write(&origin, view, |chunk| bytes.write_all(&chunk)).unwrap();
    bytes
}

/// Returns the files and directories below a path, in order.
fn tree(path: &Path) -> Vec<PathBuf> {
    let children = fs::read_dir(path).into_iter().flatten().map(|entry| entry.unwrap().path());
    let mut found: Vec<_> = children.flat_map(|it| tree(&it)).chain([path.to_owned()]).collect();
    found.sort();
    found
}

#[test]
fn node_serves_the_state_before_a_flushall() {
    let mut shell = Shell::new();
    let mut history = shell.history(true);
    history.run("SET precious yes");
    history.run("FLUSHALL");
    history.put_log(31..=32, 10);
    shell.env =
        vec![("RAFTKV_ARCHIVE", "archive".into()), ("RAFTKV_ARCHIVE_KEY_FILE", "key".into())];
    let (_, found, advice) = shell.output("archive find --command flushall");
    assert_eq!(found, "32  2027-01-15T08:00:32.000Z  FLUSHALL\n");
    assert_says(&advice, "--to-index 31");
    let report = shell.run(&format!("{RESTORE} archive --to-index 31"));
    assert_says(&report, &format!("digest {:032x}", history.digest(31)));
    assert_says(&shell.output(&format!("{RESTORE} archive")).2, "not empty");

    let mut cluster = Cluster::in_data_dirs(&[shell.path("data")], &[]);
    cluster.start_all();
    assert_eq!(cluster.nodes[cluster.leader()].read("precious"), "yes");
    for path in tree(&shell.path("archive")) {
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o077, 0, "{path:?}");
    }
}

#[test]
fn restore_takes_a_target_or_explains_why_not() {
    let shell = Shell::new();
    let history = shell.history(true);
    let url = format!("file://{}", shell.path("archive").display());
    for (arguments, index) in [
        (url, 30),
        (format!("archive/{}", history.folder.id()), 30),
        (format!("archive --cluster {} --to-index 7", history.folder.id()), 7),
        ("archive --to-time 2027-01-15T10:00:20.5+02:00".to_owned(), 20),
    ] {
        let source = shell.restore(&format!("{arguments} --archive-key-file key"));
        assert_eq!(source["index"], index);
        assert_eq!(source["digest"], format!("{:032x}", history.digest(index)));
    }
    fs::create_dir(shell.path("empty")).unwrap();
    for (arguments, cause) in [
        ("archive", "--archive-key-file"),
        ("archive --archive-key-file other-key", "wrong key"),
        ("archive --archive-key-file absent", "cannot read absent"),
        ("archive --to-index 31", "nearest valid point is index 30 (2027-01-15T08:00:30.000Z)"),
        ("archive --to-time 2027-01-15T08:00:20", "with a zone"),
        ("archive --to-time 2027-01-15T08:00:20Z --to-index 5", "cannot be used with"),
        ("key --to-index 5", "is not an archive"),
        ("empty", "found no archive"),
        ("gs://bucket/prefix", "gs:// is not supported"),
    ] {
        shell.assert_fails(&format!("{RESTORE} {arguments}"), cause);
    }
}

#[test]
fn restore_reads_compressed_and_encrypted_backups() {
    let shell = Shell::new();
    let plain = backup_of(&shell.history(true));
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(&plain).unwrap();
    let zstd = zstd::encode_all(&plain[..], 1).unwrap();
    let truncated = "file is damaged: it is truncated";
    for bytes in [gzip.finish().unwrap(), zstd, pack(&plain, &keys(1))] {
        fs::write(shell.path("file"), &bytes).unwrap();
        assert_eq!(shell.restore("file --archive-key-file key")["index"], 30);
        fs::write(shell.path("file"), &bytes[..bytes.len() - 1]).unwrap();
        shell.assert_fails(&format!("{RESTORE} file --archive-key-file key"), truncated);
    }
    shell.assert_fails(&format!("{RESTORE} file"), "file is encrypted");
    let base = tree(&shell.path("archive")).swap_remove(3);
    assert_eq!(shell.restore(&format!("{} --archive-key-file key", base.display()))["index"], 1);
}

#[test]
fn keys_refuse_an_unencrypted_chunk_or_cluster() {
    let (shell, restore) = (Shell::new(), format!("{RESTORE} archive --archive-key-file key"));
    shell.history(true);
    let keyless = Archive::open(&shell.path("archive").into(), &Access::default()).unwrap();
    let mut forged = History::new(&keyless, 7);
    forged.grow_to(31);
    forged.put_log(31..=31, 1);
    assert_says(&shell.assert_fails(&restore, "is not encrypted"), "use --to-index 30");
    shell.assert_fails("archive verify archive --archive-key-file key", "is not encrypted");
    let allowed = "archive --archive-key-file key --archive-allow-unencrypted";
    assert_eq!(shell.restore(allowed)["index"], 31);

    let mut newer = History::new(&keyless, 8);
    newer.clock_ms += 100_000;
    newer.grow_to(5);
    newer.put_bases(&[5]);
    let notes = shell.assert_fails(&restore, "--archive-allow-unencrypted");
    assert_says(&notes, &format!("several clusters, of which {} is", newer.folder.id()));

    fs::write(shell.path("file"), backup_of(&newer)).unwrap();
    let (is_success, _, notes) = shell.output("inspect backup file --archive-key-file key");
    assert!(is_success && notes.contains("warning: file is not encrypted"), "{notes}");
}

#[test]
fn key_file_is_read_as_editors_save_it_and_no_key_is_shown() {
    let (shell, [key, other]) = (Shell::new(), ["01", "02"].map(|it| it.repeat(32)));
    let status = "archive status archive --archive-key-file";
    shell.history(true);
    let utf16 =
        Vec::from_iter(format!("\u{feff}{key}\r\n").encode_utf16().flat_map(u16::to_le_bytes));
    for text in [utf16, format!("{other} # new\r{key} # old\r").into()] {
        fs::write(shell.path("edited"), text).unwrap();
        shell.run(&format!("{status} edited"));
    }
    fs::write(shell.path("edited"), format!("{other} {key}")).unwrap();
    shell.assert_fails(&format!("{status} edited"), "line 1 has several keys");
    assert!(!shell.assert_fails(&format!("{status} {key}"), "not the key itself").contains(&key));
}

#[test]
fn status_and_verify_report_gaps_and_damage() {
    let shell = Shell::new();
    let history = shell.history(true);
    history.put_bases(&[25]);
    let verify = "archive verify archive --archive-key-file key";
    assert_says(&shell.run(verify), "compared 1 digests");
    assert_says(&shell.run("archive status archive"), "to index 30 (2027-01-15T08:00:30.000Z)");
    for tool in ["status", "verify", "find --key k"] {
        shell.assert_fails(
            &format!("archive {tool} archive --archive-key-file other-key"),
            "wrong key",
        );
        shell.assert_fails(&format!("archive {tool} absent"), "found no archive");
    }

    let chunk = tree(&shell.path("archive")).into_iter().nth_back(1).unwrap();
    fs::write(&chunk, "garbage").unwrap();
    shell.assert_fails(verify, "is damaged: it is truncated; the nearest valid point is index 11");
    shell.assert_fails("archive find archive --key k --archive-key-file key", "is damaged");
    fs::remove_file(&chunk).unwrap();
    shell.assert_fails(verify, "entry 12 is missing");
    let since = "--since 2027-01-15T08:00:25.000Z";
    shell.assert_fails(verify, since);
    assert_says(&shell.run(&format!("{verify} {since}")), "replayed 5 entries");
    shell.assert_fails(&format!("{verify} --since 2027-01-15T08:00:24Z"), "entry 12 is missing");
    shell.assert_fails(&format!("{verify} --since 2028-01-01T00:00Z"), "ends before");
    let gaps = &shell.json("archive status archive")["clusters"][0]["gaps"];
    assert_eq!((&gaps[0]["after"]["index"], &gaps[0]["before"]["index"]), (&11.into(), &25.into()));
    let failed: Value = serde_json::from_str(&shell.output(&format!("{verify} --json")).1).unwrap();
    assert_eq!((&failed["error"], &failed["clusters"][0]["index"]), (&"failed".into(), &30.into()));
}

#[test]
fn find_sees_every_kind_of_write_to_a_key() {
    let shell = Shell::new();
    let mut history = shell.history(false);
    let mut transaction = Batch::new();
    push(&mut transaction, &[b"SET", b"other", b"wanted"]);
    push(&mut transaction, &[b"MSET", b"x", &[b'v'; 200], b"wanted", b"a b\n\x1b\xff"]);
    transaction.set_atomic();
    history.commit(transaction);
    history.run("SELECT 5; RENAME x wanted; GET wanted; INCR n");
    history.commit(http::delete(b"wanted", http::Condition::None));
    let action = txn::Action::Put(txn::Branch::Success, None);
    history.commit(txn::batch(&[txn::Step {
        action,
        key: b"wanted".to_vec(),
        value: b"1".to_vec(),
    }]));
    let mut served = Batch::new();
    let blpop = raftkv_storage::keyspace::command::lookup(b"blpop").unwrap().id.to_le_bytes();
    served.push(internal("serve.call").unwrap(), &[b"wanted", b"", &blpop, b"wanted", b"0"]);
    history.commit(served);
    history.run("FLUSHDB");
    history.put_log(31..=36, 10);

    let (_, found, notes) = shell.output("archive find archive --key wanted");
    let commands: Vec<_> = found.lines().map(|line| line.split_once("Z  ").unwrap().1).collect();
    let long = format!(r#"MSET x {}...(200 bytes) wanted "a b\n\x1b\xff""#, "v".repeat(128));
    let rest = ["RENAME x wanted  (database 5)", "DEL wanted", "SET wanted 1", "BLPOP wanted 0"];
    assert_eq!(commands, [&[&long[..]][..], &rest].concat());
    assert_says(&notes, "36  2027-01-15T08:00:36.000Z  FLUSHDB");

    let found = shell.json("archive find archive --key wanted --command del,SET --limit 1");
    assert_eq!(
        (&found["matches"][0]["restore_to_index"], &found["omitted"]),
        (&33.into(), &1.into())
    );
    assert_eq!(shell.run("archive find archive --since 2027-01-15T08:00:35Z").lines().count(), 2);
    shell.assert_fails("archive find archive --key absent", "no archived command matches");
    let (_, found, notes) = shell.output("archive find archive --key absent");
    assert_eq!(found, "no match\n");
    assert_says(&notes, "to index 36 (2027-01-15T08:00:36.000Z)");
    for (command, cause) in [("FLUSHAL", "unknown"), ("GET", "change data"), ("EVAL", "script")] {
        shell.assert_fails(&format!("archive find archive --command {command}"), cause);
    }
}

#[test]
fn help_and_completions_have_the_subcommand() {
    let shell = Shell::new();
    assert_says(&shell.run("--help"), "search a log archive");
    assert_says(&shell.run("completions fish"), "search a log archive");
}
