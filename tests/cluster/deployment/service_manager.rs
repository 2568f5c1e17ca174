//! The exit statuses, notifications and addresses that systemd and container runtimes rely on.
//! `tests/system/guest` tests a node under the real programs.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::process::Command;

use raftkv_test_support::process::client::Resp;
use raftkv_test_support::process::{Cluster, Process, assert_says, program, run_to_end, wait_for};

#[test]
fn missing_file_has_the_exit_status_that_a_service_manager_retries() {
    let dir = tempfile::tempdir().unwrap();
    let status = |flags: &str, socket: &str| {
        let mut serve = Command::new(program());
        serve.args("serve --node-id A --data-dir data".split(' ')).args(flags.split(' '));
        run_to_end(serve.current_dir(&dir).env("NOTIFY_SOCKET", socket)).status.code()
    };
    let tls = "--tls-cert-file late.pem --tls-key-file late.key --tls-ca-cert-file late.pem";
    for flags in ["--requirepass-file late", "--aclfile late", "--config late.toml", tls] {
        assert_eq!([status(flags, "./manager"), status(flags, "")], [Some(1), Some(2)], "{flags}");
    }
    std::fs::write(dir.path().join("file"), "no-such-key = 1").unwrap();
    let invalid = "--priority high,--host a:b,--config file,--tls-key-file file,--backup-dir s3://";
    for flags in invalid.split(',') {
        assert_eq!(status(flags, "./manager"), Some(2), "{flags}");
    }
}

#[cfg(target_os = "linux")]
#[test]
fn readiness_is_sent_to_an_abstract_socket() {
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::{SocketAddr, UnixDatagram};

    let name = format!("raftkv-test-{}", std::process::id());
    let manager = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
    manager.set_nonblocking(true).unwrap();
    let mut cluster = Cluster::stopped(1, &[]);
    cluster.nodes[0].host.variables.push(("NOTIFY_SOCKET".into(), format!("@{name}")));
    cluster.start_all();
    wait_for("READY=1", || {
        let mut message = [0; 512];
        manager.recv(&mut message).ok().filter(|_| message.starts_with(b"READY=1"))
    });
}

/// The clients of a listener on `::` come from `::ffff:127.0.0.1` in the same way, but this address
/// keeps the node on loopback.
#[test]
fn ipv4_client_of_an_ipv6_listener_has_its_plain_address() {
    let mapped = Ipv4Addr::LOCALHOST.to_ipv6_mapped();
    // Without IPv6, every listener has an IPv4 address.
    let has_ipv6 = TcpListener::bind(SocketAddr::from((mapped, 0))).is_ok();
    let host = if has_ipv6 { mapped.to_string() } else { "127.0.0.1".into() };
    let cluster = Cluster::stopped(1, &["--insecure-listen"]);
    let node = &cluster.nodes[0];
    let _process = Process::spawn(&mut node.command_with(&[("--host", &host)]));
    let info = wait_for("the client's description", || {
        Resp::connect(node.resp).ok()?.call(&["CLIENT", "INFO"]).ok().filter(|it| !it.is_error())
    });
    assert_says(info.text().unwrap(), " addr=127.0.0.1:");
    assert_says(info.text().unwrap(), &format!(" laddr=127.0.0.1:{}", node.resp));
}
