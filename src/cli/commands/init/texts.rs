//! The texts of the files that `raftkv init` writes.

use raftkv_config::addresses::url_host;

use super::edit::{list, string};
use super::nodes::{Cluster, Node, Peers, listen_address};
use super::{ADMIN, BACKUP_KEY, CA, CERTS, PASSWORD, proxy};

/// The directories of the package, for a node's configuration and for its data.
pub(super) const PACKAGE_DIRS: [&str; 2] = ["/etc/raftkv", "/var/lib/raftkv"];
/// The directory of the package for the proxy's files.
pub(super) const PACKAGE_PROXY_DIR: &str = "/etc/raftkv/proxy";

/// Returns the value of `grpc-peers`.
pub(super) fn peer_table(peers: &Peers) -> String {
    let entries = peers.iter().map(|(id, (host, port))| {
        let key = if id.as_str().contains('.') { string(id) } else { id.to_string() };
        format!("{key} = \"{}:{port}\"", url_host(host.trim_matches(['[', ']'])))
    });
    format!("{{ {} }}", Vec::from_iter(entries).join(", "))
}

/// Returns the value of `host` for a node that others reach at this address or name.
pub(super) fn listen_host(cluster: &Cluster, host: &str) -> String {
    let has_ipv6 = cluster.nodes().any(|node| node.host.contains(':'));
    let any = if has_ipv6 { "::" } else { "0.0.0.0" };
    listen_address(host).map_or(any.to_owned(), |address| address.to_string())
}

fn address_lines(cluster: &Cluster, host: &str) -> String {
    let listen = listen_host(cluster, host);
    let comment = match listen == host {
        true => {
            r#"The address to listen on. If the server has another (NAT), write "0.0.0.0" here"#
        }
        false => {
            r#"The address to listen on ("::" includes IPv6), and the name at which others connect"#
        }
    };
    format!("# {comment}.\nhost = \"{listen}\"\nadvertise-host = \"{host}\"")
}

pub(super) fn node_file(cluster: &Cluster, node: &Node) -> String {
    let Node { id, host, ports: [resp, http, grpc] } = node;
    let own = cluster.out.join(id.as_str()).display().to_string();
    let [etc, state] = if cluster.is_local { [own.as_str(); 2] } else { PACKAGE_DIRS };
    let [data, backups] = ["data", "backups"].map(|name| string(format_args!("{state}/{name}")));
    let [password, ca, certificate, key, backup_key] =
        [PASSWORD, CA, "node.pem", "node.key", BACKUP_KEY]
            .map(|name| string(format_args!("{etc}/{name}")));
    let (address, peers) = (address_lines(cluster, host), peer_table(&cluster.contacts()));
    let archive = cluster.archive.as_ref().map_or_else(String::new, |url| {
        format!("\n# The log archive, which has the same key.\narchive = {}\n", string(url))
    });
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
grpc-peers = {peers}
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
{archive}"#
    )
}

pub(super) fn admin_file(cluster: &Cluster) -> String {
    let [password, ca, backup_key] =
        [PASSWORD, CA, BACKUP_KEY].map(|name| string(format_args!("{CERTS}/{name}")));
    let endpoint = list(cluster.nodes().map(|node| node.url("https", 1)));
    let peers = peer_table(&cluster.peers());
    format!(
        "# For the administrative commands, as in: raftkv cluster status --config {ADMIN}
# Paths that begin with {CERTS}/ start at the directory of this file.

# A command uses the first of these nodes that is ready.
endpoint = {endpoint}
password-file = {password}
tls-ca-cert-file = {ca}

# The key that encrypts and decrypts backups.
archive-key-file = {backup_key}

# The current nodes. `raftkv init` maintains this list.
grpc-peers = {peers}
"
    )
}

/// Returns the path, as a TOML string, at which the proxy finds one of its files.
fn proxy_path(cluster: &Cluster, name: &str) -> String {
    let dir = if cluster.is_local { cluster.proxy_dir() } else { PACKAGE_PROXY_DIR.into() };
    string(dir.join(name).display())
}

pub(super) fn proxy_file(cluster: &Cluster) -> String {
    let nodes = list(cluster.nodes().map(|node| node.url("rediss", 0)));
    let ca = proxy_path(cluster, CA);
    format!(
        r#"# Each key is a flag of `raftkv proxy`, which runs on the host of each application.

# The application connects here without TLS, and logs in as it would on a node.
listen = "localhost:6379"

# The proxy needs one of these nodes at its start, and learns the others from it.
nodes = {nodes}
tls-ca-cert-file = {ca}

# The address for /livez, /readyz and /metrics.
http-listen = "localhost:6380"
"#
    )
}

pub(super) fn client_certificate_lines(cluster: &Cluster) -> String {
    let [certificate, key] = proxy::CLIENT_FILES.map(|name| proxy_path(cluster, name));
    format!(
        "\n# The nodes require a client certificate.\n\
         tls-cert-file = {certificate}\ntls-key-file = {key}\n"
    )
}
