//! The directory that `raftkv init` writes for `raftkv proxy`. It never holds a node's key.

use std::io::Write;
use std::path::Path;

use anyhow::{Context, ensure};
use tempfile::NamedTempFile;

use super::nodes::Cluster;
use super::{CERTS, Created, PROXY_FILE, texts, write_new};
use crate::commands::certs;

/// The name of the proxy's client certificate in `certs`.
const CLIENT: &str = "proxy-client";

/// Writes the files that are missing. Returns the new `proxy.toml`, which is not yet in place.
pub(super) fn prepare(cluster: &Cluster, created: &mut Created) -> anyhow::Result<NamedTempFile> {
    let (dir, certs) = (cluster.proxy_dir(), cluster.out.join(CERTS));
    let path = dir.join(PROXY_FILE);
    let mut text = if path.exists() {
        let text = std::fs::read_to_string(&path).map_err(anyhow::Error::from);
        text.and_then(|text| texts::with_added_seeds(&text, cluster))
            .with_context(|| format!("cannot add to {}", path.display()))?
    } else {
        if !dir.exists() {
            created.directory(&dir)?;
        }
        texts::proxy_file(cluster)
    };
    copy_if_missing(&certs.join("ca.pem"), &dir.join("ca.pem"), created)?;
    let has_certificate = text.lines().any(|line| texts::key_of(line) == "tls-cert-file");
    if cluster.requires_client_certificates() && !has_certificate {
        let files = ["pem", "key"].map(|kind| certs.join(format!("{CLIENT}.{kind}")));
        let is_free = !files.iter().any(|file| file.exists());
        ensure!(is_free, "{} exists, and nothing is overwritten", files[0].display());
        created.0.extend(files.clone());
        certs::issue_client(&certs, CLIENT)?;
        for (from, name) in files.iter().zip(["client.pem", "client.key"]) {
            copy_if_missing(from, &dir.join(name), created)?;
        }
        text += &texts::client_certificate_lines(cluster);
    }
    let mut file = NamedTempFile::new_in(&dir)?;
    file.write_all(text.as_bytes())?;
    file.as_file().sync_all()?;
    Ok(file)
}

fn copy_if_missing(from: &Path, to: &Path, created: &mut Created) -> anyhow::Result<()> {
    if to.exists() {
        return Ok(());
    }
    let bytes = std::fs::read(from).with_context(|| format!("cannot read {}", from.display()))?;
    created.0.push(to.to_owned());
    write_new(to, &bytes)
}
