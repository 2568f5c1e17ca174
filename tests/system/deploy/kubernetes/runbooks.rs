//! The runbooks of docs/kubernetes.md, in one cluster.

use raftkv_test_support::process::wait_until;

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
        replace_volume(shell, &client);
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

fn replace_volume(shell: &Workstation<'_>, client: &Client) {
    shell.run("kubectl delete pvc/data-raftkv-0 pod/raftkv-0");
    wait_until("a new pod", || {
        !shell.run("kubectl get pod raftkv-0 --ignore-not-found").is_empty()
    });
    shell.wait_for_members("raftkv", 3);
    client.check_key(&addresses(3), "saved:raftkv:7001", "saved");
}
