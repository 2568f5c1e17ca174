//! The runbooks of docs/operate/kubernetes.md, in one cluster.

use raftkv_test_support::process::{assert_says, wait_until};

use super::workstation::{Workstation, addresses, with_cluster};
use crate::deploy::client::Client;
use crate::deploy::documents::manual_commands;
use crate::deploy::sandbox::Sandbox;

const SERVICE: &str = "raftkv:7001";

pub(in crate::deploy) fn run(sandbox: &Sandbox) {
    with_cluster(sandbox, |shell| {
        shell.follow("install");
        let client = shell.client_of_release();
        client.check_writes(&[SERVICE.into()], "saved");
        shell.follow("backup");
        // The backup now has an outdated password, and the upgrades below must keep the new one.
        let client = rotate_password(shell, &client);
        restore(shell, &client);
        replace_volumes(shell, "raftkv-0");
        shell.wait_for_members("raftkv", 3);
        lose_quorum(shell, &client);
    });
}

fn rotate_password(shell: &Workstation<'_>, old: &Client) -> Client {
    let add = manual_commands("credentials") + &manual_commands("add password");
    shell.run(&(add + "echo $new > new"));
    let new = shell.client("ca.pem", &shell.run("cat new"));
    for client in [old, &new] {
        client.check_key(&addresses(3), "saved:raftkv:7001", "saved");
    }
    shell.run(&format!("new=$(cat new)\n{}", manual_commands("store password")));
    shell.run("helm upgrade raftkv docs/deploy/helm --reuse-values; helm rollback raftkv");
    shell.run(&(manual_commands("credentials") + "test $password = $(cat new)"));
    new.check_writes(&addresses(3), "later");
    assert!(old.redis(SERVICE, "GET k").unwrap().starts_with("NOAUTH"));
    new
}

fn restore(shell: &Workstation<'_>, client: &Client) {
    assert_eq!(client.redis(SERVICE, "FLUSHALL").unwrap(), "OK");
    for block in ["stop", "restore", "start"] {
        shell.follow(block);
    }
    shell.wait_for_members("raftkv", 3);
    client.check_key(&addresses(3), "saved:raftkv:7001", "saved");
    assert_eq!(client.redis(SERVICE, "DBSIZE").unwrap(), "1");
}

fn replace_volumes(shell: &Workstation<'_>, pods: &str) {
    let each = |kind: &str| pods.split(' ').map(|it| format!(" {kind}{it}")).collect::<String>();
    shell.run(&format!("kubectl delete{}{}", each("pvc/data-"), each("pod/")));
    for pod in pods.split(' ') {
        let phase =
            format!("kubectl get pod {pod} --ignore-not-found -o jsonpath={{.status.phase}}");
        wait_until("a new pod", || shell.run(&phase) == "Running");
    }
}

/// The two empty pods must not found a cluster, or the survivor's data would not be the only one.
fn lose_quorum(shell: &Workstation<'_>, client: &Client) {
    client.check_writes(&addresses(3), "survives");
    replace_volumes(shell, "raftkv-0 raftkv-1");
    assert!(client.get("https://raftkv-0.raftkv-peers:8001/readyz").is_err());
    shell.follow("stop");
    assert_says(&shell.run("kubectl exec raftkv-2 -- raftkv recover || true"), "last");
    shell.follow("recover");
    shell.follow("start");
    shell.wait_for_members("raftkv", 3);
    client.check_key(&addresses(3), "survives:raftkv-0.raftkv-peers:7001", "survives");
}
