//! Changes the password, and copies renewed certificates to the nodes' directories.

use std::path::{Path, PathBuf};

use anyhow::anyhow;
use raftkv_storage::types::NodeId;
use ring::rand::SystemRandom;

use super::changes::{Changes, read};
use super::nodes::Cluster;
use super::{ADMIN, CA, CERTS, OLD_PASSWORD, PASSWORD, files, proxy, steps};

/// Returns a line with 256 random bits in hexadecimal, which is safe in a URL.
pub(super) fn generate() -> anyhow::Result<String> {
    let random = ring::rand::generate::<[u8; 32]>(&SystemRandom::new());
    let bytes = random.map_err(|_| anyhow!("the system gives no random numbers"))?.expose();
    Ok(bytes.map(|byte| format!("{byte:02x}")).concat() + "\n")
}

/// Writes a new password to all its copies. Returns the remaining commands.
pub(super) fn change_password(cluster: &Cluster) -> anyhow::Result<String> {
    let (certs, password) = (cluster.out.join(CERTS), generate()?);
    let mut changes = Changes::default();
    // This command also replaces a lost password.
    let old = read(&certs.join(PASSWORD)).ok();
    if let Some(old) = &old {
        // The cluster still has an earlier one if the commands of the last change were not run.
        let earlier = read(&certs.join(OLD_PASSWORD)).unwrap_or_default();
        let old = old.trim_end_matches(['\r', '\n']);
        changes.write(certs.join(OLD_PASSWORD), format!("{old}\n{earlier}"))?;
    }
    for dir in cluster.kept.iter().map(|node| cluster.dir(node)).chain([certs]) {
        changes.write(dir.join(PASSWORD), &password)?;
    }
    files::prepare_admin(cluster, &mut changes)?;
    changes.commit()?;
    Ok(steps::for_password(cluster, old.is_some()))
}

/// Returns the directory of the CA, if `out` is from `raftkv init`.
pub(crate) fn certs_in(out: &Path) -> Option<PathBuf> {
    let certs = out.join(CERTS);
    (out.join(ADMIN).exists() && certs.join(CA).exists() && !out.join(CA).exists()).then_some(certs)
}

/// Copies the certificates with these names to the directories of their nodes and of the proxy.
/// Returns the remaining commands, or `None` if `raftkv init` has made no copy of any of them.
pub(crate) fn copy_certificates(certs: &Path, names: &[NodeId]) -> anyhow::Result<Option<String>> {
    let certs = certs.canonicalize().ok().filter(|it| it.ends_with(CERTS));
    let Some(cluster) = certs.and_then(|it| Cluster::read(it.parent()?.to_owned()).ok()) else {
        return Ok(None);
    };
    let (certs, mut changes) = (cluster.out.join(CERTS), Changes::default());
    // Returns the names of the copies. The CA file changes only when the CA is replaced.
    let mut copy = |dir: PathBuf, pair: Option<(&str, [&'static str; 2])>| {
        let mut copies = Vec::from_iter(pair.into_iter().flat_map(|(name, [certificate, key])| {
            [(format!("{name}.pem"), certificate), (format!("{name}.key"), key)]
        }));
        if read(&dir.join(CA)).ok() != Some(read(&certs.join(CA))?) {
            copies.insert(0, (CA.to_owned(), CA));
        }
        for (from, to) in &copies {
            changes.write(dir.join(to), read(&certs.join(from))?)?;
        }
        anyhow::Ok(Vec::from_iter(copies.into_iter().map(|(_, to)| to)))
    };
    let mut nodes = Vec::new();
    for node in cluster.kept.iter().filter(|node| names.contains(&node.id)) {
        let pair = (node.id.as_str(), ["node.pem", "node.key"]);
        nodes.push((node, copy(cluster.dir(node), Some(pair))?));
    }
    let is_renewed = names.iter().any(|name| name.as_str() == proxy::CLIENT);
    let pair = is_renewed.then_some((proxy::CLIENT, proxy::CLIENT_FILES));
    let dir = cluster.proxy_dir();
    let for_proxy = if dir.exists() { copy(dir, pair)? } else { Vec::new() };
    changes.commit()?;
    let has_copies = !nodes.is_empty() || !for_proxy.is_empty();
    Ok(has_copies.then(|| steps::for_certificates(&cluster, &nodes, &for_proxy)))
}
