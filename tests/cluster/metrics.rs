//! `/metrics`, the statistics of INFO, MONITOR and the election log, on real clusters.

use std::collections::BTreeMap;
use std::io::Write;
use std::process::{Command, Stdio};

use raftkv_test_support::process::client::{Value, http, http_get};
use raftkv_test_support::process::{Cluster, FORWARD, Node, assert_says, wait_for, wait_until};
use raftkv_test_support::test_each;

fn text(node: &Node) -> String {
    let (status, body) = wait_for("/metrics", || http_get(node.http, "/metrics").ok());
    assert_eq!(status, 200);
    String::from_utf8(body).unwrap()
}

/// Returns the samples by their name and labels, without the prefix.
pub(crate) fn parse(text: &str) -> BTreeMap<String, f64> {
    let lines = text.lines().filter(|line| !line.starts_with('#'));
    let samples = lines.map(|line| line.strip_prefix("raftkv_").unwrap().rsplit_once(' ').unwrap());
    samples.map(|(series, value)| (series.replace('"', ""), value.parse().unwrap())).collect()
}

pub(crate) fn scrape(node: &Node) -> BTreeMap<String, f64> {
    parse(&text(node))
}

/// Waits until each `series=value` of a space-separated list holds.
pub(crate) fn await_samples(node: &Node, expected: &str) {
    for (series, value) in expected.split(' ').map(|pair| pair.rsplit_once('=').unwrap()) {
        let what = format!("{series} to be {value} on {}", node.id);
        wait_until(&what, || scrape(node).get(series) == value.parse().ok().as_ref());
    }
}

/// Checks the syntax of the output, with `promtool` or with our own parser.
fn lint(checker: &str, text: &str) {
    if checker != "promtool" {
        return assert!(!parse(text).is_empty());
    }
    let mut command = Command::new("promtool");
    command.args(["check", "metrics"]).stdin(Stdio::piped()).stderr(Stdio::piped());
    let mut promtool = command.spawn().expect("promtool runs");
    promtool.stdin.take().unwrap().write_all(text.as_bytes()).unwrap();
    let output = promtool.wait_with_output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test_each("raftkv", "promtool")]
fn metrics_and_logs_follow_a_cluster_into_an_outage(checker: &str) {
    let mut cluster = Cluster::ready(3, &[]);
    let at = cluster.leader();
    let (next, last) = ((at + 1) % 3, (at + 2) % 3);
    let (leader, follower) = (&cluster.nodes[at], &cluster.nodes[next]);
    let (leader_id, follower_id) = (leader.id.clone(), follower.id.clone());
    let mut resp = leader.resp();
    for command in ["FLUSHALL", "SET k v", "GET k", "NOSUCH", "SAVE", "CONFIG RESETSTAT"] {
        resp.run(command);
    }
    resp.send(&["BLPOP", "list", "0"]).unwrap();
    let (status, backup) = http_get(leader.http, "/backup").unwrap();
    assert!(status == 200 && !backup.is_empty());
    await_samples(leader, "role{role=leader}=1 role{role=follower}=0 ready=1 voters=3 keys=1");
    await_samples(leader, "blocked_clients=1 commands_total{command=get}=1 keyspace_hits_total=1");
    await_samples(leader, "snapshots_total{kind=taken}=1 snapshot_duration_seconds_count=1");
    await_samples(leader, &format!("peer_lag_entries{{peer={follower_id}}}=0"));
    await_samples(follower, &format!("peer_up{{peer={leader_id}}}=1 has_leader=1 diverged=0"));
    await_samples(follower, "commit_duration_seconds_count=0 alarm{alarm=clock_skew}=0");
    for series in
        "fsync_duration_seconds_sum commit_duration_seconds_sum read_duration_seconds_sum \
        command_duration_seconds_sum elections_total leader_changes_total disk_available_bytes \
        memory_used_bytes last_backup_timestamp_seconds connected_clients{protocol=resp} \
        connected_clients{protocol=http} http_requests_total"
            .split(' ')
    {
        wait_for(series, || scrape(leader).get(series).copied().filter(|value| *value > 0.0));
    }
    assert!(!text(leader).contains("nosuch") && !text(leader).contains("expiry_timestamp"));
    assert!(!scrape(follower).contains_key("last_backup_timestamp_seconds"));
    lint(checker, &text(leader));
    leader.wait_for_log("starting an election: ");

    cluster.nodes[last].kill();
    cluster.nodes[at].kill();
    let survivor = &cluster.nodes[next];
    await_samples(survivor, "has_leader=0 ready=0 role{role=pre_candidate}=1");
    await_samples(survivor, &format!("peer_up{{peer={leader_id}}}=0"));
    lint(checker, &text(survivor));
    wait_for("the reason for the pre-vote", || {
        let log = survivor.log();
        let line = log.lines().rfind(|line| line.contains("starting a pre-vote: "))?;
        line.contains(&format!("from leader {leader_id}")).then_some(())
    });
}

