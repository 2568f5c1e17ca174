//! One-time system call failures, injected into a running node by strace. A retry would succeed, so
//! these cases show which calls the node does not retry.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use raftkv_test_support::process::load::{Load, Mix};
use raftkv_test_support::process::{Node, Process};

use super::namespace::{Machines, Namespace, must};

const MIX: Mix =
    Mix { resp: 3, http: 1, pipeline: 8, ballast: 64 << 10, pause: Duration::from_millis(4) };

/// One failed sync of the log must stop the node. One failed sync of a new snapshot, on which
/// nothing depends yet, must not.
pub(crate) fn injected(namespace: &Namespace) {
    must("strace", &["-V"]);
    let mut machines = Machines::start(namespace, 512 << 20);
    let load = Load::start(&machines.cluster, MIX);
    load.wait_for_progress();
    let leader = machines.cluster.leader();
    let trace = tempfile::NamedTempFile::new().unwrap();

    let node = &machines.cluster.nodes[leader];
    let strace = inject(node, "fsync:error=EIO:when=1", trace.path());
    node.wait_for_log("no snapshot was taken");
    load.wait_for_progress();
    drop(strace);

    let strace = inject(node, "msync:error=EIO:when=3", trace.path());
    let why = machines.end_of(leader);
    assert!(why.contains("sync ") && why.contains(".wal: Input/output error"), "{why}");
    drop(strace);
    let syncs = std::fs::read_to_string(trace.path()).unwrap();
    let failed = syncs.find("(INJECTED)").expect("a sync that failed");
    assert!(!syncs[failed..].contains("msync("), "no sync is made after it: {syncs}");
    load.wait_for_progress();
    machines.cluster.nodes[leader].start();
    load.wait_for_progress();
    load.stop().check(&machines.cluster);
    machines.cluster.assert_converged();
}

fn inject(node: &Node, what: &str, trace: &Path) -> Process {
    let call = what.split(':').next().unwrap();
    let mut command = Command::new("strace");
    command.args(["-f", "-q", "-e", &format!("trace={call}"), "-e", &format!("inject={what}")]);
    command.arg("-o").arg(trace).args(["-p", &node.pid().to_string()]);
    Process::spawn(command.stdin(Stdio::null()))
}
