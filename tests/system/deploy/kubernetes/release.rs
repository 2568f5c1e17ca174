//! A release with the default values: installation, upgrades, scaling and reinstallation.

use raftkv_test_support::process::wait_until;
use serde_json::Value;

use super::workstation::{Workstation, addresses, with_cluster};
use crate::deploy::client::Client;
use crate::deploy::documents::items;
use crate::deploy::sandbox::Sandbox;

const UPGRADE: &str = "helm upgrade raftkv docs/deploy/helm --reuse-values";

pub(in crate::deploy) fn run(sandbox: &Sandbox) {
    with_cluster(sandbox, |shell| {
        shell.follow("install");
        let client = shell.client_of_release();
        client.check_writes(&["raftkv:7001".into()], "first");
        client.check_protected("raftkv.default.svc.cluster.local");
        let keys = "kubectl exec raftkv-1 -- grep -rl 'PRIVATE KEY' /etc/raftkv";
        assert_eq!(shell.run(keys), "/etc/raftkv/tls/node.key");

        let generated = secrets(shell);
        scale(shell, &client);
        assert!(secrets(shell) == generated, "an upgrade changed a Secret");
        upgrade_without_the_first_pod(shell);
        renew_certificates(shell, &client);

        shell.run("helm uninstall raftkv; kubectl wait --for=delete pods --all --timeout=60s");
        shell.follow("install");
        client.check_key(&addresses(3), "first:raftkv:7001", "first");
    });
}

fn secrets(shell: &Workstation<'_>) -> Vec<Value> {
    let list = shell.get("secrets raftkv-password raftkv-ca raftkv-tls");
    items(&list["items"]).iter().map(|secret| secret["data"].clone()).collect()
}

fn scale(shell: &Workstation<'_>, client: &Client) {
    let first_pod = || shell.get("pod raftkv-0")["metadata"]["uid"].clone();
    let before = first_pod();
    shell.follow("scale");
    shell.wait_for_members("raftkv", 5);
    client.check_key(&addresses(5), "first:raftkv:7001", "first");
    // Each step down loses the old quorum, and each step up finds the claims of removed members.
    for (step, count) in [2, 5, 1, 3].into_iter().enumerate() {
        shell.run(&format!("{UPGRADE} --set replicas={count}"));
        shell.wait_for_members("raftkv", count);
        client.check_writes(&addresses(count), &format!("step{step}"));
    }
    shell.run("helm rollback raftkv");
    shell.wait_for_members("raftkv", 1);
    shell.run(&format!("{UPGRADE} --set replicas=3"));
    shell.wait_for_members("raftkv", 3);
    client.check_key(&addresses(3), "first:raftkv:7001", "first");
    assert_eq!(first_pod(), before, "scaling restarted a pod");
}

/// The hook refuses until it is overridden. It then adds the pod's node again.
fn upgrade_without_the_first_pod(shell: &Workstation<'_>) {
    shell.run("kubectl exec raftkv-1 -- raftkv cluster remove raftkv-0");
    shell.run(&format!("! {UPGRADE} --timeout 10s"));
    wait_until("a refusal", || shell.get("job raftkv-set-members")["status"]["failed"].is_u64());
    shell.run(&format!("{UPGRADE} --set allowQuorumLoss=true"));
    shell.wait_for_members("raftkv", 3);
    shell.run(&format!("{UPGRADE} --set allowQuorumLoss=false"));
}

/// The pods restart with new certificates, which the client's CA still verifies.
fn renew_certificates(shell: &Workstation<'_>, client: &Client) {
    let certificate = || shell.run("kubectl exec raftkv-0 -- cat /etc/raftkv/tls/node.pem");
    let before = certificate();
    shell.run(&format!("{UPGRADE} --set tls.generation=2"));
    shell.wait_for_members("raftkv", 3);
    assert_ne!(certificate(), before);
    client.check_writes(&addresses(3), "renewed");
}