#[test_each("raftkv", "promtool")]
fn node_that_waits_to_join_has_metrics(checker: &str) {
    let mut cluster = Cluster::stopped(1, &[]);
    let joiner = cluster.add_joiner(0, &[]);
    cluster.nodes[joiner].start();
    await_samples(&cluster.nodes[joiner], "loading=1 ready=0 has_leader=0");
    lint(checker, &text(&cluster.nodes[joiner]));
}

#[test]
fn forwarded_commands_and_their_keys_count_once() {
    let mut cluster = Cluster::ready(3, &[FORWARD]);
    let at = cluster.leader();
    let follower = &cluster.nodes[(at + 1) % 3];
    let mut resp = follower.resp();
    let script = "EVAL redis.call('get','k');redis.call('getset','new','v') 0";
    for command in
        ["FLUSHALL", "SET k v", "GET k", "GET none", "GETSET k w", script, "SET gone v PX 1"]
    {
        assert!(!matches!(resp.run(command), Value::Error(_)), "{command}");
    }
    assert_eq!(http_get(follower.http, "/kv/none").unwrap().0, 404);
    let info = wait_for("the expiry in INFO", || {
        let info = resp.run("INFO everything").text()?.to_owned();
        info.contains("expired_keys:1\r\n").then_some(info)
    });
    assert!(
        info.contains("cmdstat_getset:calls=1,usec=") && !info.contains("getset:calls=1,usec=0")
    );
    cluster.assert_converged();
    let all: Vec<_> = cluster.nodes.iter().map(scrape).collect();
    let sum = |series: &str| all.iter().filter_map(|samples| samples.get(series)).sum::<f64>();
    let counted = ["keyspace_hits_total", "keyspace_misses_total", "expired_keys_total"].map(sum);
    assert_eq!((counted, sum("commands_total{command=getset}")), ([3.0, 3.0, 1.0], 2.0));

    // A replay of the log counts nothing.
    let restarted = &mut cluster.nodes[(at + 1) % 3];
    restarted.restart();
    await_samples(restarted, "ready=1 keys=2 keyspace_hits_total=0");
    let info = restarted.run("INFO stats");
    assert!(info.text().unwrap().contains("expired_keys:0\r\n"));
}

#[test]
fn evictions_count_once_and_resetstat_clears_only_info() {
    let cluster = Cluster::ready(3, &[FORWARD]);
    let (leader, follower) = (&cluster.nodes[cluster.leader()], &cluster.nodes[cluster.follower()]);
    let await_info = |lines: &[&str]| {
        wait_for("the cache in INFO", || {
            let info = follower.run("INFO").text()?.to_owned();
            lines.iter().all(|line| info.lines().any(|it| it == *line)).then_some(())
        });
    };
    for command in ["CONFIG SET cache-prefixes page:", "SETRANGE page:1 2000000 x"] {
        assert!(!matches!(leader.run(command), Value::Error(_)), "{command}");
    }
    await_samples(follower, "cache_keys=1");
    let bytes = scrape(follower)["memory_cache_bytes"];
    assert!(bytes > 2e6, "{bytes}");
    await_info(&["cache_keys:1", &format!("used_memory_cache:{bytes}"), "evicted_keys:0"]);
    leader.run("CONFIG SET maxmemory 1mb");
    await_info(&["cache_keys:0", "used_memory_cache:0", "evicted_keys:1"]);
    for (node, total) in [(leader, 1), (follower, 0)] {
        node.run("CONFIG RESETSTAT");
        await_samples(node, &format!("evicted_keys_total={total}"));
    }
    await_info(&["evicted_keys:0"]);
}

