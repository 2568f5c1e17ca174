//! The README's tour, against a cluster that uses TLS on all ports.

use std::net::TcpStream;
use std::process::Command;

use raftkv_test_support::process::{
    Cluster, Process, cli, free_port, program, run_to_end, wait_for,
};

const README: &str = include_str!("../../../README.md");
/// With `--no-raw`, redis-cli prints to a pipe what it would print to a terminal.
const CLIENTS: &str = r#"
redis-cli() {
    [ "$2" = "$PROXY" ] || set -- --tls --cacert ca.pem "$@"
    command redis-cli --no-raw "$@"
}
curl() { command curl --cacert ca.pem "${@/#http:/https:}"; }
"#;

/// Runs the tour with node A as the leader, until the tour kills it.
pub(super) fn run(mut cluster: Cluster) {
    let dir = cluster.dir().to_str().unwrap().to_owned();
    cli(&["certs", "--out", &dir, "A=127.0.0.1", "B=127.0.0.1", "C=127.0.0.1"]).unwrap();
    cluster.nodes[0].add_flag("--priority=1");
    for node in &mut cluster.nodes {
        node.add_flag(&format!("--tls-ca-cert-file={dir}/ca.pem"));
        node.add_flag(&format!("--tls-cert-file={dir}/{}.pem", node.id));
        node.add_flag(&format!("--tls-key-file={dir}/{}.key", node.id));
    }
    cluster.start_all();
    let (proxy_port, mut proxy) = (free_port(), Command::new(program()));
    proxy.args(["proxy", "--log=warn", "--cacert=ca.pem", &format!("--listen={proxy_port}")]);
    proxy.args(cluster.nodes.iter().map(|node| format!("127.0.0.1:{}", node.resp)));
    let _proxy = Process::spawn(proxy.current_dir(&dir));
    wait_for("the proxy", || TcpStream::connect(("127.0.0.1", proxy_port)).ok());
    let shell = |script: &str| {
        let mut bash = Command::new("bash");
        bash.env("PROXY", proxy_port.to_string());
        let output = run_to_end(bash.args(["-c", &format!("{CLIENTS}{script}")]).current_dir(&dir));
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    let tour = README.split("\n## ").find(|section| section.starts_with("Tour")).unwrap();
    let mut leaders = &cluster.nodes[..1];
    for step in tour.split("```sh\n").skip(1) {
        // The follower redirects only once it knows the leader.
        let is_ready = |port| shell(&format!("curl -fs http://127.0.0.1:{port}/readyz"));
        wait_for("a leader that B follows", || {
            let ready = is_ready(cluster.nodes[1].http);
            leaders.iter().find(|node| ready.contains(&format!(r#""leader":"{}""#, node.id)))
        });
        let [a, b] = [0, 1].map(|at| &cluster.nodes[at]);
        let ports = [(7000, proxy_port), (7001, a.resp), (7002, b.resp), (8001, a.http)];
        let step = ports.iter().fold(step.to_owned(), |text, (shown, real)| {
            let text = text.replace(&format!("-p {shown} "), &format!("-p {real} "));
            text.replace(&format!("1:{shown}"), &format!("1:{real}"))
        });
        let (script, rest) = step.split_once("```").unwrap();
        let expected = rest.strip_prefix("\n```text\n").and_then(|it| it.split("```").next());
        assert_eq!(without_version(&shell(script)), without_version(expected.unwrap_or_default()));
        if script.contains("kill -9 ") {
            leaders = &cluster.nodes[1..];
        }
    }
    assert!(cluster.nodes[0].ended().is_some(), "the tour has not killed the arm64 node");
}

/// Removes the version of a key, which differs from run to run.
fn without_version(output: &str) -> String {
    let Some((before, after)) = output.split_once(r#""version":"#) else { return output.into() };
    format!("{before}{}", after.trim_start_matches(|it: char| it.is_ascii_digit()))
}
