//! A real Prometheus scrapes two clusters: three open nodes, and one with TLS and a password.
//! It also scrapes a proxy of the first.

use std::path::Path;
use std::process::Command;

use raftkv_test_support::process::client::Value;
use raftkv_test_support::process::{
    Cluster, DEFAULT_TIMEOUT, Node, Port, cli, run_to_end, wait_for,
};

use super::files;
use super::prometheus::Prometheus;

const ADMIN_PASSWORD: &str = "the-administrator-password";
const SCRAPE_PASSWORD: &str = "the-scrape-password";

pub(super) fn run(cluster: &mut Cluster) {
    let dir = tempfile::tempdir().unwrap();
    let secured = start_secured(dir.path());
    let proxy = cluster.proxy(&[]);
    let proxy_job = format!(
        "  - job_name: proxies\n    static_configs:\n      - targets: [\"{}\"]\n",
        proxy.http
    );
    let config = config(cluster, &secured.nodes[0]) + &proxy_job;
    let prometheus = Prometheus::start(&config, dir.path());
    prometheus.wait_for("sum(up) == 5");
    let leader = cluster.leader();
    use_node(&cluster.nodes[leader]);
    for query in files::dashboard_queries() {
        prometheus.wait_for(&query);
    }
    // The scrape that has the snapshot also has all requests before it.
    prometheus.wait_for("raftkv_snapshots_total{cluster='dev', kind='taken'} > 0");
    prometheus.wait_for("raftkv_archived_index");
    every_named_metric_exists(&prometheus);
    println!("ok: Prometheus scrapes four nodes and a proxy, and every dashboard query has data");

    no_alert_is_pending(&prometheus);
    let survivor = cluster.nodes[leader].address(Port::Http).to_string();
    for offset in [1, 2] {
        cluster.nodes[(leader + offset) % 3].kill();
    }
    only_the_survivor_reports_no_leader(&prometheus, &survivor);
    cluster.start_all();
    prometheus.wait_for("sum(raftkv_has_leader) == 4 unless on () ALERTS{severity='critical'}");
    println!("ok: the no-leader alert fires without a majority, and clears with one");
}

/// Starts a node with TLS, scheduled backups and an archive, and creates the documented user on it.
fn start_secured(dir: &Path) -> Cluster {
    cli(&["certs", "--out", dir.to_str().unwrap(), "A=localhost"]).unwrap();
    std::fs::write(dir.join("password"), SCRAPE_PASSWORD).unwrap();
    let mut cluster = Cluster::stopped(1, &["--requirepass", ADMIN_PASSWORD, DEFAULT_TIMEOUT]);
    let node = &mut cluster.nodes[0];
    let paths = [("tls-cert-file", "A.pem"), ("tls-key-file", "A.key")];
    for (flag, name) in
        [paths, [("tls-ca-cert-file", "ca.pem"), ("backup-dir", "backups")]].concat()
    {
        node.add_flag(&format!("--{flag}={}", dir.join(name).display()));
    }
    node.add_flag("--backup-interval=1s");
    node.add_flag(&format!("--archive={}", dir.join("archive").display()));
    node.start();
    let create_user = files::code_block("text").replace("PASSWORD", SCRAPE_PASSWORD);
    let mut redis_cli = Command::new("redis-cli");
    redis_cli.args(["-h", "127.0.0.1", "-p", &node.resp.to_string(), "--tls", "--cacert"]);
    redis_cli.arg(dir.join("ca.pem")).args(create_user.split_whitespace());
    redis_cli.env("REDISCLI_AUTH", ADMIN_PASSWORD);
    wait_for("the scrape user", || (run_to_end(&mut redis_cli).stdout == b"OK\n").then_some(()));
    cluster
}

/// Returns the example configuration plus the documented job, with the test's targets.
fn config(open: &Cluster, secured: &Node) -> String {
    let with_targets = |yaml: &str, nodes: &[Node]| {
        let (before, rest) = yaml.split_once("targets: [").unwrap();
        let targets: Vec<_> = nodes.iter().map(|n| n.address(Port::Http).to_string()).collect();
        format!("{before}targets: {targets:?}{}", rest.split_once(']').unwrap().1)
    };
    let job = files::code_block("yaml").strip_prefix("scrape_configs:\n").unwrap();
    let config = with_targets(files::CONFIG, &open.nodes).replace("interval: 5s", "interval: 1s")
        + &with_targets(job, std::slice::from_ref(secured));
    assert_eq!(config.matches("targets:").count(), 2, "only the test's nodes may be scraped");
    config
}

/// Causes writes, reads, a failed and a rejected command, and a snapshot.
fn use_node(leader: &Node) {
    let mut client = leader.resp();
    for _ in 0..200 {
        assert!(matches!(client.call(&["INCR", "counter"]), Ok(Value::Integer(_))));
        assert_eq!(client.call(&["GET", "missing"]), Ok(Value::Null));
    }
    assert!(matches!(client.call(&["LPOP", "counter"]), Ok(Value::Error(_))));
    assert!(matches!(client.call(&["GET"]), Ok(Value::Error(_))));
    assert_eq!(client.call(&["SAVE"]), Ok(Value::Simple("OK".into())));
}

fn every_named_metric_exists(prometheus: &Prometheus) {
    let names = prometheus.api("label/__name__/values", &[]).to_string();
    let scraped = files::metric_names(&names);
    files::assert_documented(&scraped);
    for text in [files::PAGES, files::ALERTS, files::DASHBOARD] {
        let mut named = files::metric_names(text);
        // This metric needs a standby site, so the cluster tests cover it instead.
        named.remove("raftkv_standby_lag_seconds");
        // This metric has a series only for a command that has panicked.
        named.remove("raftkv_command_panics_total");
        let missing: Vec<_> = named.difference(&scraped).collect();
        assert!(missing.is_empty(), "no node exports {missing:?}");
    }
}

fn no_alert_is_pending(prometheus: &Prometheus) {
    prometheus.evaluate_rules();
    // These describe the machine that runs the test, whose disk may really be full or slow.
    let of_machine = ["RaftkvDiskLow", "RaftkvSlowFsync", "RaftkvSlowCommits"];
    let mut alerts = prometheus.alerts();
    alerts.retain(|alert| !of_machine.iter().any(|name| alert["labels"]["alertname"] == *name));
    assert!(alerts.is_empty(), "alerts on healthy clusters: {alerts:#?}");
}

fn only_the_survivor_reports_no_leader(prometheus: &Prometheus, survivor: &str) {
    prometheus.wait_for("ALERTS{alertname='RaftkvNoLeader', alertstate='firing'}");
    prometheus.wait_for("count(ALERTS{alertname='RaftkvNodeDown'}) == 2");
    let mut alerts = prometheus.alerts();
    alerts.retain(|alert| alert["labels"]["alertname"] == "RaftkvNoLeader");
    let [alert] = &alerts[..] else { panic!("expected one alert: {alerts:#?}") };
    assert_eq!(alert["labels"]["cluster"], "dev");
    assert_eq!(alert["annotations"]["summary"], format!("{survivor} knows no leader"));
}
