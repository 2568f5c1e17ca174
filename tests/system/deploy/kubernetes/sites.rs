//! Two releases as sites: a switch, upgrades, scaling and lost volumes in the exchanged roles.
//!
//! A namespace stands for each Kubernetes cluster.

use raftkv_test_support::process::{assert_says, wait_until};
use serde_json::Value;

use super::workstation::{Workstation, with_cluster};
use crate::deploy::documents::{items, manual_commands};
use crate::deploy::sandbox::Sandbox;

const UPGRADE: &str = "helm upgrade raftkv docs/deploy/helm --reuse-values --kube-context";

pub(in crate::deploy) fn run(sandbox: &Sandbox) {
    with_cluster(sandbox, |shell| {
        shell.run(
            "for site in west east; do
               kubectl create namespace $site
               kubectl config set-context $site --cluster test --user test --namespace $site
             done
             kubectl config use-context east",
        );
        shell.run(&manual_commands("install").replace("/helm", "/helm --set replicas=2"));
        shell.follow("standby");
        shell.run("kubectl config use-context west");
        shell.run(&format!("{UPGRADE} west --set replicas=2"));
        wait_for_roles(shell, "EEww");
        shell.run("kubectl exec raftkv-west-0 -- raftkv cluster switch-site west");
        shell.run(&format!("{UPGRADE} east; {UPGRADE} west"));
        wait_for_roles(shell, "eeWW");
        for change in ["east --set site.standby=true", "west --set site.name=north"] {
            assert_says(&shell.run(&format!("! {UPGRADE} {change} 2>&1")), "IDs cannot change");
        }
        // One new pod in the west has the claim of a removed member, and the other is empty.
        shell.run(&format!("{UPGRADE} west --set replicas=4; {UPGRADE} east --set replicas=3"));
        wait_for_roles(shell, "eeeWWWW");
        shell.run(&format!("{UPGRADE} west --set replicas=3; {UPGRADE} east --set replicas=2"));
        shell.run("kubectl --context east delete pvc,pods --all");
        shell.run("kubectl delete pvc/data-raftkv-west-1 pod/raftkv-west-1");
        shell.run("kubectl rollout status statefulset/raftkv-west");
        wait_for_roles(shell, "eeWWW");
    });
}

/// `expected` has the initial of each member's site, in upper case for a voter.
#[track_caller]
fn wait_for_roles(shell: &Workstation<'_>, expected: &str) {
    let role = |member: &Value| {
        let site = member["site"].as_str().filter(|_| member["health"] == "healthy")?;
        Some(if member["voter"] == true { site[..1].to_uppercase() } else { site[..1].to_owned() })
    };
    wait_until(&format!("the members {expected}"), || {
        let script = "kubectl exec raftkv-west-0 -- raftkv cluster status --json || true";
        let status: Value = serde_json::from_str(&shell.run(script)).unwrap_or_default();
        let roles: Option<String> = items(&status["members"]).iter().map(role).collect();
        roles.is_some_and(|it| it == expected)
    });
}
