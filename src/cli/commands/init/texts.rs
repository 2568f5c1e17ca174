//! The files that `raftkv init` writes, and the commands that it prints.

use std::fmt::Display;

use anyhow::Context;
use raftkv_config::addresses::url_host;

use super::nodes::{Cluster, Node, listen_address};
use super::{ADMIN, CERTS, NODE_FILE, PROXY_FILE};
use crate::output::quoted;

/// The directories of the package, for a node's configuration and for its data.
const PACKAGE_DIRS: [&str; 2] = ["/etc/raftkv", "/var/lib/raftkv"];
/// The directory of the package for the proxy's files.
const PACKAGE_PROXY_DIR: &str = "/etc/raftkv/proxy";

/// Returns a TOML string. JSON has the same escapes.
fn string(text: impl Display) -> String {
    serde_json::Value::from(text.to_string()).to_string()
}

fn peers_line(cluster: &Cluster) -> String {
    let entries = cluster.peers.iter().map(|(id, (host, port))| {
        let key = if id.as_str().contains('.') { string(id) } else { id.to_string() };
        format!("{key} = \"{}:{port}\"", url_host(host.trim_matches(['[', ']'])))
    });
    format!("grpc-peers = {{ {} }}", Vec::from_iter(entries).join(", "))
}

fn endpoint_line(cluster: &Cluster) -> String {
    format!("endpoint = [{}]", Vec::from_iter(cluster.endpoints.iter().map(string)).join(", "))
}

fn address_lines(cluster: &Cluster, host: &str) -> String {
    if listen_address(host).is_some_and(|address| address.to_string() == host) {
        return format!(
            "# The address to listen on. If the server has another (NAT), write \"0.0.0.0\" here.\n\
             host = \"{host}\"\nadvertise-host = \"{host}\""
        );
    }
    let has_ipv6 = cluster.peers.values().any(|(host, _)| host.contains(':'));
    let any = if has_ipv6 { "::" } else { "0.0.0.0" };
    format!(
        "# The address to listen on (\"::\" includes IPv6), and the name at which others connect.\n\
         host = \"{}\"\nadvertise-host = \"{host}\"",
        listen_address(host).map_or(any.to_owned(), |address| address.to_string())
    )
}

pub(super) fn node_file(cluster: &Cluster, node: &Node) -> String {
    let Node { id, host, ports: [resp, http, grpc] } = node;
    let own = cluster.out.join(id.as_str()).display().to_string();
    let [etc, state] = if cluster.is_local { [own.as_str(); 2] } else { PACKAGE_DIRS };
    let [data, backups] = ["data", "backups"].map(|name| string(format_args!("{state}/{name}")));
    let [password, ca, certificate, key, backup_key] =
        ["password", "ca.pem", "node.pem", "node.key", "backup.key"]
            .map(|name| string(format_args!("{etc}/{name}")));
    let (address, peers) = (address_lines(cluster, host), peers_line(cluster));
    format!(
        r#"# Node {id}. Each key is a flag of `raftkv serve`. Restart the node after a change.

node-id = "{id}"
data-dir = {data}

{address}
resp-port = {resp}
http-port = {http}
grpc-port = {grpc}

# Every node accepts every request, so an ordinary Redis client works.
routing = "forward"

# An empty node joins these nodes. It founds a cluster only if all of them run and are empty.
{peers}
auto-join = true

# The password of the user "default", and TLS on all ports.
requirepass-file = {password}
tls-ca-cert-file = {ca}
tls-cert-file = {certificate}
tls-key-file = {key}

# Encrypted backups. They are lost with this server, so copy them away, or give s3://BUCKET/PREFIX.
backup-dir = {backups}
backup-interval = "1h"
backup-retain = 24
archive-key-file = {backup_key}
"#
    )
}

pub(super) fn admin_file(cluster: &Cluster) -> String {
    let [password, ca, backup_key] = ["password", "ca.pem", "backup.key"]
        .map(|name| string(cluster.out.join(CERTS).join(name).display()));
    let (endpoint, peers) = (endpoint_line(cluster), peers_line(cluster));
    format!(
        "# For the administrative commands, as in: raftkv cluster status --config {ADMIN}

# A command uses the first of these nodes that is ready.
{endpoint}
password-file = {password}
tls-ca-cert-file = {ca}

# The key that encrypts and decrypts backups.
archive-key-file = {backup_key}

# The nodes that `raftkv init` lists in the file of a node that it adds. Delete a removed node here.
{peers}
"
    )
}

/// Returns `admin.toml` with the new lists of nodes, and with the operator's other edits.
pub(super) fn with_added_nodes(text: &str, cluster: &Cluster) -> String {
    let update = |line: &str| match key_of(line).as_str() {
        "endpoint" => endpoint_line(cluster) + "\n",
        "grpc-peers" => peers_line(cluster) + "\n",
        _ => format!("{line}\n"),
    };
    text.lines().map(update).collect()
}

/// Returns the key that a line of TOML sets, in the spelling of its flag.
pub(super) fn key_of(line: &str) -> String {
    line.split('=').next().unwrap_or_default().trim().replace('_', "-")
}

/// Returns the path, as a TOML string, at which the proxy finds one of its files.
fn proxy_path(cluster: &Cluster, name: &str) -> String {
    let dir = if cluster.is_local { cluster.proxy_dir() } else { PACKAGE_PROXY_DIR.into() };
    string(dir.join(name).display())
}

