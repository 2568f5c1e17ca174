//! A pod's volumes: Secrets, projections of Secrets, empty directories and claims.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::Value;

use super::control_plane::get;
use super::kubelet::Kubelet;
use crate::deploy::documents::{items, text};
use crate::deploy::sandbox::Sandbox;

pub(super) struct Volumes {
    root: PathBuf,
    pub(super) paths: BTreeMap<String, PathBuf>,
}

impl Volumes {
    pub(super) fn new(sandbox: &Sandbox) -> Self {
        Self { root: sandbox.new_directory(), paths: BTreeMap::new() }
    }

    /// Creates the volumes, and refreshes their files. Returns `None` if a source is missing.
    pub(super) fn update(&mut self, kubelet: &Kubelet<'_>, pod: &Value) -> Option<()> {
        let namespace = text(&pod["metadata"]["namespace"]);
        let group = number(&pod["spec"]["securityContext"]["fsGroup"]);
        for volume in items(&pod["spec"]["volumes"]) {
            let name = text(&volume["name"]);
            let mut path = self.root.join(name);
            if let Some(claim) = volume["persistentVolumeClaim"]["claimName"].as_str() {
                let claims = format!("/api/v1/namespaces/{namespace}/persistentvolumeclaims");
                let claim = get(&format!("{claims}/{claim}"))?;
                claim["metadata"]["deletionTimestamp"].as_null()?;
                path = kubelet.claims.join(text(&claim["metadata"]["uid"]));
                fs::create_dir_all(path.join("lost+found")).unwrap();
            }
            fs::create_dir_all(&path).unwrap();
            grant(&path, group, 0o2775);
            if let Some(secret) = volume.get("secret") {
                let files = files(namespace, &secret["secretName"], secret)?;
                write(&path, files, group, number(&secret["defaultMode"]));
            }
            for source in items(&volume["projected"]["sources"]) {
                let files = files(namespace, &source["secret"]["name"], &source["secret"])?;
                write(&path, files, group, number(&volume["projected"]["defaultMode"]));
            }
            self.paths.insert(name.to_owned(), path);
        }
        Some(())
    }
}

type Files = BTreeMap<String, Vec<u8>>;

/// Returns the keys and values of a Secret, if it exists.
pub(super) fn secret(namespace: &str, name: &str) -> Option<Files> {
    let secret = get(&format!("/api/v1/namespaces/{namespace}/secrets/{name}"))?;
    let data = secret["data"].as_object().unwrap().iter();
    Some(data.map(|(key, it)| (key.clone(), BASE64_STANDARD.decode(text(it)).unwrap())).collect())
}

fn files(namespace: &str, name: &Value, source: &Value) -> Option<Files> {
    let Some(data) = secret(namespace, text(name)) else {
        return (source["optional"] == true).then(Files::new);
    };
    let file = |item: &Value| (text(&item["path"]).to_owned(), data[text(&item["key"])].clone());
    Some(match items(&source["items"]) {
        [] => data,
        chosen => chosen.iter().map(file).collect(),
    })
}

/// Replaces changed files by renaming, so that a `subPath` mount keeps the old one.
fn write(directory: &Path, files: Files, group: u32, mode: u32) {
    for (name, bytes) in files {
        let (path, new) = (directory.join(name), directory.join("..new"));
        if fs::read(&path).is_ok_and(|old| old == bytes) {
            continue;
        }
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&new, bytes).unwrap();
        grant(&new, group, mode);
        fs::rename(new, path).unwrap();
    }
}

fn grant(path: &Path, group: u32, mode: u32) {
    chown(path, Some(0), Some(group)).unwrap();
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

fn number(value: &Value) -> u32 {
    u32::try_from(value.as_u64().unwrap()).unwrap()
}
