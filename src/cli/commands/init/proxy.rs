//! The directory that `raftkv init` writes for `raftkv proxy`. It never holds a node's key.

use anyhow::{Context, ensure};

use super::changes::{Changes, read};
use super::nodes::Cluster;
use super::{CA, CERTS, PROXY_FILE, edit, texts};
use crate::commands::cert_directory;

/// The name of the proxy's client certificate in `certs`.
pub(super) const CLIENT: &str = "proxy-client";
/// The copies of that certificate and its key in the proxy's directory.
pub(super) const CLIENT_FILES: [&str; 2] = ["client.pem", "client.key"];

/// Prepares `proxy.toml` with the current nodes, and the files that are missing beside it.
pub(super) fn prepare(cluster: &Cluster, changes: &mut Changes) -> anyhow::Result<()> {
    let (dir, certs) = (cluster.proxy_dir(), cluster.out.join(CERTS));
    let path = dir.join(PROXY_FILE);
    let update = || {
        let mut text = read(&path)?;
        let urls = cluster.update_urls(edit::items(&text, "nodes")?, "rediss", 0);
        edit::set(&mut text, "nodes", &edit::list(urls)).map(|()| text)
    };
    let text = if path.exists() { update() } else { Ok(texts::proxy_file(cluster)) };
    let mut text = text.with_context(|| format!("cannot update {}", path.display()))?;
    if !dir.join(CA).exists() {
        changes.write(dir.join(CA), read(&certs.join(CA))?)?;
    }
    if cluster.requires_client_certificates() && !edit::has_key(&text, "tls-cert-file") {
        let files = ["pem", "key"].map(|kind| certs.join(format!("{CLIENT}.{kind}")));
        let is_free = !files.iter().any(|file| file.exists());
        ensure!(is_free, "{} exists, and nothing is overwritten", files[0].display());
        let client = cert_directory::parse_client(CLIENT).map_err(anyhow::Error::msg)?;
        let issued = cert_directory::sign(&certs, &client)?;
        for [certificate, key] in [files, CLIENT_FILES.map(|name| dir.join(name))] {
            changes.write(key, &issued.key)?;
            changes.write(certificate, &issued.certificate)?;
        }
        text += &texts::client_certificate_lines(cluster);
    }
    changes.write(path, text)
}