pub(super) fn proxy_file(cluster: &Cluster) -> String {
    let urls = cluster.peers.keys().filter_map(|id| cluster.redis_url(*id));
    let (nodes, ca) = (Vec::from_iter(urls.map(string)).join(", "), proxy_path(cluster, "ca.pem"));
    format!(
        r#"# Each key is a flag of `raftkv proxy`, which runs on the host of each application.

# The application connects here without TLS, and logs in as it would on a node.
listen = "127.0.0.1:6379"

# The proxy needs one of these nodes at its start, and learns the others from it.
nodes = [{nodes}]
tls-ca-cert-file = {ca}

# The address for /livez, /readyz and /metrics.
# http-listen = "127.0.0.1:6380"
"#
    )
}

pub(super) fn client_certificate_lines(cluster: &Cluster) -> String {
    let [certificate, key] = ["client.pem", "client.key"].map(|name| proxy_path(cluster, name));
    format!(
        "\n# The nodes require a client certificate.\n\
         tls-cert-file = {certificate}\ntls-key-file = {key}\n"
    )
}

/// Returns `proxy.toml` with the added nodes in its list, and with the operator's edits.
pub(super) fn with_added_seeds(text: &str, cluster: &Cluster) -> anyhow::Result<String> {
    let is_list = |line: &&str| {
        key_of(line) == "nodes"
            && line.split_once('=').is_some_and(|(_, list)| list.trim_start().starts_with('['))
    };
    let list = text.lines().find(is_list).context("its key nodes must be a list in brackets")?;
    let urls = cluster.added.iter().filter_map(|node| cluster.redis_url(node.id));
    let added = Vec::from_iter(urls.map(string)).join(", ");
    let longer = match list.strip_suffix("\"]").filter(|_| !list.contains('#')) {
        Some(start) => format!("{start}\", {added}]"),
        // The start of an edited list is easier to find than its end.
        None => list.replacen('[', &format!("[{added}, "), 1),
    };
    let update = |line: &str| format!("{}\n", if line == list { &longer } else { line });
    Ok(text.lines().map(update).collect())
}

fn proxy_steps(cluster: &Cluster) -> String {
    let path = |path: &std::path::Path| quoted(&path.to_string_lossy());
    let dir = cluster.proxy_dir();
    match (cluster.is_local, cluster.is_new()) {
        (true, true) => format!(
            "Start the proxy, which hides the failure of any node from applications:\n  \
             raftkv proxy --config {} 2>> {} &",
            path(&dir.join(PROXY_FILE)),
            path(&dir.join("log"))
        ),
        (true, false) => format!(
            "A running proxy finds new nodes by itself. To start one:\n  raftkv proxy --config {}",
            path(&dir.join(PROXY_FILE))
        ),
        (false, is_new) => format!(
            "{}With the package installed on each application's host APP, start the proxy \
             there.\nIt hides the failure of any node:\n  \
             scp -rp {} APP:raftkv-proxy\n  \
             ssh -t APP 'sudo install -D -m 640 -g raftkv-proxy -t {PACKAGE_PROXY_DIR} \
             raftkv-proxy/* && rm -r raftkv-proxy && sudo systemctl enable --now raftkv-proxy'\n\
             Without systemd, run: raftkv proxy --config {PACKAGE_PROXY_DIR}/{PROXY_FILE}",
            if is_new { "" } else { "Running proxies find new nodes by themselves.\n" },
            path(&dir)
        ),
    }
}

pub(super) fn next_steps(cluster: &Cluster) -> String {
    let path = |name: &str| quoted(&cluster.out.join(name).to_string_lossy());
    let start = |Node { id, host, .. }: &Node| {
        if cluster.is_local {
            let [file, log] = [NODE_FILE, "log"].map(|name| path(&format!("{id}/{name}")));
            return format!("  raftkv serve --config {file} 2>> {log} &");
        }
        format!(
            "  scp -rp {} {}\n  \
             ssh -t {host} 'sudo install -m 640 -g raftkv raftkv-{id}/* {} && rm -r raftkv-{id} && \
             sudo systemctl enable --now raftkv'",
            path(id.as_str()),
            quoted(&format!("{}:raftkv-{id}", url_host(host))),
            PACKAGE_DIRS[0]
        )
    };
    let url = |Node { host, ports, .. }: &Node| {
        format!("  rediss://:$(cat {})@{}:{}", path("certs/password"), url_host(host), ports[0])
    };
    let heading = match (cluster.is_new(), cluster.is_local) {
        (true, true) => "Start the nodes",
        (true, false) => "With the package installed on each server, copy the files and start them",
        (false, _) => {
            "Copy the line grpc-peers from admin.toml into the other nodes' files; they need no \
             restart.\nWhile the cluster runs, start each new node, which then joins it"
        }
    };
    let lines = |line: &dyn Fn(&Node) -> String| Vec::from_iter(cluster.added.iter().map(line));
    format!(
        "Wrote {}: {}, {}/ and {ADMIN}.\n\
         Keep it safe, and off the servers: {CERTS}/ca.key can issue a certificate for any node, \
         and no\nbackup can be restored without {CERTS}/backup.key.\n\n\
         {heading}:\n{}\n\n\
         Check the cluster:\n  raftkv cluster status --config {}\n\n\
         {}\n\n\
         Applications connect to the proxy:\n  redis://:$(cat {})@127.0.0.1:6379\n\
         Or they connect to any node, and must trust {}:\n{}",
        cluster.out.display(),
        lines(&|node| format!("{}/", node.id)).join(", "),
        cluster.proxy_dir().file_name().unwrap_or_default().display(),
        lines(&start).join("\n"),
        path(ADMIN),
        proxy_steps(cluster),
        path("certs/password"),
        path("certs/ca.pem"),
        lines(&url).join("\n")
    )
}
