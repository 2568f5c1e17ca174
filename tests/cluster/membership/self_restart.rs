//! A node that restarts itself, as its supervisor sees it. A removal and a return each cause that.

use std::fs;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::sync::mpsc::{TryRecvError, channel};
use std::time::Duration;

use raftkv_test_support::needs;
use raftkv_test_support::process::{Cluster, Node, Port, program, wait_until};
use rustix::process::Signal;

/// Starts two voters. `prepare` may change the second before that.
fn two_voters(prepare: impl FnOnce(&mut Node)) -> Cluster {
    let mut cluster = Cluster::stopped(2, &["--auto-join"]);
    cluster.nodes[0].add_flag("--priority=1");
    prepare(&mut cluster.nodes[1]);
    cluster.start_all();
    cluster.settle();
    cluster
}

fn remove_and_add_again(cluster: &Cluster) {
    let [first, second] = &cluster.nodes[..] else { unreachable!() };
    first.admin("remove", "B");
    second.wait_for_log("removed from the cluster, and waits");
    let list = format!("A={},B={}", first.address(Port::Grpc), second.address(Port::Grpc));
    first.cli(&["cluster", "set-members", &list]).unwrap();
    assert!(second.wait_until_joined().voter);
}

#[needs("slow-tests")]
#[test]
fn self_restart_keeps_the_version_and_the_name_after_the_program_is_replaced() {
    let dir = tempfile::tempdir_in(Path::new(&program()).parent().unwrap()).unwrap();
    let installed = dir.path().join("installed");
    fs::hard_link(program(), &installed).unwrap();
    let cluster = two_voters(|node| node.program = installed.display().to_string());
    fs::remove_file(&installed).unwrap();
    fs::write(&installed, "half of a new version").unwrap();
    remove_and_add_again(&cluster);
    let name = fs::read_to_string(format!("/proc/{}/comm", cluster.nodes[1].pid()));
    assert_eq!(name.unwrap(), "installed\n");
}

#[needs("slow-tests")]
#[test]
fn self_restart_keeps_the_settings_after_the_configuration_file_is_edited() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, "site = 'east'").unwrap();
    let cluster = two_voters(|node| node.add_flag(&format!("--config={}", file.path().display())));
    fs::write(&file, "setting-of-the-next-version = true").unwrap();
    remove_and_add_again(&cluster);
    wait_until("the site", || cluster.nodes[1].wait_until_joined().site.is_some());
}

#[needs("slow-tests")]
#[test]
fn self_restart_outlasts_sighup() {
    let cluster = two_voters(|_| {});
    let node = &cluster.nodes[1];
    std::thread::scope(|scope| {
        let (_running, ended) = channel::<()>();
        scope.spawn(move || {
            while ended.try_recv() == Err(TryRecvError::Empty) {
                node.signal(Signal::HUP);
                std::thread::sleep(Duration::from_millis(1));
            }
        });
        remove_and_add_again(&cluster);
    });
}

#[needs("slow-tests")]
#[test]
fn stop_signal_during_a_self_restart_ends_the_node_cleanly() {
    let mut cluster = two_voters(|_| {});
    let [first, second] = &mut cluster.nodes[..] else { unreachable!() };
    std::thread::scope(|scope| {
        scope.spawn(|| first.admin("remove", "B"));
        // An `exec` removes the handlers. The log line shows that this moment was missed.
        let (path, sigterm) = (format!("/proc/{}/status", second.pid()), 1 << 14);
        let has_handler = || {
            let status = fs::read_to_string(&path).unwrap();
            let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:")).unwrap();
            u64::from_str_radix(caught.trim(), 16).unwrap() & sigterm != 0
        };
        wait_until("the restart", || {
            (0..1_000).any(|_| !has_handler()) || second.log().contains("and waits")
        });
        assert_eq!(second.stop().code(), Some(0));
    });
}

#[needs("slow-tests")]
#[test]
fn service_manager_is_told_of_a_stop_but_not_of_a_self_restart() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("notify");
    let manager = UnixDatagram::bind(&path).unwrap();
    let variable = ("NOTIFY_SOCKET".to_owned(), path.display().to_string());
    // The socket's queue is short, so it is read all the time.
    let receiving = std::thread::spawn(move || {
        let (mut message, mut stops) = ([0; 512], 0);
        while let bytes @ 1.. = manager.recv(&mut message).unwrap() {
            stops += usize::from(message[..bytes].starts_with(b"STOPPING=1"));
        }
        stops
    });
    let mut cluster = two_voters(|node| node.host.variables.push(variable));
    remove_and_add_again(&cluster);
    assert!(cluster.nodes[1].stop().success());
    UnixDatagram::unbound().unwrap().send_to(b"", path).unwrap();
    assert_eq!(receiving.join().unwrap(), 1);
}
