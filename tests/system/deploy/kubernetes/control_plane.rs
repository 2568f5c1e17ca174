//! etcd, the API server and the workload controllers, on the sandbox's loopback interface.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use raftkv_test_support::process::client::http;
use raftkv_test_support::process::wait_until;
use serde_json::{Value, json};

use crate::deploy::documents::{installed, output, read};
use crate::deploy::sandbox::Sandbox;

/// The port of `kubectl proxy`, which needs neither TLS nor a token.
const PROXY_PORT: u16 = 8080;
const ETCD: &str = "etcd --listen-client-urls http://127.0.0.1:2379 \
    --advertise-client-urls http://127.0.0.1:2379 --listen-peer-urls http://127.0.0.1:2380";
const API_SERVER: &str = "kube-apiserver --etcd-servers http://127.0.0.1:2379 --cert-dir . \
    --bind-address 127.0.0.1 --advertise-address 127.0.0.1 --endpoint-reconciler-type none \
    --service-cluster-ip-range 10.89.0.0/24 --token-auth-file tokens \
    --service-account-issuer https://127.0.0.1 --service-account-key-file accounts.key \
    --service-account-signing-key-file accounts.key";
const CONTROLLERS: &str = "kube-controller-manager --kubeconfig kubeconfig --secure-port 0 \
    --leader-elect=false --controllers \
    statefulset,deployment,replicaset,job,garbagecollector,serviceaccount,pvc-protection";

pub(super) struct ControlPlane {
    directory: PathBuf,
    processes: Vec<Child>,
}

impl ControlPlane {
    pub(super) fn start(sandbox: &Sandbox) -> Self {
        assert!(installed("kubernetes").exists(), "run .ci/install-kubernetes first");
        let mut plane = Self { directory: sandbox.new_directory(), processes: Vec::new() };
        let cluster = json!({
            "server": "https://127.0.0.1:6443",
            "certificate-authority": plane.directory.join("apiserver.crt"),
        });
        let kubeconfig = json!({
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": "test"}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        });
        fs::write(plane.kubeconfig(), kubeconfig.to_string()).unwrap();
        fs::write(plane.directory.join("tokens"), "test,test,1,system:masters\n").unwrap();
        let key = plane.directory.join("accounts.key");
        output(Command::new("openssl").args(["genrsa", "-out"]).arg(key));
        plane.spawn(ETCD);
        plane.spawn(API_SERVER);
        // The API server writes its key after its certificate, which the proxy needs.
        wait_until("the API server's key", || plane.directory.join("apiserver.key").exists());
        plane.spawn(&format!(
            "kubectl proxy --kubeconfig kubeconfig -p {PROXY_PORT} --accept-hosts ."
        ));
        wait_until("the API server", || {
            http(PROXY_PORT, "GET", "/readyz", b"").is_ok_and(|(status, _)| status == 200)
        });
        plane.spawn(CONTROLLERS);
        wait_until("the controllers", || {
            get("/api/v1/namespaces/default/serviceaccounts/default").is_some()
        });
        plane
    }

    pub(super) fn kubeconfig(&self) -> PathBuf {
        self.directory.join("kubeconfig")
    }

    fn spawn(&mut self, line: &str) {
        let (program, arguments) = line.split_once(' ').unwrap();
        let log = File::create(self.directory.join(program).with_extension("log")).unwrap();
        let mut command = Command::new(installed("kubernetes").join(program));
        command.args(arguments.split_whitespace()).env_clear().current_dir(&self.directory);
        self.processes.push(command.stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap());
    }
}

impl Drop for ControlPlane {
    fn drop(&mut self) {
        for process in &mut self.processes {
            if process.try_wait().is_ok_and(|status| status.is_some()) {
                print_logs(&self.directory);
            }
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

fn print_logs(directory: &Path) {
    let files = directory.read_dir().unwrap().map(|entry| entry.unwrap().path());
    for file in files.filter(|file| file.extension().is_some_and(|it| it == "log")) {
        eprintln!("{}: {}", file.display(), read(&file).lines().last().unwrap_or_default());
    }
}

/// Calls the API. Returns `None` if the object is gone, or has changed since it was read.
pub(super) fn call(method: &str, path: &str, body: &Value) -> Option<Value> {
    let body = if body.is_null() { String::new() } else { body.to_string() };
    let (status, answer) = http(PROXY_PORT, method, path, body.as_bytes()).unwrap();
    match status {
        200..300 => Some(serde_json::from_slice(&answer).unwrap()),
        404 | 409 => None,
        _ => panic!("{method} {path}: {status} {}", String::from_utf8_lossy(&answer)),
    }
}

pub(super) fn get(path: &str) -> Option<Value> {
    call("GET", path, &Value::Null)
}
