//! A release with an encrypted archive in a shared claim, which loses all its data volumes.

use raftkv_test_support::process::wait_until;

use super::workstation::{Workstation, addresses, with_cluster};
use crate::deploy::client::Client;
use crate::deploy::sandbox::Sandbox;

const PREPARE: &str = "
kubectl create secret generic archive --from-literal=key=$(openssl rand -hex 32)
kubectl create -f - <<END
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: archive}
spec: {accessModes: [ReadWriteMany], resources: {requests: {storage: 1Gi}}}
END";
const INSTALL: &str = "helm install raftkv docs/deploy/helm --set archive.existingClaim=archive,archive.keySecret=archive";
const UNINSTALL: &str = "helm uninstall raftkv
kubectl wait --for=delete pods --all --timeout=60s
kubectl delete pvc -l app.kubernetes.io/name=raftkv";

pub(in crate::deploy) fn run(sandbox: &Sandbox) {
    with_cluster(sandbox, |shell| {
        shell.run(PREPARE);
        shell.run(INSTALL);
        shell.wait_for_members("raftkv", 3);
        let client = shell.client_of_release();
        client.check_writes(&["raftkv:7001".into()], "archived");
        wait_for_upload(&client);

        shell.run(UNINSTALL);
        shell.run(INSTALL);
        wait_until("the nodes to say why they wait", || {
            let request = "curl -s --cacert ca.pem https://raftkv-0.raftkv-peers:8001/readyz";
            client.run(request).is_ok_and(|answer| answer.contains("--archive-restore"))
        });
        shell.run(UNINSTALL);
        shell.run(&format!("{INSTALL},archive.restore=true"));
        shell.wait_for_members("raftkv", 3);
        client.check_key(&addresses(3), "archived:raftkv:7001", "archived");
        undo(shell, &client);
        restore_by_hand(shell, &client);
    });
}

/// Waits until the archive has all that is committed now, and returns that index.
fn wait_for_upload(client: &Client) -> u64 {
    let url = format!("https://{}.raftkv-peers:8001/metrics", client.leader("raftkv"));
    let metric = |name: &str| {
        let metrics = client.get(&url).unwrap();
        metrics.lines().find_map(|line| line.strip_prefix(name)?.parse::<u64>().ok())
    };
    let index = metric("raftkv_commit_index ").unwrap();
    wait_until("the upload", || metric("raftkv_archived_index ") >= Some(index));
    index
}

fn undo(shell: &Workstation<'_>, client: &Client) {
    wait_for_upload(client);
    assert_eq!(client.redis("raftkv:7001", "FLUSHALL").unwrap(), "OK");
    wait_for_upload(client);
    shell.follow("undo");
    client.check_key(&addresses(3), "archived:raftkv:7001", "archived");
}

fn restore_by_hand(shell: &Workstation<'_>, client: &Client) {
    let index = wait_for_upload(client);
    assert_eq!(client.redis("raftkv:7001", "FLUSHALL").unwrap(), "OK");
    shell.follow("stop");
    shell.run(&format!(
        "for pod in raftkv-{{0..2}}; do kubectl exec $pod -- mv data old; done
         kubectl exec raftkv-0 -- sh -c 'raftkv restore $RAFTKV_ARCHIVE --to-index {index}'"
    ));
    shell.follow("start");
    shell.wait_for_members("raftkv", 3);
    client.check_key(&addresses(3), "archived:raftkv:7001", "archived");
}
