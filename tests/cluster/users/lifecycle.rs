//! Users through restarts, a lost disk, a lost quorum and a restore.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use raftkv_test_support::needs;
use raftkv_test_support::process::{
    Cluster, DEFAULT_TIMEOUT, FORWARD, Node, run_to_end, wait_for, wait_until,
};

use super::{PASSWORD, REQUIREPASS, basic, converse, leader, log_in, request};

/// Starts a node, and repeats a command until the reply is no longer LOADING.
fn first_answer(node: &mut Node, command: &str) -> String {
    node.start();
    let loaded = |reply: &String| !reply.starts_with("LOADING");
    wait_for("a loaded node", || Some(node.say(command)).filter(loaded))
}

fn assert_nowhere(secret: &str, dir: &Path) {
    let mut grep = std::process::Command::new("grep");
    let output = run_to_end(grep.args(["--recursive", "--files-with-matches", secret]).arg(dir));
    assert_eq!(output.status.code(), Some(1), "{output:?}");
}

#[needs("slow-tests")]
#[test]
fn a_changed_password_outlives_restarts_with_the_old_flag() {
    // A restarted node waits three election timeouts for the current users, then uses its own.
    let mut cluster = Cluster::start(3, &[REQUIREPASS, FORWARD]);
    let first = leader(&cluster, PASSWORD);
    cluster.nodes.iter().for_each(|node| node.wait_for_readiness(true));
    let (away, wiped) = ((first + 1) % 3, (first + 2) % 3);
    cluster.nodes[away].kill();
    converse(
        &mut log_in(&cluster.nodes[wiped], PASSWORD),
        "ACL SETUSER default resetpass >s3same-2 => OK
         ACL SETUSER bad (>s3same-3) => ERR Error in ACL SETUSER modifier '(>...': Syntax error
         AUTH s3same-4 x => WRONGPASS",
    );
    let old = format!("AUTH {PASSWORD}");
    assert!(first_answer(&mut cluster.nodes[away], &old).starts_with("WRONGPASS"));
    cluster.nodes[wiped].wipe();
    assert!(first_answer(&mut cluster.nodes[wiped], &old).starts_with("WRONGPASS"));
    wait_until("the recovery", || {
        let status = request(&cluster.nodes[wiped], "Bearer s3same-2", "GET /status").1;
        status.contains(r#""recovering":false"#)
    });

    // Without the flag and without a quorum, the node's own log decides.
    cluster.kill_all();
    cluster.nodes[first].remove_flag(REQUIREPASS);
    cluster.nodes[first].add_flag(DEFAULT_TIMEOUT);
    assert!(first_answer(&mut cluster.nodes[first], "PING").starts_with("NOAUTH"));
    let status = request(&cluster.nodes[first], &basic("default:s3same-2"), "GET /cluster/status");
    assert_eq!(status.0, 200);

    // A new flag is a new password, also for an operator who has lost the old one.
    cluster.nodes[away].remove_flag(REQUIREPASS);
    cluster.nodes[away].add_flag("--requirepass=s3same-5");
    cluster.nodes[away].start();
    let accepts = || cluster.nodes[first].say("AUTH s3same-5") == "OK";
    wait_until("the new password on another node", accepts);
    assert_nowhere("s3same", cluster.dir());
}

#[needs("slow-tests")]
#[test]
fn acl_file_is_loaded_saved_and_part_of_a_backup() {
    let dir = tempfile::tempdir().unwrap();
    let (file, backup) = (dir.path().join("users.acl"), dir.path().join("backup"));
    let mut cluster = Cluster::stopped(1, &[&format!("--aclfile={}", file.display())]);
    fs::write(&file, "user default off\nuser admin on >a ~* +@al\n").unwrap();
    let refusal = String::from_utf8(run_to_end(cluster.nodes[0].command()).stderr).unwrap();
    assert!(refusal.contains("users.acl: line 2: Unknown command or category"), "{refusal}");

    let admin = "user default off\r\nuser admin on >a ~* &* +@all -debug -slowlog|reset\r\n";
    fs::write(&file, format!("{admin}user old on >o +ping\r\n")).unwrap();
    let node = &mut cluster.nodes[0];
    assert!(first_answer(node, "PING").starts_with("NOAUTH"));
    let mut resp = log_in(node, "admin a");
    converse(&mut resp, "ACL SETUSER extra on => OK\n ACL USERS => [admin default extra old]");
    fs::write(&file, format!("{admin}user new on >n +ping")).unwrap();
    converse(
        &mut resp,
        "ACL LOAD => OK
         ACL USERS => [admin default new]
         ACL SETUSER saved on >s => OK
         ACL SAVE => OK
         ACL DELUSER new => 1",
    );
    assert!(fs::read_to_string(&file).unwrap().contains("user saved on #"));
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    node.restart();
    converse(&mut log_in(node, "admin a"), "ACL USERS => [admin default saved]");

    let path = backup.to_str().unwrap();
    assert!(node.cli(&["backup", path]).unwrap_err().contains("--password"));
    node.cli(&["backup", path, "--user=admin", "--password=a"]).unwrap();
    let mut restored = Cluster::stopped(1, &[]);
    let node = &mut restored.nodes[0];
    node.restore(&backup).unwrap();
    assert!(first_answer(node, "PING").starts_with("NOAUTH"));
    converse(&mut log_in(node, "admin a"), "ACL USERS => [admin default saved]");

    let joiner = restored.add_joiner(0, &["--user=saved", "--password=s"]);
    let refusal = run_to_end(restored.nodes[joiner].command());
    assert!(String::from_utf8_lossy(&refusal.stderr).contains("no permission"), "{refusal:?}");
    let joiner = restored.add_joiner(0, &["--user=admin", "--password=a"]);
    assert!(first_answer(&mut restored.nodes[joiner], "PING").starts_with("NOAUTH"));
    log_in(&restored.nodes[joiner], "saved s");
    restored.nodes[0].wait_for_log("user=admin");
}

#[test]
fn acl_file_and_password_flag_are_applied_independently() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("users.acl");
    let users = "user default on nopass ~* &* +@all\nuser app on >a +ping\n";
    fs::write(&file, users).unwrap();
    let mut cluster = Cluster::start(1, &[REQUIREPASS, &format!("--aclfile={}", file.display())]);
    let node = &mut cluster.nodes[0];
    converse(&mut log_in(node, PASSWORD), "ACL DELUSER app => 1");
    node.remove_flag(REQUIREPASS);
    node.add_flag("--requirepass=second");
    node.restart();
    converse(
        &mut log_in(node, "second"),
        "ACL USERS => [default]\n CONFIG SET requirepass third => OK",
    );
    fs::write(&file, format!("{users}user more on")).unwrap();
    node.restart();
    converse(&mut log_in(node, "third"), "ACL USERS => [app default more]\n ACL LOAD => OK");
    converse(&mut node.resp(), "PING => NOAUTH\n AUTH second => WRONGPASS\n AUTH third => OK");
}
