//! A release with a long name in another namespace, with cert-manager and Prometheus' objects.
//!
//! Neither operator runs. The test issues the certificates, and scrapes as the ServiceMonitor says.

use raftkv_test_support::process::wait_until;
use serde_json::json;

use super::control_plane::call;
use super::kubelet::selects;
use super::volumes::secret;
use super::workstation::{Workstation, with_cluster};
use crate::deploy::client::Client;
use crate::deploy::documents::{items, strings, text};
use crate::deploy::sandbox::Sandbox;

const RELEASE: &str = "2nd.release-whose-name-is-as-long-as-helm-will-permit";
const NAMESPACE: &str = "shop";
/// The IDs are such as OpenShift assigns, which the image does not know.
const VALUES: &str = "tls.certManager.enabled=true,metrics.serviceMonitor.enabled=true,\
    metrics.prometheusRule.enabled=true,podSecurityContext.runAsUser=650000,\
    podSecurityContext.runAsGroup=650000,podSecurityContext.fsGroup=650000";

pub(in crate::deploy) fn run(sandbox: &Sandbox) {
    with_cluster(sandbox, |shell| {
        define_operators_kinds();
        shell.run(&format!(
            "kubectl wait --for=condition=Established crd --all
             kubectl create namespace {NAMESPACE}
             kubectl label namespace {NAMESPACE} pod-security.kubernetes.io/enforce=restricted
             helm install {RELEASE} docs/deploy/helm --namespace {NAMESPACE} --set {VALUES}
             kubectl config set-context --current --namespace {NAMESPACE}"
        ));
        let name = shell.run("kubectl get statefulsets -o jsonpath={.items[0].metadata.name}");
        issue_certificates(shell);
        shell.wait_for_members(&name, 3);
        let keys = format!("kubectl exec {name}-1 -- grep -rl 'PRIVATE KEY' /etc/raftkv");
        assert_eq!(shell.run(&keys), "/etc/raftkv/tls/node.key");

        // The client is in the namespace `default`.
        let password = secret(NAMESPACE, &format!("{name}-password")).unwrap();
        let client = shell.client("certs/ca.pem", str::from_utf8(&password["password"]).unwrap());
        let service = format!("{name}.{NAMESPACE}");
        client.check_writes(&[format!("{service}:7001")], "first");
        let status = shell.run(&format!("kubectl exec {name}-0 -- raftkv cluster status --json"));
        let status: serde_json::Value = serde_json::from_str(&status).unwrap();
        let advertised = text(&status["members"][2]["resp"]).to_owned();
        client.check_writes(&[advertised], "second");
        scrape(shell, &name);
        renew_certificates(shell, &client, &service);
    });
}

fn define_operators_kinds() {
    for (group, kind) in [
        ("cert-manager.io", "Certificate"),
        ("cert-manager.io", "Issuer"),
        ("monitoring.coreos.com", "ServiceMonitor"),
        ("monitoring.coreos.com", "PrometheusRule"),
    ] {
        let plural = kind.to_lowercase() + "s";
        let any = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
        let version = json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": any}});
        let names = json!({"kind": kind, "plural": plural});
        let definition = json!({
            "metadata": {"name": format!("{plural}.{group}")},
            "spec": {"group": group, "scope": "Namespaced", "names": names, "versions": [version]},
        });
        call("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", &definition)
            .unwrap();
    }
}

/// Writes a Secret with a new key for each Certificate of a node.
fn issue_certificates(shell: &Workstation<'_>) {
    let certificates = shell.get("certificates");
    let specs = items(&certificates["items"]).iter().map(|certificate| &certificate["spec"]);
    for spec in specs.filter(|spec| spec["isCA"] != true) {
        shell.get(&format!("issuer {}", text(&spec["issuerRef"]["name"])));
        let node = text(&spec["uris"][0]).strip_prefix("urn:raftkv:node:").unwrap();
        let (hosts, name) = (strings(&spec["dnsNames"]).join(","), text(&spec["secretName"]));
        shell.run(&format!(
            "raftkv certs --out certs --renew {node}={hosts}
             kubectl create secret generic {name} --from-file=ca.crt=certs/ca.pem \
               --from-file=tls.crt=certs/{node}.pem --from-file=tls.key=certs/{node}.key \
               --dry-run=client -o yaml | kubectl apply -f -"
        ));
    }
}

fn scrape(shell: &Workstation<'_>, name: &str) {
    let (monitor, services) = (shell.get(&format!("servicemonitor {name}")), shell.get("services"));
    let labels = &monitor["spec"]["selector"]["matchLabels"];
    let selected: Vec<_> =
        items(&services["items"]).iter().filter(|it| selects(labels, it)).collect();
    let [service] = selected[..] else { panic!("expected one Service: {selected:?}") };
    let endpoint = &monitor["spec"]["endpoints"][0];
    let port = items(&service["spec"]["ports"]).iter().find(|it| it["name"] == endpoint["port"]);
    let [ca, token] =
        [&endpoint["tlsConfig"]["ca"]["secret"], &endpoint["authorization"]["credentials"]]
            .map(|it| secret(NAMESPACE, text(&it["name"])).unwrap()[text(&it["key"])].clone());
    std::fs::write(shell.directory.join("scrape.pem"), ca).unwrap();
    assert!(token.starts_with(b"raftkv-metrics:"), "the administrator's password is exposed");
    let pod = shell.get(&format!("pod {name}-2"));
    let metrics = shell.run(&format!(
        "curl -fsS --cacert scrape.pem --oauth2-bearer {} --connect-to ::{}: {}://{}:{}{}",
        String::from_utf8(token).unwrap(),
        text(&pod["status"]["podIP"]),
        text(&endpoint["scheme"]),
        text(&endpoint["tlsConfig"]["serverName"]),
        port.unwrap()["port"],
        text(&endpoint["path"]),
    ));
    assert!(metrics.contains("raftkv_ready 1"), "{metrics}");
}

/// A node serves its new certificate, although nothing restarts it.
fn renew_certificates(shell: &Workstation<'_>, client: &Client, service: &str) {
    issue_certificates(shell);
    let pod = shell.run("kubectl get pods -o jsonpath={.items[0].metadata.name}");
    let key = shell.run(&format!(
        "openssl pkey -in certs/{pod}.key -pubout -outform der | openssl sha256 -binary | base64"
    ));
    let request = format!("curl -fsk --pinnedpubkey sha256//{key} https://{service}:8001/livez");
    wait_until("the new certificate", || client.run(&request).is_ok());
    client.check_writes(&[format!("{service}:7001")], "renewed");
}
