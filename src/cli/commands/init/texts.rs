//! The files that `raftkv init` writes, and the commands that it prints.

use std::fmt::Display;

use raftkv_config::addresses::url_host;

use super::nodes::{Cluster, Node, listen_address};
use super::{ADMIN, CERTS, NODE_FILE};
use crate::output::quoted;

/// The directories of the package, for a node's configuration and for its data.
const PACKAGE_DIRS: [&str; 2] = ["/etc/raftkv", "/var/lib/raftkv"];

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
    let update = |line: &str| match line.split('=').next().map(str::trim) {
        Some("endpoint") => endpoint_line(cluster) + "\n",
        Some("grpc-peers") => peers_line(cluster) + "\n",
        _ => format!("{line}\n"),
    };
    text.lines().map(update).collect()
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
        "Wrote {}: {} and {ADMIN}.\n\
         Keep it safe, and off the servers: {CERTS}/ca.key can issue a certificate for any node, \
         and no\nbackup can be restored without {CERTS}/backup.key.\n\n\
         {heading}:\n{}\n\n\
         Check the cluster:\n  raftkv cluster status --config {}\n\n\
         Applications connect to any node, and must trust {}:\n{}",
        cluster.out.display(),
        lines(&|node| format!("{}/", node.id)).join(", "),
        lines(&start).join("\n"),
        path(ADMIN),
        path("certs/ca.pem"),
        lines(&url).join("\n")
    )
}
