//! Starts a thread for each pod of the API server, and keeps the DNS records of its Services.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::Value;

use super::control_plane::get;
use super::pod;
use crate::deploy::dns::Records;
use crate::deploy::documents::{checkout, items, text};
use crate::deploy::image::Image;
use crate::deploy::sandbox::{GATEWAY, Sandbox};

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(super) struct Kubelet<'a> {
    pub(super) sandbox: &'a Sandbox,
    pub(super) image: Image,
    /// Has a directory for each claim, named by its UID.
    pub(super) claims: PathBuf,
    /// Has a script for each pod, which runs its arguments in the pod's container.
    pub(super) entrances: PathBuf,
    pub(super) should_stop: AtomicBool,
    /// Makes the pods print their logs when they stop.
    pub(super) has_case_failed: AtomicBool,
}

impl<'a> Kubelet<'a> {
    pub(super) fn new(sandbox: &'a Sandbox) -> Self {
        Self {
            sandbox,
            image: Image::build(sandbox, &checkout("docs/deploy/Dockerfile")),
            claims: sandbox.new_directory(),
            entrances: sandbox.new_directory(),
            should_stop: AtomicBool::new(false),
            has_case_failed: AtomicBool::new(false),
        }
    }

    pub(super) fn run(&self) {
        let (mut started, mut round) = (BTreeSet::new(), 0);
        std::thread::scope(|scope| {
            while !self.should_stop.load(Ordering::Relaxed) {
                let [pods, services] =
                    ["pods", "services"].map(|kind| get(&format!("/api/v1/{kind}")).unwrap());
                for pod in items(&pods["items"]) {
                    if started.insert(pod["metadata"]["uid"].to_string()) {
                        let pod = pod.clone();
                        scope.spawn(move || pod::run(self, &pod));
                    }
                }
                round += 1;
                let services = items(&services["items"]).iter();
                let records = services.flat_map(|it| records(it, items(&pods["items"]), round));
                self.sandbox.dns.set_all(records.collect());
                std::thread::sleep(POLL_INTERVAL);
            }
        });
    }
}

pub(super) fn selects(labels: &Value, object: &Value) -> bool {
    let has = |(key, value): (&String, &Value)| object["metadata"]["labels"][key] == *value;
    labels.as_object().is_some_and(|labels| labels.iter().all(has))
}

pub(super) fn is_ready(pod: &Value) -> bool {
    let is_ready = |it: &Value| it["type"] == "Ready" && it["status"] == "True";
    items(&pod["status"]["conditions"]).iter().any(is_ready)
        && pod["metadata"]["deletionTimestamp"].is_null()
}

fn records(service: &Value, pods: &[Value], round: usize) -> Records {
    let (name, namespace) = (&service["metadata"]["name"], &service["metadata"]["namespace"]);
    let (domain, spec) =
        (format!("{}.{}.svc.cluster.local", text(name), text(namespace)), &service["spec"]);
    let pods = pods.iter().filter(|pod| {
        pod["metadata"]["namespace"] == *namespace
            && selects(&spec["selector"], pod)
            && (is_ready(pod) || spec["publishNotReadyAddresses"] == true)
    });
    let endpoints: Vec<(&Value, Ipv4Addr)> = pods
        .filter_map(|pod| Some((pod, pod["status"]["podIP"].as_str()?.parse().ok()?)))
        .collect();
    if spec["clusterIP"] != "None" {
        // Like a cluster IP, the name leads to the pods in turn, and refuses connections if there
        // is no pod.
        let address = round.checked_rem(endpoints.len()).map_or(GATEWAY, |at| endpoints[at].1);
        return Records::from([(domain, vec![address])]);
    }
    let mut records = Records::new();
    for (pod, address) in endpoints {
        records.entry(domain.clone()).or_default().push(address);
        if pod["spec"]["subdomain"] == *name {
            // The second domain stands for multi-cluster DNS, with a namespace as each cluster.
            for domain in [&domain, &format!("{}.example.com", text(namespace))] {
                records
                    .insert(format!("{}.{domain}", text(&pod["spec"]["hostname"])), vec![address]);
            }
        }
    }
    records
}
