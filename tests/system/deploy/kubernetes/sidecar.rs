//! The application of docs/operate/kubernetes.md, whose sidecar is the proxy.

use raftkv_test_support::process::wait_until;

use super::kubelet::is_ready;
use super::workstation::with_cluster;
use crate::deploy::documents::text;
use crate::deploy::sandbox::Sandbox;

/// Counts on one connection until the file `stop` exists. Its input is a pipe, so that the test
/// decides when it ends.
const COUNT: &str = r#"
(while [ ! -e stop ]; do echo INCR count; sleep 0.05; done) |
  kubectl exec -i $pod -- sh -c 'redis-cli --no-auth-warning -u $REDIS_URL' > replies 2>&1 &
until [ -s replies ]; do sleep 0.1; done
kubectl rollout restart statefulset/raftkv
kubectl rollout status statefulset/raftkv
touch stop
wait
seq $(wc -l < replies) | diff - replies"#;

pub(in crate::deploy) fn run(sandbox: &Sandbox) {
    with_cluster(sandbox, |shell| {
        shell.follow("install");
        shell.follow("sidecar");
        let pod = || shell.get("pods -l app=application")["items"][0].take();
        let name = text(&pod()["metadata"]["name"]).to_owned();
        shell.run(&format!("pod={name}{COUNT}"));

        shell.follow("stop");
        wait_until("the application to be not ready", || !is_ready(&pod()));
        shell.follow("start");
        wait_until("the application to be ready", || is_ready(&pod()));
    });
}