#[test]
fn hash_fields_expire_without_access_and_show_in_info() {
    let cluster = Cluster::ready(3, &[FORWARD]);
    let mut resp = cluster.nodes[(cluster.leader() + 1) % 3].resp();
    resp.run("FLUSHALL");
    assert_eq!(resp.say("HSETEX stays EX 1000 FIELDS 1 a 1"), "1");
    resp.run("HSETEX gone PX 20 FIELDS 2 a 1 b 2");
    wait_for("the expiry in INFO", || {
        let info = resp.run("INFO").text()?.to_owned();
        let lines = ["expired_subkeys:2\r\n", "db0:keys=1,expires=0,avg_ttl=0,subexpiry=1\r\n"];
        lines.iter().all(|line| info.contains(line)).then_some(())
    });
    cluster.assert_converged();
}

#[test]
fn monitor_sees_scripts_and_http_until_it_loses_its_permission() {
    let cluster = Cluster::start(1, &[]);
    let node = &cluster.nodes[cluster.leader()];
    let mut admin = node.resp();
    let is_ok = |reply: Value| reply.text() == Some("OK");
    assert!(is_ok(admin.run("ACL SETUSER ops on >pw +monitor")));
    admin.run("ACL SETUSER app on >pw +get");
    let [mut revoked, mut demoted] = [(); 2].map(|()| {
        let mut monitor = node.resp();
        assert!(is_ok(monitor.run("AUTH ops pw")));
        monitor
    });
    assert!(is_ok(demoted.run("MONITOR")) && is_ok(demoted.run("AUTH app pw")));
    assert!(demoted.receive().is_err());

    assert!(is_ok(revoked.run("MONITOR")));
    admin.run("CONFIG SET slowlog-log-slower-than 0");
    admin.run("EVAL redis.call('SET','k','v') 0");
    assert_eq!(http(node.http, "PUT", "/kv/web", br#"{"value":"v"}"#).unwrap().0, 200);
    for expected in [r#"] "EVAL" "#, r#" [0 lua] "SET" "k" "v""#, r#"] "http.put" "/kv/web""#] {
        let line = revoked.receive().unwrap();
        assert!(line.text().unwrap().contains(expected), "{line:?}");
    }
    assert_says(&admin.say("SLOWLOG GET 1"), "http.put");
    admin.run("ACL SETUSER ops -monitor");
    admin.run("SET k secret");
    assert!(revoked.receive().is_err());
}

#[test]
fn metrics_answer_while_a_script_runs() {
    let cluster = Cluster::start(1, &["--script-time-limit-ms=60000"]);
    let node = &cluster.nodes[cluster.leader()];
    let mut resp = node.resp();
    resp.send(&["EVAL", "redis.call('ping') while true do end", "0"]).unwrap();
    await_samples(node, "commands_total{command=ping}=1 ready=1");
    assert_eq!(node.run("SCRIPT KILL").text(), Some("OK"));
    assert!(matches!(resp.receive().unwrap(), Value::Error(_)));
}

#[test]
fn node_that_cannot_check_credentials_yet_reports_only_its_readiness() {
    // Without a leader, it waits three election timeouts for its users.
    let mut cluster = Cluster::stopped(3, &["--requirepass=secret", "--election-timeout-ms=60s"]);
    let node = &mut cluster.nodes[0];
    node.start();
    await_samples(node, "loading=0 ready=0 has_leader=0");
    assert_eq!(scrape(node).len(), 3);
}
