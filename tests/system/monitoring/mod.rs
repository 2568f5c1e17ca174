//! Monitoring tests: the files in `docs/monitoring`, and the manual's pages, against real nodes.
//!
//! ```text
//! cargo test --test system -- monitoring --all
//! ```
//!
//! A plain `cargo test` only compares the documentation with the metrics and alerts. `--all` needs
//! curl, redis-cli, and Debian's prometheus and prometheus-redis-exporter.

mod files;
mod prometheus;
mod scrape;
mod tools;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::process::ExitCode;

use raftkv_test_support::command_line::{self, Parser};
use raftkv_test_support::process::client::http_get;
use raftkv_test_support::process::{Cluster, Port};

const USAGE: &str = "\
usage: cargo test --test system -- monitoring [OPTIONS]

  --all                 also run promtool, Prometheus and the Redis exporter
";

pub(crate) fn main() -> ExitCode {
    command_line::run(Parser::new("monitoring", USAGE.into()).wants_all(), |all| {
        let mut cluster = Cluster::start(3, &[]);
        let (leader, follower) = (cluster.leader(), cluster.follower());
        cluster.assert_converged();
        let proxy = cluster.proxy(&[]);
        let [first, second] = [leader, follower].map(|at| cluster.nodes[at].address(Port::Http));
        let expositions = [first, second, proxy.http].map(exposition);
        every_alert_is_documented_and_tested();
        expositions.iter().for_each(|text| every_exported_metric_is_documented(text));
        println!("ok: the metrics and alerts are documented");
        if all {
            tools::promtool_accepts(&expositions);
            println!("ok: promtool accepts the metrics, the configuration and the alert cases");
            for at in [leader, follower] {
                tools::redis_exporter_scrapes(&cluster.nodes[at], cluster.dir());
            }
            println!("ok: the Redis exporter scrapes a leader and a follower");
            scrape::run(&mut cluster);
        }
        ExitCode::SUCCESS
    })
}

fn exposition(address: SocketAddr) -> String {
    let (status, body) = http_get(address, "/metrics").unwrap();
    assert_eq!(status, 200);
    String::from_utf8(body).unwrap()
}

fn every_alert_is_documented_and_tested() {
    let defined = files::values_of("- alert: ", files::ALERTS);
    assert!(!defined.is_empty());
    assert_eq!(files::table_keys("Raftkv"), defined, "the alerts in docs/reference/alarms.md");
    assert_eq!(files::values_of("- name: ", files::ALERT_CASES), defined, "the alert cases");
}

fn every_exported_metric_is_documented(exposition: &str) {
    let samples = exposition.lines().filter(|line| !line.starts_with('#'));
    let exported: BTreeSet<_> = samples.flat_map(files::metric_names).collect();
    assert!(!exported.is_empty(), "no metrics in:\n{exposition}");
    files::assert_documented(&exported);
}
