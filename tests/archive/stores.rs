//! Commands and nodes against a strict S3 store that has outages.

use raftkv_test_support::process::{Cluster, assert_says, wait_for, wait_until};

use crate::history::noise;
use crate::mock_s3::Fault::{self, Cut, Refuse};
use crate::mock_s3::MockS3;
use crate::tools::Shell;

const KEYS: &str = "--archive-access-key-id=id --archive-secret-access-key=secret";
const SLOW_DOWN: Fault = Refuse(503, "SlowDown");

/// Returns a store, the flags that reach it, and a node with this many keys of 1 MiB.
fn start(keys: usize) -> (MockS3, String, Cluster) {
    let (s3, cluster) = (MockS3::start(), Cluster::ready(1, &[]));
    let (mut client, value) = (cluster.nodes[0].resp(), noise(1 << 20));
    for key in 0..keys {
        assert!(
            !client.call(&[&b"SET"[..], key.to_string().as_bytes(), &value]).unwrap().is_error()
        );
    }
    let flags = format!("{KEYS} --archive-endpoint={}", s3.url);
    (s3, flags, cluster)
}

#[test]
fn backup_and_restore_outlast_outages_and_keep_finished_work() {
    let ((s3, flags, cluster), shell) = (start(17), Shell::new());
    let backup = format!("backup s3://bucket/b {flags} --endpoint {}", cluster.nodes[0].endpoint());
    let parts = [SLOW_DOWN, Cut(0), Refuse(400, "RequestTimeout"), Refuse(429, "")];
    s3.bucket().faults.extend(parts.map(|fault| ("part", fault)));
    s3.bucket().faults.extend([("complete", Refuse(200, "InternalError")), ("complete", Cut(0))]);
    shell.run(&backup);
    assert_eq!((s3.count("begin"), s3.count("part")), (1, 3 + parts.len()));

    s3.bucket().faults.extend([("head", SLOW_DOWN); 4]);
    s3.bucket().faults.extend([("get", SLOW_DOWN); 4]);
    // No range ever arrives whole.
    s3.bucket().faults.extend(vec![("get", Cut(1 << 20)); 1_000]);
    assert_eq!(
        shell.restore(&format!("s3://bucket/b {flags}"))["keys"],
        cluster.nodes[0].number("keys")
    );

    // The older backup has the same name and size.
    s3.bucket().faults = vec![("complete", Refuse(404, "NoSuchUpload"))];
    shell.assert_fails(&backup, "NoSuchUpload");
    s3.bucket().faults = vec![("part", Refuse(403, "AccessDenied"))];
    shell.assert_fails(&backup, "AccessDenied");
}

#[test]
fn delayed_base_raises_the_alarm_and_is_aborted_at_a_stop() {
    let (s3, flags, mut cluster) = start(9);
    s3.bucket().faults = vec![("part", SLOW_DOWN); 1_000];
    let node = &mut cluster.nodes[0];
    flags.split(' ').chain(["--archive=s3://bucket/a"]).for_each(|flag| node.add_flag(flag));
    node.restart();
    wait_until("a repeated part", || s3.count("part") > 4);
    node.wait_for_alarm("archive_failed", true);
    assert_eq!((s3.count("begin"), s3.count("abort")), (1, 0));
    assert!(node.stop().success());
    wait_until("the abort", || s3.bucket().uploads.is_empty());
}

#[test]
fn scheduled_backups_go_to_s3_and_are_deleted_singly() {
    let (s3, flags, mut cluster) = start(1);
    let node = &mut cluster.nodes[0];
    let schedule = ["--backup-dir=s3://bucket/b", "--backup-interval=50ms", "--backup-retain=2"];
    flags.split(' ').chain(schedule).for_each(|flag| node.add_flag(flag));
    node.restart();
    let first = wait_for("a backup", || s3.bucket().objects.keys().next().cloned());
    wait_until("its deletion", || !s3.bucket().objects.contains_key(&first));
    node.stop();
    let last = s3.bucket().objects.keys().next_back().cloned().unwrap();
    assert_says(&Shell::new().run(&format!("inspect backup s3://bucket/{last} {flags}")), "OK");
}

#[test]
fn virtual_hosted_requests_name_the_bucket_in_the_host() {
    let (s3, mut shell) = (MockS3::start(), Shell::new());
    // As its own proxy, the mock needs no name lookup, and sees the whole URL.
    shell.env = vec![("HTTP_PROXY", s3.url.clone())];
    let url = |host| s3.url.replace("127.0.0.1", host);
    let check = |shell: &Shell, endpoint: String| {
        let status = format!("archive status s3://bucket/a {KEYS} --archive-endpoint {endpoint}");
        shell.assert_fails(&status, "found no archive");
        assert_says(&s3.bucket().requests.pop().unwrap().1, &(url("bucket.localhost") + "/?"));
    };
    check(&shell, url("localhost") + " --archive-virtual-hosted");
    shell.env.push(("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", "true".into()));
    check(&shell, url("bucket.localhost"));
}

#[test]
fn backup_replaces_only_its_own_clusters_object() {
    let ((s3, flags, own), other, shell) = (start(1), Cluster::ready(1, &[]), Shell::new());
    let backup = |it: &Cluster| {
        format!("backup s3://bucket/b {flags} --endpoint {}", it.nodes[0].endpoint())
    };
    shell.run(&backup(&own));
    shell.assert_fails(&backup(&other), "another cluster");
    own.nodes[0].run("FLUSHALL");
    shell.run(&backup(&own));
    assert_eq!(Vec::from_iter(s3.bucket().objects.keys().cloned()), ["b", "b.kept"]);
}

/// Runs itself again in namespaces in which each lookup first waits 6 s for a silent name server.
#[raftkv_test_support::needs("mount-namespaces")]
#[test]
fn backup_waits_for_lookups_that_take_longer_than_connecting_may() {
    const ENTER: &str = r#"cd "$1" && shift && ip link set lo up &&
        echo 'hosts: dns files' > nsswitch.conf && mount --bind nsswitch.conf /etc/nsswitch.conf &&
        printf 'nameserver 127.0.0.1\nsearch .\noptions timeout:6 attempts:1\n' > resolv.conf &&
        mount --bind resolv.conf /etc/resolv.conf && HAS_SLOW_DNS=1 exec "$@""#;
    if std::env::var_os("HAS_SLOW_DNS").is_none() {
        let (dir, thread) = (tempfile::tempdir().unwrap(), std::thread::current());
        let mut inner = std::process::Command::new("unshare");
        inner
            .args(["--map-root-user", "--mount", "--net", "sh", "-c", ENTER, "sh"])
            .arg(dir.path());
        inner.arg(std::env::current_exe().unwrap()).args(["--exact", thread.name().unwrap()]);
        let output = inner.output().unwrap();
        return assert_says(&String::from_utf8_lossy(&output.stdout), "1 passed");
    }
    let _name_server = std::net::UdpSocket::bind("127.0.0.1:53").unwrap();
    let (s3, flags, cluster) = start(0);
    let backup =
        format!("backup s3://bucket/b/ {flags} --endpoint {}", cluster.nodes[0].endpoint());
    Shell::new().run(&backup.replace("127.0.0.1", "localhost"));
    assert_eq!(s3.bucket().objects.len(), 1);
}
