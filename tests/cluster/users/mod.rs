//! Passwords and ACLs on real clusters.

mod client_control;
mod coverage;
mod documents;
mod key_names;
mod lifecycle;
mod paths;
mod peers;
mod reports;
mod retries;
mod revocation;
mod rollback;
mod stale;

use base64::Engine;
use raftkv_test_support::process::client::{Http, Resp};
use raftkv_test_support::process::{Cluster, Node, Port, TIMEOUT, wait_for};

const PASSWORD: &str = "s3same-0f-default";
const REQUIREPASS: &str = "--requirepass=s3same-0f-default";

/// Sends each line `command => start of the reply`.
#[track_caller]
fn converse(resp: &mut Resp, script: &str) {
    for (line, expected) in script.lines().filter_map(|line| line.trim().split_once(" => ")) {
        let reply = resp.say(line);
        assert!(reply.starts_with(expected), "{line}: {reply}");
    }
}

/// Connects and authenticates, waiting for a node that is loading.
fn log_in(node: &Node, credentials: &str) -> Resp {
    wait_for("a node that has its users", || {
        let mut resp = node.resp();
        let reply = resp.say(&format!("AUTH {credentials}"));
        assert!(reply == "OK" || reply.starts_with("LOADING"), "{credentials}: {reply}");
        (reply == "OK").then_some(resp)
    })
}

/// Returns the position of the leader, once it takes writes.
fn leader(cluster: &Cluster, credentials: &str) -> usize {
    wait_for("a leader", || {
        cluster.nodes.iter().position(|node| {
            let mut resp = node.is_running().then(|| log_in(node, credentials));
            resp.as_mut().is_some_and(|resp| {
                resp.say("INFO raftkv").contains("role:leader") && resp.say("DEL none") == "0"
            })
        })
    })
}

fn basic(credentials: &str) -> String {
    format!("Basic {}", base64::engine::general_purpose::STANDARD.encode(credentials))
}

/// Sends `METHOD path [body]`. An empty `authorization` sends no such header.
fn request(node: &Node, authorization: &str, line: &str) -> (u16, String) {
    let mut words = line.splitn(3, ' ');
    let [method, path, body] = std::array::from_fn(|_| words.next().unwrap_or_default());
    let header = format!("Authorization: {authorization}");
    let headers =
        [&["Connection: close"][..], &[&*header][..usize::from(!authorization.is_empty())]];
    let mut http = Http::connect_within(node.address(Port::Http), TIMEOUT).unwrap();
    let (status, body) = http.call(method, path, &headers.concat(), body.as_bytes()).unwrap();
    (status, String::from_utf8_lossy(&body).into_owned())
}
