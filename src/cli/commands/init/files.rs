//! Brings the nodes' directories and `admin.toml` into line with a planned change of nodes.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use raftkv_config::addresses::is_wildcard;

use super::changes::{Changes, read};
use super::edit::{self, string};
use super::nodes::{Cluster, Node, peers_in};
use super::{ADMIN, BACKUP_KEY, CA, CERTS, NODE_FILE, PASSWORD, secrets, texts};
use crate::commands::cert_directory;
use crate::tool_config::ToolConfig;

/// The keys of `admin.toml` that name a file in `certs`.
const ADMIN_FILES: [(&str, &str); 3] =
    [("password-file", PASSWORD), ("tls-ca-cert-file", CA), ("archive-key-file", BACKUP_KEY)];
/// The keys of a node's file that may name only nodes of its `grpc-peers`.
const CLIENT_LISTS: [&str; 2] = ["http-peers", "resp-peers"];

/// Prepares the files of all nodes. A new cluster gets the keys in `backup_key`, or a new one.
pub(super) fn prepare_nodes(
    cluster: &Cluster,
    backup_key: Option<String>,
    changes: &mut Changes,
) -> anyhow::Result<()> {
    let certs = cluster.out.join(CERTS);
    let shared = if cluster.is_new {
        let missing = Vec::from_iter(cluster.out.ancestors().take_while(|dir| !dir.exists()));
        let mut dirs = missing.into_iter().rev().chain([&*certs]);
        dirs.try_for_each(|dir| changes.create_directory(dir))?;
        let [password, key] =
            [secrets::generate()?, backup_key.map_or_else(secrets::generate, Ok)?];
        changes.write(certs.join(PASSWORD), &password)?;
        changes.write(certs.join(BACKUP_KEY), &key)?;
        [password, key]
    } else {
        [read(&certs.join(PASSWORD))?, read(&certs.join(BACKUP_KEY))?]
    };
    for (node, subject) in cluster.added.iter().zip(&cluster.subjects) {
        let (id, dir) = (node.id, cluster.dir(node));
        let issued = cert_directory::sign(&certs, subject)?;
        let earlier = cluster.predecessor(id).filter(|it| cluster.dir(it).join(NODE_FILE).exists());
        let text = match earlier {
            Some(earlier) => inherit(cluster, earlier, node, changes).with_context(|| {
                format!("cannot adapt {}", cluster.dir(earlier).join(NODE_FILE).display())
            })?,
            None => texts::node_file(cluster, node),
        };
        for (path, text) in [
            (certs.join(format!("{id}.key")), &issued.key),
            (certs.join(format!("{id}.pem")), &issued.certificate),
            (dir.join("node.key"), &issued.key),
            (dir.join("node.pem"), &issued.certificate),
            (dir.join(PASSWORD), &shared[0]),
            (dir.join(BACKUP_KEY), &shared[1]),
            (dir.join(CA), &read(&certs.join(CA))?),
            (dir.join(NODE_FILE), &text),
        ] {
            changes.write(path, text)?;
        }
    }
    for node in &cluster.kept {
        let path = cluster.dir(node).join(NODE_FILE);
        if let Some(text) = with_current_peers(cluster, &path) {
            changes.write(path, text)?;
        }
    }
    Ok(())
}

/// Returns the file of `earlier`, adapted to the node that takes its place. Also copies the files
/// that the operator has put beside it, such as an ACL file.
fn inherit(
    cluster: &Cluster,
    earlier: &Node,
    node: &Node,
    changes: &mut Changes,
) -> anyhow::Result<String> {
    let (from, to) = (cluster.dir(earlier), cluster.dir(node));
    let config = ToolConfig::load(&from.join(NODE_FILE))?;
    for key in CLIENT_LISTS {
        ensure!(config.get(key).is_none(), "delete its key {key}, and add it again afterwards");
    }
    let mut text = read(&from.join(NODE_FILE))?;
    if from != to {
        let [old, new] = [&from, &to].map(|dir| string(format_args!("{}/", dir.display())));
        text = text.replace(old.trim_end_matches('"'), new.trim_end_matches('"'));
        text =
            text.replacen(&format!("# Node {}.", earlier.id), &format!("# Node {}.", node.id), 1);
        for entry in std::fs::read_dir(&from)? {
            let entry = entry?;
            let (path, name) = (entry.path(), entry.file_name());
            if path.is_file() && name != "log" && !name.as_encoded_bytes().starts_with(b".") {
                changes.write(to.join(name), std::fs::read(path)?)?;
            }
        }
    }
    // A node behind NAT listens on all addresses.
    if !config.get("host").is_some_and(is_wildcard) || node.host.contains(':') {
        edit::set(&mut text, "host", &string(texts::listen_host(cluster, &node.host)))?;
    }
    let [resp, http, grpc] = node.ports.map(|port| port.to_string());
    for (key, value) in [
        ("node-id", string(node.id)),
        ("advertise-host", string(&node.host)),
        ("resp-port", resp),
        ("http-port", http),
        ("grpc-port", grpc),
        ("grpc-peers", texts::peer_table(&cluster.contacts())),
    ] {
        edit::set(&mut text, key, &value)?;
    }
    Ok(text)
}

