//! One container of a pod, with its environment, mounts, probes and `preStop` hook.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use serde_json::Value;

use super::control_plane::get;
use super::kubelet::Kubelet;
use super::volumes::{Volumes, secret};
use crate::deploy::documents::{items, output, strings, text, try_output};
use crate::deploy::host::{Host, Process, Settings};

type Variables = BTreeMap<String, String>;

pub(super) struct Container {
    pub(super) process: Process,
    pub(super) host: Host,
    pub(super) spec: Value,
    settings: Settings,
    words: Vec<String>,
}

impl Container {
    /// `first` is the pod's first container, if that is not this one. They share a network.
    pub(super) fn start(
        kubelet: &Kubelet<'_>,
        pod: &Value,
        spec: &Value,
        from: &Volumes,
        first: Option<&Self>,
    ) -> Self {
        assert_eq!(spec["image"], concat!("raftkv:", env!("CARGO_PKG_VERSION")));
        let [namespace, name] = ["namespace", "name"].map(|key| text(&pod["metadata"][key]));
        let mut settings = kubelet.image.settings.clone();
        let context = &pod["spec"]["securityContext"];
        assert!(context["runAsUser"] != 0 && context["fsGroup"] == context["runAsGroup"]);
        settings.user = Some(format!("{}:{}", context["runAsUser"], context["runAsGroup"]));
        add_variables(&mut settings.environment, pod, spec);

        let host = match first {
            Some(first) => first.host.sibling(kubelet.sandbox, Some(&kubelet.image.layer)),
            None => Host::new(kubelet.sandbox, name, Some(&kubelet.image.layer)),
        };
        host.set_domain(&format!("{namespace}.svc.cluster.local"));
        // The host's own /tmp would stay writable beside a read-only root.
        fs::set_permissions(host.path("/tmp"), Permissions::from_mode(0o555)).unwrap();
        for mount in items(&spec["volumeMounts"]) {
            let mut source = from.paths[text(&mount["name"])].clone();
            source.extend(mount["subPath"].as_str());
            source
                .extend(mount["subPathExpr"].as_str().map(|it| expand(it, &settings.environment)));
            host.bind(&source, text(&mount["mountPath"]), mount["readOnly"] == true);
        }
        if spec["securityContext"]["readOnlyRootFilesystem"] == true {
            host.make_read_only();
        }
        let words = kubelet.image.command(strings(&spec["command"]), strings(&spec["args"]));
        let words: Vec<_> = words.iter().map(|it| expand(it, &settings.environment)).collect();
        Self { process: host.spawn(&settings, &words), host, spec: spec.clone(), settings, words }
    }

    pub(super) fn restart(&mut self) {
        self.process = self.host.spawn(&self.settings, &self.words);
    }

    /// Runs the hook, and then expects SIGTERM to end the container.
    pub(super) fn stop(&mut self) {
        let hook = strings(&self.spec["lifecycle"]["preStop"]["exec"]["command"]);
        if !hook.is_empty() && self.process.exit_status().is_none() {
            output(&mut self.host.command(&self.settings, &hook));
        }
        self.process.terminate();
        self.process.wait();
    }

    /// Like the kubelet, sends no password and does not verify the certificate.
    pub(super) fn passes(&self, probe: &str) -> bool {
        let Some(probe) = self.spec.get(probe) else { return true };
        let Some(get) = probe.get("httpGet") else {
            let words = strings(&probe["exec"]["command"]);
            return try_output(&mut self.host.command(&self.settings, &words)).is_ok();
        };
        let port = items(&self.spec["ports"]).iter().find(|it| it["name"] == get["port"]).unwrap();
        let [scheme, path] = ["scheme", "path"].map(|key| text(&get[key]));
        let url = format!("{scheme}://{}:{}{path}", self.host.address, port["containerPort"]);
        let timeout = probe["timeoutSeconds"].to_string();
        try_output(Command::new("curl").env_clear().args(["-fsk", "-m", &timeout, &url])).is_ok()
    }

    pub(super) fn failure_threshold(&self) -> u64 {
        self.spec["readinessProbe"]["failureThreshold"].as_u64().unwrap_or(3)
    }

    /// Returns a shell script that runs its arguments in the container.
    pub(super) fn entrance(&self) -> String {
        let command = self.host.command(&self.settings, &[""; 0]);
        let words = [command.get_program()].into_iter().chain(command.get_args());
        let quoted = words.map(|it| format!("'{}'", it.to_str().unwrap().replace('\'', r"'\''")));
        format!("exec {} \"$@\"", quoted.collect::<Vec<_>>().join(" "))
    }

    pub(super) fn print_log(&self, event: &str) {
        let log = self.process.log();
        let lines: Vec<_> = log.lines().collect();
        let tail = lines[lines.len().saturating_sub(12)..].join("\n");
        eprintln!("--- {} {event}:\n{tail}", self.host.name);
    }
}

fn add_variables(variables: &mut Variables, pod: &Value, spec: &Value) {
    let [namespace, name] = ["namespace", "name"].map(|key| text(&pod["metadata"][key]));
    variables.insert("HOSTNAME".into(), name.into());
    for source in items(&spec["envFrom"]) {
        let data = secret(namespace, text(&source["secretRef"]["name"])).unwrap();
        variables.extend(data.into_iter().map(|(key, it)| (key, String::from_utf8(it).unwrap())));
    }
    for variable in items(&spec["env"]) {
        let value = if let Some(source) = variable["valueFrom"].get("configMapKeyRef") {
            let path =
                format!("/api/v1/namespaces/{namespace}/configmaps/{}", text(&source["name"]));
            let Some(map) = get(&path) else {
                assert_eq!(source["optional"], true, "{path} is missing");
                continue;
            };
            text(&map["data"][text(&source["key"])]).to_owned()
        } else if let Some(source) = variable["valueFrom"].get("secretKeyRef") {
            let data = secret(namespace, text(&source["name"])).unwrap();
            String::from_utf8(data[text(&source["key"])].clone()).unwrap()
        } else if variable["valueFrom"]["fieldRef"]["fieldPath"] == "metadata.name" {
            name.to_owned()
        } else {
            expand(text(&variable["value"]), variables)
        };
        variables.insert(text(&variable["name"]).into(), value);
    }
}

/// Replaces `$(NAME)` by the value of an earlier variable.
fn expand(text: &str, variables: &Variables) -> String {
    let replace =
        |text: String, (name, value): (_, &String)| text.replace(&format!("$({name})"), value);
    variables.iter().fold(text.to_owned(), replace)
}
