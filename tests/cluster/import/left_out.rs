//! The report names what an import leaves behind, and what the source refuses to tell.

use raftkv_test_support::needs;
use raftkv_test_support::process::client::Value;

use super::harness::{SYSTEM, Server, assert_says, call, start_cluster};

const LIBRARY: &str =
    r##"FUNCTION LOAD "#!lua name=l\x0aredis.register_function('f', function() return 42 end)""##;

#[needs("redis-7.0", "redis-8.8", "valkey-9.1")]
#[test]
fn source_with_default_settings_leaves_nothing_out() {
    let (cluster, _) = start_cluster(1, &[]);
    for name in [SYSTEM, "redis-8.8", "valkey-9.1"] {
        let server = Server::start(name, &[]);
        let report = cluster.nodes[0].cli(&["import", &server.url(), "--scan"]).unwrap();
        // The limit on open files can lower this setting.
        let mut lines = report.lines().filter(|line| !line.contains("maxclients"));
        assert!(lines.all(|line| !line.contains("left out")), "{name}: {report}");
    }
}

#[needs("redis-7.0")]
#[test]
fn users_and_settings_are_named_until_the_cluster_has_them() {
    let (server, (cluster, _)) = (Server::start(SYSTEM, &[]), start_cluster(1, &[]));
    let (node, url) = (&cluster.nodes[0], server.url().replace("//", "//:hunter2@"));
    let copied =
        ["ACL SETUSER billing on >secret ~* +@read", "CONFIG SET notify-keyspace-events Ex"];
    server.run(&copied);
    server.run(&["ACL SETUSER retired off", "SCRIPT LOAD \"return 1\""]);
    server.run(&["CONFIG SET timeout 300 requirepass hunter2"]);
    let (user, events) = ("left out: user \"billing\"", "the setting notify-keyspace-events");
    for flags in [&[][..], &["--verify"]] {
        let report = node.cli(&[&["import", &url][..], flags].concat()).unwrap();
        assert_says(&report, &[user, events, "timeout \"300\"", "password", "cached scripts"]);
        assert!(!["retired", "hunter2", "#"].iter().any(|it| report.contains(it)), "{report}");
    }

    copied.iter().for_each(|line| drop(call(&mut node.resp(), line)));
    let report = node.cli(&["import", &url, "--verify"]).unwrap();
    assert_says(&report, &["not compared: the definition of user \"billing\""]);
    assert!(!report.contains(user) && !report.contains(events), "{report}");
}

#[needs("redis-7.0")]
#[test]
fn refused_commands_are_not_taken_for_empty_answers() {
    let renames = ["ACL", "CONFIG", "FUNCTION", "INFO", "SELECT"];
    let flags = Vec::from_iter(renames.iter().flat_map(|name| ["--rename-command", *name, ""]));
    let (server, (cluster, _)) = (Server::start(SYSTEM, &flags), start_cluster(1, &[]));
    let node = &cluster.nodes[0];
    // The operator has loaded the library that the source does not show.
    call(&mut node.resp(), LIBRARY);
    for flags in [&[][..], &["--verify"]] {
        let report = node.cli(&[&["import", &server.url(), "--scan"][..], flags].concat()).unwrap();
        let unknown = ["any users", "any settings", "any function libraries", "any keys in"];
        assert_says(&report, &unknown);
    }
    assert_eq!(call(&mut node.resp(), "FCALL f 0"), Value::Integer(42));
}

#[needs("redis-7.0")]
#[test]
fn libraries_are_listed_if_the_source_refuses_to_dump_them() {
    let (server, (cluster, _)) = (Server::start(SYSTEM, &[]), start_cluster(1, &[]));
    let (node, url) = (&cluster.nodes[0], server.url());
    server.run(&[LIBRARY, "ACL SETUSER default -function|dump"]);
    let error = node.cli(&["import", &url, "--scan", "--verify"]).unwrap_err();
    assert_says(&error, &["function library \"l\" is missing"]);
    node.cli(&["import", &url, "--scan"]).unwrap();
    assert_eq!(call(&mut node.resp(), "FCALL f 0"), Value::Integer(42));
}

#[needs("redis-7.0")]
#[test]
fn scan_without_info_finds_keys_beyond_the_clusters_databases() {
    let server = Server::start(SYSTEM, &["--databases", "20", "--rename-command", "INFO", ""]);
    let (cluster, _) = start_cluster(1, &[]);
    server.run(&["SELECT 17", "SET far v"]);
    let error = cluster.nodes[0].cli(&["import", &server.url(), "--scan"]).unwrap_err();
    assert_says(&error, &["key \"far\" in database 17"]);
}
