//! A sharded release: installation, redirects, scaling, resharding, backup and restore.

use raftkv_test_support::process::{assert_says, wait_until};

use super::workstation::{Workstation, with_cluster};
use crate::deploy::client::Client;
use crate::deploy::documents::manual_commands;
use crate::deploy::sandbox::Sandbox;

const UPGRADE: &str = "helm upgrade raftkv docs/deploy/helm --reuse-values";

pub(in crate::deploy) fn run(sandbox: &Sandbox) {
    with_cluster(sandbox, |shell| {
        shell.run(&manual_commands("install shards").replace("shards=3", "shards=3,replicas=1"));
        let client = shell.client_of_release();
        call_each_shard(&client, "SET KEY saved", "OK");
        shell.follow("backup shards");
        call_each_shard(&client, "SET KEY later", "OK");
        for count in [1, 4] {
            let refusal = shell.run(&format!("! {UPGRADE} --set shards={count} 2>&1"));
            assert_says(&refusal, "shards cannot change from 3");
        }
        shell.run(&format!("{UPGRADE} --set replicas=2"));
        wait_for_voters(shell, 6);
        shell.follow("restore shards");
        wait_for_voters(shell, 6);
        call_each_shard(&client, "GET KEY", "saved");
    });
}

pub(in crate::deploy) fn reshard(sandbox: &Sandbox) {
    with_cluster(sandbox, |shell| {
        shell.follow("install");
        let client = shell.client_of_release();
        call_each_shard(&client, "SET KEY moved", "OK");
        assert_says(&shell.follow("reshard"), "resharded");
        call_each_shard(&client, "GET KEY", "moved");
        shell.run("helm uninstall raftkv; kubectl get secrets raftkv-password raftkv-ca");
        let read = || client.redis("raftkv-new:7001", "-c GET a");
        wait_until("the new release", || read().is_ok_and(|it| it == "moved"));
    });
}

fn call_each_shard(client: &Client, command: &str, expected: &str) {
    for key in ["a", "b", "c"] {
        let line = format!("-c {}", command.replace("KEY", key));
        wait_until(&line, || client.redis("raftkv:7001", &line).is_ok_and(|it| it == expected));
    }
}

fn wait_for_voters(shell: &Workstation<'_>, count: usize) {
    shell.run("kubectl rollout status statefulset -l raftkv/shard-of=raftkv");
    let status = "kubectl exec raftkv-s0-0 -- raftkv cluster status --json || true";
    wait_until("the voters", || shell.run(status).matches(r#""voter":true"#).count() == count);
}
