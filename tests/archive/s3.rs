//! The S3 protocol against SeaweedFS, and the rules for credentials.
//!
//! Every endpoint is on loopback.

use std::fs;
use std::io::{ErrorKind, Write};
use std::net::TcpListener;

use clap::Parser;
use raftkv_archive::{Archive, Location, create_object};
use raftkv_config::StoreArgs;
use raftkv_test_support::needs;
use raftkv_test_support::process::seaweed::{ACCESS_KEY_ID, SECRET_ACCESS_KEY, Seaweed};
use raftkv_test_support::process::{assert_says, free_port};

use crate::container::pack;
use crate::history::{History, keys, time_of};
use crate::tools::{RESTORE, Shell, backup_of};
use crate::transfers::add_large_values;

/// The prefix has characters that a URL or a signature must encode.
const URL: &str = "s3://bucket/team=a+b/é~1";

#[derive(Parser)]
struct Flags {
    #[command(flatten)]
    store: StoreArgs,
}

#[needs("seaweedfs-4.18", "slow-tests")]
#[test]
fn archive_and_backup_work_in_a_real_bucket() {
    let (server, mut shell) = (Seaweed::start(), Shell::new());
    let location: Location = URL.parse().unwrap();
    let flags = Flags::parse_from(["raftkv".to_owned()].into_iter().chain(server.flags()));
    let mut access = flags.store.resolve(&location).unwrap();
    access.keys = keys(1);
    let mut history = History::new(&Archive::open(&location, &access).unwrap(), 7);
    history.grow_to(20);
    history.put_log(2..=20, 5);
    history.change_leader();
    assert_eq!(history.writer.end(), Some(20));
    add_large_values(&mut history);
    history.grow_to(30);
    history.put_log(21..=30, 5);
    history.put_bases(&[1, 27]);
    let backup = format!("{URL}/daily.backup");
    let mut upload = create_object(&backup.parse().unwrap(), &access, 0).unwrap();
    upload.write_all(&pack(&backup_of(&history), &keys(1))).unwrap();
    upload.finish().unwrap();

    shell.env = [&server.env()[..], &[("RAFTKV_ARCHIVE_KEY_FILE", "key".into())]].concat();
    let source = shell.restore(&format!("{URL} --to-index 23"));
    assert_eq!(source["digest"], format!("{:032x}", history.digest(23)));
    assert_eq!(shell.restore(&backup)["index"], 30);
    let pruned = history.folder.prune(time_of(28), &mut None).unwrap();
    assert_eq!((pruned.bases, pruned.chunks), (1, 5));
    assert_says(&shell.run(&format!("archive verify {URL}/")), "replayed 3 entries");
    check_errors(&shell, &backup);
    let mut upload = create_object(&backup.parse().unwrap(), &access, 0).unwrap();
    upload.write_all(&backup_of(&history)).unwrap();
    upload.finish().unwrap();
    shell.assert_fails(&format!("{RESTORE} {backup}"), "is not encrypted");
    check_credential_files(&mut shell);
}

fn check_errors(shell: &Shell, backup: &str) {
    shell.assert_fails(&format!("{RESTORE} {backup} --archive-key-file other-key"), "wrong key");
    shell.assert_fails(&format!("{RESTORE} {URL}/absent"), "found no archive or backup");
    shell.assert_fails("archive status s3://absent/prefix", "NoSuchBucket");
    let wrong = format!("{RESTORE} {URL} --archive-secret-access-key hunter2");
    assert!(!shell.assert_fails(&wrong, "SignatureDoesNotMatch").contains("hunter2"));
}

fn check_credential_files(shell: &mut Shell) {
    let profiles = format!(
        "[default]\naws_access_key_id = a\naws_secret_access_key = b\n\n[prod]\n\
         aws_access_key_id={ACCESS_KEY_ID}\naws_secret_access_key = {SECRET_ACCESS_KEY}\n"
    );
    fs::write(shell.path("profiles"), profiles).unwrap();
    fs::write(shell.path("secret"), format!("{SECRET_ACCESS_KEY}\n")).unwrap();
    shell.env.retain(|(name, _)| *name != "AWS_SECRET_ACCESS_KEY");
    shell.run(&format!("archive status {URL} --archive-secret-access-key-file secret"));
    let status = format!("archive status {URL} --archive-credentials-file profiles");
    shell.assert_fails(&status, "InvalidAccessKeyId");
    shell.env.push(("AWS_PROFILE", "prod".into()));
    shell.run(&status);
}

#[test]
fn missing_credentials_cause_no_request() {
    let (listener, mut shell) = (TcpListener::bind("127.0.0.1:0").unwrap(), Shell::new());
    let url = format!("http://{}", listener.local_addr().unwrap());
    // If the guard failed, a request for credentials would come here too.
    let variables = ["AWS_ENDPOINT_URL", "AWS_EC2_METADATA_SERVICE_ENDPOINT", "ALL_PROXY"];
    shell.env = variables.map(|name| (name, url.clone())).into();
    for tool in [RESTORE, "archive status"] {
        shell.assert_fails(&format!("{tool} {URL}"), "no credentials for s3://bucket");
    }
    shell.assert_fails(
        &format!("{RESTORE} {URL} --archive-access-key-id a"),
        "no secret access key",
    );
    listener.set_nonblocking(true).unwrap();
    assert_eq!(listener.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
}

#[test]
fn unusable_endpoint_is_an_error_without_secrets() {
    let (mut shell, address) = (Shell::new(), format!("127.0.0.1:{}", free_port()));
    shell.env =
        vec![("AWS_ACCESS_KEY_ID", "id".into()), ("AWS_SECRET_ACCESS_KEY", "hunter2".into())];
    for (endpoint, cause) in [
        (format!("http://{address}"), "Connection refused"),
        (format!("http://id:hunter2@{address}"), "without credentials"),
        (address, "expected http://"),
    ] {
        let line = format!("archive status {URL} --archive-endpoint {endpoint}");
        assert!(!shell.assert_fails(&line, cause).contains("hunter2"));
    }
    let line = format!("archive status {URL}?secret_access_key=hunter2");
    assert!(!shell.assert_fails(&line, "takes no options").contains("hunter2"));
    let variables = ["RAFTKV_ARCHIVE", "RAFTKV_ARCHIVE_ENDPOINT"];
    shell.env = variables.map(|name| (name, "s3://id:hunter2@bucket".into())).into();
    assert!(!(shell.run("serve --help") + &shell.run("archive status --help")).contains("hunter2"));
}
