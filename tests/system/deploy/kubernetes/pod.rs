//! The life of one pod: its sidecars and its container, restarts, status and termination.

use std::fs;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant, SystemTime};

use serde_json::{Value, json};

use super::container::Container;
use super::control_plane::{call, get};
use super::kubelet::{Kubelet, POLL_INTERVAL};
use super::volumes::Volumes;
use crate::deploy::documents::{items, text};

const PROBE_INTERVAL: Duration = Duration::from_secs(1);

struct Pod<'a> {
    kubelet: &'a Kubelet<'a>,
    path: String,
    /// The object as last read.
    object: Value,
    volumes: Volumes,
}

/// Runs a pod until it is deleted or the kubelet stops.
pub(super) fn run(kubelet: &Kubelet<'_>, object: &Value) {
    let [namespace, name] = ["namespace", "name"].map(|key| text(&object["metadata"][key]));
    let path = format!("/api/v1/namespaces/{namespace}/pods/{name}");
    // Bind the pod to a machine, because only a bound pod gets a grace period when it is deleted.
    let binding = json!({"metadata": {"name": name}, "target": {"name": "machine"}});
    call("POST", &format!("{path}/binding"), &binding);
    let volumes = Volumes::new(kubelet.sandbox);
    let mut pod = Pod { kubelet, path, object: object.clone(), volumes };
    pod.run_containers();
    if pod.is_deleted() {
        let uid = &object["metadata"]["uid"];
        call("DELETE", &pod.path, &json!({"gracePeriodSeconds": 0, "preconditions": {"uid": uid}}));
    }
}

impl Pod<'_> {
    fn is_deleted(&self) -> bool {
        !self.object["metadata"]["deletionTimestamp"].is_null()
    }

    /// Waits a moment, and reads the pod again. Returns `None` if it should stop running.
    fn poll(&mut self) -> Option<()> {
        std::thread::sleep(POLL_INTERVAL);
        let uid = &self.object["metadata"]["uid"];
        self.object = get(&self.path).filter(|it| it["metadata"]["uid"] == *uid)?;
        (!self.is_deleted() && !self.kubelet.should_stop.load(Ordering::Relaxed)).then_some(())
    }

    fn run_containers(&mut self) -> Option<()> {
        while self.volumes.update(self.kubelet, &self.object).is_none() {
            self.poll()?;
        }
        let spec = self.object["spec"].clone();
        let mut sidecars = Vec::new();
        for spec in items(&spec["initContainers"]) {
            let mut container =
                Container::start(self.kubelet, &self.object, spec, &self.volumes, sidecars.first());
            let is_sidecar = spec["restartPolicy"] == "Always";
            while !(is_sidecar && container.passes("startupProbe")) {
                if let Some(status) = container.process.exit_status() {
                    assert!(status.success() && !is_sidecar, "{}", container.process.log());
                    break;
                }
                self.poll()?;
                self.volumes.update(self.kubelet, &self.object);
            }
            sidecars.push(container);
        }
        let [spec] = items(&spec["containers"]) else { panic!("expected one container") };
        let mut container =
            Container::start(self.kubelet, &self.object, spec, &self.volumes, sidecars.first());
        let [namespace, name] = ["namespace", "name"].map(|it| text(&self.object["metadata"][it]));
        let entrance = self.kubelet.entrances.join(format!("{name}.{namespace}"));
        fs::write(entrance, container.entrance()).unwrap();
        self.supervise(&mut container, &sidecars);
        if self.kubelet.has_case_failed.load(Ordering::Relaxed) {
            container.print_log("was running");
        }
        if self.is_deleted() {
            container.stop();
        } else {
            // As after the loss of its machine, its peers get no reset.
            container.host.unplug();
        }
        Some(())
    }

    fn supervise(&mut self, container: &mut Container, sidecars: &[Container]) {
        let (mut probe_at, mut failures) = (Instant::now(), None);
        let (mut ready_since, mut restarts) = (None, 0);
        while self.poll().is_some() {
            if Instant::now() < probe_at {
                continue;
            }
            probe_at = Instant::now() + PROBE_INTERVAL;
            self.volumes.update(self.kubelet, &self.object);
            let mut phase = "Running";
            if let Some(status) = container.process.exit_status() {
                (ready_since, failures) = (None, Some(0));
                if self.object["spec"]["restartPolicy"] == "Always" {
                    container.print_log("restarts");
                    container.restart();
                    restarts += 1;
                } else {
                    phase = if status.success() { "Succeeded" } else { "Failed" };
                    if !status.success() && self.object["status"]["phase"] != phase {
                        container.print_log("failed");
                    }
                }
            } else if failures.is_none() && !container.passes("startupProbe") {
                // Its address stays unpublished, so a node must start before its name resolves.
                continue;
            } else if sidecars.iter().chain([&*container]).all(|it| it.passes("readinessProbe")) {
                failures = Some(0);
                ready_since.get_or_insert_with(SystemTime::now);
            } else {
                let count = failures.unwrap_or(0) + 1;
                failures = Some(count);
                ready_since = ready_since.filter(|_| count < container.failure_threshold());
            }
            self.report(container, phase, ready_since, restarts);
        }
    }

    fn report(&self, it: &Container, phase: &str, ready_since: Option<SystemTime>, restarts: u32) {
        let mut object = self.object.clone();
        let status = &mut object["status"];
        let since = ready_since.map(|time| humantime::format_rfc3339_seconds(time).to_string());
        let ready = if since.is_some() { "True" } else { "False" };
        status["phase"] = phase.into();
        status["podIP"] = it.host.address.to_string().into();
        status["conditions"] =
            json!([{"type": "Ready", "status": ready, "lastTransitionTime": since}]);
        status["containerStatuses"] =
            json!([{"name": it.spec["name"], "ready": since.is_some(), "restartCount": restarts}]);
        call("PUT", &format!("{}/status", self.path), &object);
    }
}
