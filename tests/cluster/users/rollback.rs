//! Deployments that return to an earlier `--requirepass` or `--aclfile`.

use std::fs;

use raftkv_test_support::needs;
use raftkv_test_support::process::{Cluster, FORWARD, Node, run_to_end, wait_until};

use super::{converse, log_in};

/// Waits until a node has replicated its flags, or has found that it need not.
fn wait_until_settled(node: &Node) {
    wait_until("the node's flags", || {
        let log = node.log_of_this_run();
        log.contains("replicated the users") || log.contains("has applied this")
    });
}

fn restart(node: &mut Node) {
    node.stop();
    node.start();
    wait_until_settled(node);
}

#[needs("slow-tests")]
#[test]
fn rolling_password_rollback_is_applied_and_an_old_flag_undoes_nothing() {
    let mut cluster = Cluster::start(3, &["--requirepass=a", FORWARD]);
    cluster.nodes.iter().for_each(wait_until_settled);
    for (at, flag, valid) in
        [(0, "b", "b"), (1, "b", "b"), (2, "a", "b"), (0, "a", "a"), (1, "b", "a")]
    {
        let node = &mut cluster.nodes[at];
        ["--requirepass=a", "--requirepass=b"].into_iter().for_each(|old| node.remove_flag(old));
        node.add_flag(&format!("--requirepass={flag}"));
        restart(node);
        let invalid = if valid == "a" { "b" } else { "a" };
        for node in &cluster.nodes {
            converse(
                &mut log_in(node, valid),
                &format!("DBSIZE => 0\n AUTH {invalid} => WRONGPASS"),
            );
        }
    }
}

#[test]
fn rollback_of_the_acl_file_or_of_its_flag_removes_access() {
    const BASE: &str = "user default on >first ~* &* +@all\n";
    let mut cluster = Cluster::ready(1, &[]);
    let file = cluster.dir().join("users.acl");
    let (flag, node) = (format!("--aclfile={}", file.display()), &mut cluster.nodes[0]);
    let extended = format!("{BASE}user visitor on >v +ping\n");
    node.add_flag(&flag);
    for (text, users) in
        [(BASE, "[default]"), (&extended, "[default visitor]"), (BASE, "[default]")]
    {
        fs::write(&file, text).unwrap();
        restart(node);
        converse(&mut log_in(node, "first"), &format!("ACL USERS => {users}"));
    }

    fs::write(&file, &extended).unwrap();
    converse(&mut log_in(node, "first"), "ACL LOAD => OK\n ACL USERS => [default visitor]");
    fs::write(&file, BASE).unwrap();
    restart(node);
    converse(&mut log_in(node, "first"), "ACL USERS => [default]\n ACL SETUSER own => OK");

    fs::write(&file, &extended).unwrap();
    node.add_flag("--requirepass=second");
    restart(node);
    log_in(node, "second");
    node.remove_flag("--requirepass=second");
    restart(node);
    converse(&mut log_in(node, "first"), "AUTH second => WRONGPASS\n AUTH visitor v => OK");

    node.remove_flag(&flag);
    restart(node);
    converse(&mut log_in(node, "first"), "ACL USERS => [default own]");
    assert!(node.say("PING").starts_with("NOAUTH"));
}

#[test]
fn acl_file_without_users_deletes_none_and_other_deletions_are_logged() {
    const BASE: &str = "user default on >first ~* &* +@all\n";
    let mut cluster = Cluster::ready(1, &[]);
    let file = cluster.dir().join("users.acl");
    let node = &mut cluster.nodes[0];
    node.add_flag(&format!("--aclfile={}", file.display()));
    fs::write(&file, format!("{BASE}user app on\nuser jobs on\n")).unwrap();
    restart(node);

    fs::write(&file, "\u{feff}# No users\n\n").unwrap();
    converse(
        &mut log_in(node, "first"),
        "ACL USERS => [app default jobs]
         ACL LOAD => ERR The ACL file defines no users
         ACL USERS => [app default jobs]",
    );
    node.kill();
    let refusal = String::from_utf8(run_to_end(node.command()).stderr).unwrap();
    assert!(refusal.contains("it defines no users"), "{refusal}");

    fs::write(&file, format!("{BASE}user jobs on\n")).unwrap();
    node.start();
    node.wait_for_log("not in the ACL file user=app");
    fs::write(&file, BASE).unwrap();
    converse(&mut log_in(node, "first"), "ACL LOAD => OK\n ACL USERS => [default]");
    node.wait_for_log("not in the ACL file user=jobs");
}