/// Returns an unchanged node's file with the current nodes in `grpc-peers`, for the day on which
/// its server is rebuilt. The node works with its old list too, so an unusual file stays as it is.
fn with_current_peers(cluster: &Cluster, path: &Path) -> Option<String> {
    let config = ToolConfig::load(path).ok()?;
    let (mut own, mut peers) = (peers_in(&config).ok()?, cluster.peers());
    // The operator may have routed a peer through another address.
    peers.extend(cluster.kept.iter().filter_map(|node| own.remove_entry(&node.id)));
    let mut text = read(path).ok()?;
    edit::set(&mut text, "grpc-peers", &texts::peer_table(&peers)).ok()?;
    CLIENT_LISTS.iter().all(|key| config.get(key).is_none()).then_some(text)
}

/// Prepares `admin.toml`, with the current nodes and the operator's other edits.
pub(super) fn prepare_admin(cluster: &Cluster, changes: &mut Changes) -> anyhow::Result<()> {
    let path = cluster.out.join(ADMIN);
    let update = || {
        let mut text = read(&path)?;
        if edit::has_key(&text, "endpoint") {
            let urls = cluster.update_urls(edit::items(&text, "endpoint")?, "https", 1);
            edit::set(&mut text, "endpoint", &edit::list(urls))?;
        }
        edit::set(&mut text, "grpc-peers", &texts::peer_table(&cluster.peers()))?;
        // Version 0.1.3 wrote absolute paths, which in a copy of the directory name the original.
        let config = ToolConfig::load(&path)?;
        for (key, name) in ADMIN_FILES {
            let own = Path::new(CERTS).join(name);
            let named = config.get(key).map(Path::new).filter(|it| it.ends_with(&own));
            if named.is_some_and(|it| read(it).ok() == read(&cluster.out.join(&own)).ok()) {
                edit::set(&mut text, key, &string(own.display()))?;
            }
        }
        anyhow::Ok(text)
    };
    let text = if cluster.is_new { Ok(texts::admin_file(cluster)) } else { update() };
    let text = text.with_context(|| format!("cannot update {}", path.display()))?;
    changes.write(path, text)
}

/// Returns an unused name for the directory of a removed node. No node id has a `+`.
pub(super) fn removed_dir(cluster: &Cluster, node: &Node) -> PathBuf {
    let mut paths = (1..=u32::MAX).map(|n| cluster.out.join(format!("{}+removed-{n}", node.id)));
    paths.find(|path| !path.exists()).expect("one of the names is free")
}

/// Frees the id of a removed node, so that no command renews or installs its files. In a rehearsal
/// the node still runs from its directory, so a printed command renames that.
pub(super) fn retire(cluster: &Cluster, node: &Node) -> anyhow::Result<()> {
    let files = ["pem", "key"].map(|kind| cluster.out.join(format!("{CERTS}/{}.{kind}", node.id)));
    for path in files.iter().filter(|path| path.exists()) {
        std::fs::remove_file(path).with_context(|| format!("cannot delete {}", path.display()))?;
    }
    let dir = cluster.dir(node);
    if !cluster.is_local && dir.exists() {
        let renamed = std::fs::rename(&dir, removed_dir(cluster, node));
        renamed.with_context(|| format!("cannot rename {}", dir.display()))?;
    }
    Ok(())
}
