//! The operator's shell, with `helm`, `kubectl`, `raftkv` and a copy of `docs/deploy`.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::Ordering;

use raftkv_test_support::process::{program, wait_until};
use serde_json::Value;

use super::control_plane::ControlPlane;
use super::kubelet::Kubelet;
use crate::deploy::client::Client;
use crate::deploy::documents::{checkout, installed, items, manual_commands, output, text};
use crate::deploy::sandbox::Sandbox;

/// `kubectl exec [-i] POD -- COMMAND` would need a real kubelet.
const KUBECTL: &str = r#"
kubectl() {
  if [ "$1" != exec ]; then command kubectl "$@"; return; fi
  local namespace=$(command kubectl config view --minify -o jsonpath={..namespace})
  if [ "$2" = -i ]; then sh "$ENTRANCES/$3.${namespace:-default}" "${@:5}"
  else sh "$ENTRANCES/$2.${namespace:-default}" "${@:4}" </dev/null; fi
}"#;

pub(super) struct Workstation<'a> {
    kubelet: &'a Kubelet<'a>,
    kubeconfig: PathBuf,
    pub(super) directory: PathBuf,
}

/// Runs a case against a new Kubernetes cluster.
pub(super) fn with_cluster(sandbox: &Sandbox, case: impl FnOnce(&Workstation<'_>)) {
    let (kubelet, plane) = (Kubelet::new(sandbox), ControlPlane::start(sandbox));
    std::thread::scope(|scope| {
        let (kubeconfig, directory) = (plane.kubeconfig(), sandbox.new_directory());
        let workstation = Workstation { kubelet: &kubelet, kubeconfig, directory };
        scope.spawn(|| kubelet.run());
        symlink(program(), workstation.directory.join("raftkv")).unwrap();
        workstation.run(&format!("mkdir docs; cp -r '{}' docs", checkout("docs/deploy").display()));
        // The API server then refuses any pod with more privileges.
        workstation
            .run("kubectl label namespace default pod-security.kubernetes.io/enforce=restricted");
        case(&workstation);
    });
}

impl Workstation<'_> {
    /// Runs a script, and returns its output.
    #[track_caller]
    pub(super) fn run(&self, script: &str) -> String {
        let path = [&installed("helm"), &installed("kubernetes"), &self.directory];
        let path = path.map(|it| it.display().to_string()).join(":") + ":/usr/sbin:/usr/bin:/bin";
        let mut shell = Command::new("timeout");
        shell.args(["300", "bash", "-euo", "pipefail", "-c", &format!("{KUBECTL}\n{script}")]);
        shell.env_clear().env("PATH", path).env("KUBECONFIG", &self.kubeconfig);
        shell.env("HOME", &self.directory).env("ENTRANCES", &self.kubelet.entrances);
        output(shell.current_dir(&self.directory))
    }

    /// Runs a block of the manual.
    #[track_caller]
    pub(super) fn follow(&self, block: &str) -> String {
        self.run(&manual_commands(block))
    }

    #[track_caller]
    pub(super) fn get(&self, what: &str) -> Value {
        serde_json::from_str(&self.run(&format!("kubectl get {what} -o json"))).unwrap()
    }

    /// Returns a client with a CA file of this directory, and the password.
    pub(super) fn client(&self, ca_file: &str, password: &str) -> Client {
        let [ca, file] = [ca_file, "client-password"].map(|it| self.directory.join(it));
        fs::write(&file, password).unwrap();
        Client::new(self.kubelet.sandbox, &ca, &file)
    }

    /// Returns a client of the release `raftkv`, with the credentials that the manual fetches.
    pub(super) fn client_of_release(&self) -> Client {
        self.client("ca.pem", &self.run(&(manual_commands("credentials") + "echo $password")))
    }

    /// Waits until the first `count` pods are ready, and are the voters and the only members.
    #[track_caller]
    pub(super) fn wait_for_members(&self, name: &str, count: usize) {
        self.run(&format!("kubectl rollout status statefulset/{name}"));
        let expected: Vec<_> = (0..count).map(|ordinal| format!("{name}-{ordinal}")).collect();
        wait_until(&format!("the members {expected:?}"), || {
            let script = format!("kubectl exec {name}-0 -- raftkv cluster status --json || true");
            let status: Value = serde_json::from_str(&self.run(&script)).unwrap_or_default();
            let members = items(&status["members"]);
            members.iter().map(|it| text(&it["id"])).eq(&expected)
                && members.iter().all(|it| it["voter"] == true && it["ready"] == true)
        });
    }
}

impl Drop for Workstation<'_> {
    fn drop(&mut self) {
        self.kubelet.has_case_failed.store(std::thread::panicking(), Ordering::Relaxed);
        self.kubelet.should_stop.store(true, Ordering::Relaxed);
    }
}

/// Returns the Redis addresses of the first pods of the StatefulSet `raftkv`.
pub(super) fn addresses(count: usize) -> Vec<String> {
    (0..count).map(|ordinal| format!("raftkv-{ordinal}.raftkv-peers:7001")).collect()
}
