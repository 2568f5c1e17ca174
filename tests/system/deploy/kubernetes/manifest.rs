//! The plain manifest, applied over the last one that was written by hand.

use std::process::Command;
use std::time::Duration;

use raftkv_test_support::process::wait_until;
use serde_json::Value;

use super::workstation::{Workstation, addresses, with_cluster};
use crate::deploy::client::Client;
use crate::deploy::documents::{checkout, output, text};
use crate::deploy::sandbox::Sandbox;

const RELEASED: &str = "97fd1d86:docs/deploy/kubernetes.yaml";
/// Longer than the timeout of the polls between nodes, as when the first DNS server is down.
const SLOW_LOOKUP: Duration = Duration::from_millis(2_200);

pub(in crate::deploy) fn run(sandbox: &Sandbox) {
    with_cluster(sandbox, |shell| {
        let old = output(Command::new("git").args(["show", RELEASED]).current_dir(checkout(".")));
        // The only image is that of the current version.
        let old = old.replace("raftkv:0.1.0", concat!("raftkv:", env!("CARGO_PKG_VERSION")));
        shell.run("mv docs/deploy/kubernetes.yaml new.yaml");
        std::fs::write(shell.directory.join("docs/deploy/kubernetes.yaml"), old).unwrap();
        sandbox.dns.set_delay(SLOW_LOOKUP);
        shell.follow("manifest");
        wait_for_reports(shell);
        sandbox.dns.set_delay(Duration::ZERO);
        let client = shell.client("certs/ca.pem", &shell.run("cat certs/password"));
        client.check_writes(&["raftkv:7001".into()], "old");

        shell.run("kubectl apply -f new.yaml");
        shell.wait_for_members("raftkv", 3);
        client.check_key(&addresses(3), "old:raftkv:7001", "old");
        assert_eq!(shell.run("kubectl exec raftkv-0 -- ls /etc/raftkv/tls | grep key"), "node.key");
        let annotations = &shell.get("pod raftkv-0")["metadata"]["annotations"];
        let [scheme, port, path] =
            ["scheme", "port", "path"].map(|it| text(&annotations[format!("prometheus.io/{it}")]));
        assert!(
            client.get(&format!("{scheme}://raftkv:{port}{path}")).unwrap().contains("raftkv_")
        );
        replace_leader(shell, &client);
        for count in [4, 3] {
            scale(shell, count);
            client.check_key(&addresses(count), "old:raftkv:7001", "old");
        }
    });
}

/// Waits until `raftkv cluster status` has the version of each node, which polls supply.
fn wait_for_reports(shell: &Workstation<'_>) {
    wait_until("the reports of all nodes", || {
        let status = shell.run("kubectl exec raftkv-0 -- raftkv cluster status --json || true");
        let status: Value = serde_json::from_str(&status).unwrap_or_default();
        (0..3).all(|at| status["members"][at]["version"].is_string())
    });
}

/// The leader's machine disappears. Its pod returns with the same volume and a new address.
fn replace_leader(shell: &Workstation<'_>, client: &Client) {
    let leader = client.leader("raftkv");
    shell.run(&format!("kubectl delete pod {leader} --force"));
    shell.wait_for_members("raftkv", 3);
    client.check_writes(&addresses(3), "replaced");
}

fn scale(shell: &Workstation<'_>, count: usize) {
    let members = (0..count).map(|n| format!("raftkv-{n}=raftkv-{n}.raftkv-peers:9001"));
    let members = members.collect::<Vec<_>>().join(",");
    shell.run(&format!(
        "kubectl patch configmap raftkv-members -p 'data: {{members: \"{members}\"}}'
         kubectl exec raftkv-0 -- raftkv cluster set-members {members}
         kubectl scale statefulset/raftkv --replicas={count}"
    ));
    shell.wait_for_members("raftkv", count);
}
