//! The commands that `raftkv init` and `raftkv certs` print for the operator to run.

use std::path::Path;

use raftkv_config::addresses::url_host;
use raftkv_replica::timeline::startup::voters_covered_by;

use super::nodes::{Cluster, Node};
use super::texts::{PACKAGE_DIRS, PACKAGE_PROXY_DIR};
use super::{ADMIN, BACKUP_KEY, CA, CERTS, NODE_FILE, OLD_PASSWORD, PASSWORD, PROXY_FILE, files};
use crate::output::quoted;

const ETC: &str = PACKAGE_DIRS[0];
const IN_ORDER: &str = "Run these commands in order, and stop if one fails.";

fn word(path: &Path) -> String {
    quoted(&path.to_string_lossy())
}

fn in_certs(cluster: &Cluster, name: &str) -> String {
    word(&cluster.out.join(CERTS).join(name))
}

/// Returns a heading with its indented commands.
fn step(heading: &str, commands: impl IntoIterator<Item = String>) -> String {
    commands.into_iter().fold(format!("{heading}:"), |text, command| text + "\n  " + &command)
}

fn admin(cluster: &Cluster, words: &str) -> String {
    format!("raftkv cluster {words} --config {}", word(&cluster.out.join(ADMIN)))
}

fn repeat(command: &str) -> String {
    format!("until {command}; do sleep 1; done")
}

fn check(cluster: &Cluster) -> String {
    step("Check the cluster", [admin(cluster, "status")])
}

fn ssh(host: &str, script: &str) -> String {
    format!("ssh -t {host} {}", quoted(script))
}

/// Returns the command that copies a directory to the operator's home directory on a host.
fn scp(dir: &Path, host: &str, name: &str) -> String {
    format!("scp -rp {} {}", word(dir), quoted(&format!("{}:{name}", url_host(host))))
}

/// Returns the start of a script, which stops if the copy of `dir` existed before the [`scp`]. That
/// has then written into a subdirectory, and left the outdated files in place.
fn refuse_leftover(dir: &Path, copy: &str) -> String {
    let nested = word(&Path::new(copy).join(dir.file_name().unwrap_or_default()));
    format!(
        "test ! -d {nested} || {{ rm -r {copy}; echo \"deleted an old {copy}; repeat scp\"; exit 1; }};"
    )
}

/// Returns the commands that replace only these files on a node's server.
fn install(cluster: &Cluster, node: &Node, names: &[&str]) -> [String; 2] {
    let copy = format!("raftkv-{}", node.id);
    let files = Vec::from_iter(names.iter().map(|name| format!("{copy}/{name}"))).join(" ");
    let guard = refuse_leftover(&cluster.dir(node), &copy);
    let script = format!("{guard} sudo install -m 640 -g raftkv {files} {ETC} && rm -r {copy}");
    [scp(&cluster.dir(node), &node.host, &copy), ssh(&node.host, &script)]
}

fn install_proxy(cluster: &Cluster, names: &[&str], then: &str) -> [String; 2] {
    let files = Vec::from_iter(names.iter().map(|name| format!("raftkv-proxy/{name}"))).join(" ");
    let guard = refuse_leftover(&cluster.proxy_dir(), "raftkv-proxy");
    let script = format!(
        "{guard} sudo install -D -m 640 -g raftkv-proxy -t {PACKAGE_PROXY_DIR} {files} && \
         rm -r raftkv-proxy{then}"
    );
    [scp(&cluster.proxy_dir(), "APP", "raftkv-proxy"), ssh("APP", &script)]
}

fn serve(cluster: &Cluster, node: &Node) -> String {
    let [file, log] = [NODE_FILE, "log"].map(|name| word(&cluster.dir(node).join(name)));
    format!("raftkv serve --config {file} 2>> {log} &")
}

/// Returns the commands that install all of a node's files and start it. They refuse a server
/// with another backup key, which may be the last copy of that key. Other files that they replace
/// remain as `NAME~`.
fn start(cluster: &Cluster, node: &Node) -> Vec<String> {
    if cluster.is_local {
        return vec![serve(cluster, node)];
    }
    let (copy, key) = (format!("raftkv-{}", node.id), format!("{ETC}/{BACKUP_KEY}"));
    let start = match cluster.is_move {
        true => "enable raftkv && sudo systemctl restart raftkv",
        false => "enable --now raftkv",
    };
    let guard = refuse_leftover(&cluster.dir(node), &copy);
    let script = format!(
        "{guard} sudo test ! -e {key} || sudo cmp -s {copy}/{BACKUP_KEY} {key} || {{ rm -r {copy}; \
         echo \"refused: older backups need {key}; see --backup-key of raftkv init\"; exit 1; }}; \
         sudo install -b -m 640 -g raftkv {copy}/* {ETC} && rm -r {copy} && \
         sudo systemctl {start}"
    );
    vec![scp(&cluster.dir(node), &node.host, &copy), ssh(&node.host, &script)]
}

fn start_added(cluster: &Cluster, heading: &str) -> String {
    step(heading, cluster.added.iter().flat_map(|node| start(cluster, node)))
}

/// Returns the steps that take a node out of the cluster. Its data is renamed, and not deleted.
fn remove(cluster: &Cluster, node: &Node) -> [String; 2] {
    let id = node.id;
    let removal = step(&format!("Remove node {id}"), [admin(cluster, &format!("remove {id}"))]);
    let data = cluster.data_dir(node);
    let name = word(&data);
    let rename = format!("mv {name} {name}-removed-$(date +%s)");
    let stop = if cluster.is_local {
        let dir = word(&cluster.dir(node));
        let command = match cluster.is_added(id) {
            true => rename,
            false => format!("mv {dir} {}", word(&files::removed_dir(cluster, node))),
        };
        step(&format!("Stop the old process of node {id}, and then rename its data"), [command])
    } else {
        let script = format!(
            "sudo systemctl disable --now raftkv && {{ sudo test ! -e {name} || sudo {rename}; }}"
        );
        let heading = "Stop it, and rename its data. Skip this if its server is gone";
        step(heading, [ssh(&node.host, &script)])
    };
    [removal, stop]
}

fn proxy(cluster: &Cluster) -> String {
    let [file, log] = [PROXY_FILE, "log"].map(|name| word(&cluster.proxy_dir().join(name)));
    let install = install_proxy(cluster, &["*"], " && sudo systemctl enable --now raftkv-proxy");
    match (cluster.is_local, cluster.is_new) {
        (true, true) => step(
            "Start the proxy, which hides the failure of any node from applications",
            [format!("raftkv proxy --config {file} 2>> {log} &")],
        ),
        (true, false) => step(
            "A running proxy finds the nodes by itself. To start one",
            [format!("raftkv proxy --config {file}")],
        ),
        (false, true) => {
            let heading = "With the package installed on each application's host APP, start the \
                           proxy there.\nIt hides the failure of any node";
            let direct = format!("raftkv proxy --config {PACKAGE_PROXY_DIR}/{PROXY_FILE}");
            format!("{}\nWithout systemd, run: {direct}", step(heading, install))
        }
        (false, false) => step(
            "A running proxy finds the nodes by itself, but needs a current list at its next \
             start.\nUpdate each host APP that has a proxy",
            install,
        ),
    }
}

fn addresses(cluster: &Cluster) -> String {
    let login = format!("default:$(cat {})", in_certs(cluster, PASSWORD));
    let url = |it: &Node| format!("rediss://{login}@{}:{}", url_host(&it.host), it.ports[0]);
    format!(
        "{}\n{}",
        step("Applications connect to the proxy", [format!("redis://{login}@127.0.0.1:6379")]),
        step(
            &format!("Or they connect to any node, and must trust {}", in_certs(cluster, CA)),
            cluster.added.iter().map(url)
        )
    )
}

fn for_new_cluster(cluster: &Cluster) -> Vec<String> {
    let summary = format!(
        "Wrote a new cluster to {}: {}, {}/ and {ADMIN}.\n\
         Keep it safe, and off the servers: {CERTS}/ca.key can issue a certificate for any node, \
         and no\nbackup can be restored without {CERTS}/{BACKUP_KEY}.",
        cluster.out.display(),
        Vec::from_iter(cluster.added.iter().map(|node| format!("{}/", node.id))).join(", "),
        cluster.proxy_dir().file_name().unwrap_or_default().display(),
    );
    let heading = match cluster.is_local {
        true => "Start the nodes",
        false => "With the package installed on each server, copy the files and start them",
    };
    vec![summary, start_added(cluster, heading)]
}

/// Returns the step that gives the running nodes the longer list, without which they refuse to add
/// so many voters.
fn restart_with_list(cluster: &Cluster) -> String {
    let wait = repeat(&admin(cluster, "status --check"));
    let commands = |node: &Node| match cluster.is_local {
        true => vec![serve(cluster, node), wait.clone()],
        false => {
            let restart = [ssh(&node.host, "sudo systemctl restart raftkv"), wait.clone()];
            [install(cluster, node, &[NODE_FILE]), restart].concat()
        }
    };
    let heading = match cluster.is_local {
        true => "The running nodes need the longer list. Stop each just before you start it again",
        false => "The running nodes need the longer list. Install it, and restart one at a time",
    };
    step(heading, cluster.kept.iter().flat_map(commands))
}

fn for_changed_cluster(cluster: &Cluster) -> Vec<String> {
    let out = cluster.out.display();
    let before = cluster.kept.len() + cluster.retired.len();
    let needs_list =
        !cluster.is_move && cluster.kept.len() + cluster.added.len() > voters_covered_by(before);
    let others = if needs_list { "" } else { " The other nodes need no change." };
    let mut steps = vec![format!("Updated {out}.{others}\n{IN_ORDER}")];
    steps.extend(needs_list.then(|| restart_with_list(cluster)));
    if cluster.is_move {
        let heading = match cluster.is_local {
            true => "Stop each moved node, and start it again".to_owned(),
            false => format!(
                "If a node changes its server, first stop and disable it on the old one, and copy \
                 {}\nwith its owner. While the cluster serves, a server without that data \
                 needs --replace.\n\
                 Install the files, and start the node at its new address",
                PACKAGE_DIRS[1]
            ),
        };
        steps.push(start_added(cluster, &heading));
        return steps;
    }
    // Adding first keeps the cluster's tolerance, but two members cannot share an id or a port.
    let (early, late): (Vec<_>, Vec<_>) =
        cluster.retired.iter().partition(|node| cluster.is_in_the_way(node));
    steps.extend(early.into_iter().flat_map(|node| remove(cluster, node)));
    if !cluster.added.is_empty() {
        steps.push(start_added(cluster, "Start each new node, which joins the running cluster"));
        if !cluster.retired.is_empty() {
            let promote = |node: &Node| repeat(&admin(cluster, &format!("promote {}", node.id)));
            steps.push(step("Wait until it is a voter", cluster.added.iter().map(promote)));
        }
    }
    steps.extend(late.into_iter().flat_map(|node| remove(cluster, node)));
    steps
}

/// Returns what to do after nodes were created, added, moved, replaced or removed.
pub(super) fn for_nodes(cluster: &Cluster) -> String {
    let mut steps =
        if cluster.is_new { for_new_cluster(cluster) } else { for_changed_cluster(cluster) };
    steps.extend([check(cluster), proxy(cluster)]);
    steps.extend((!cluster.added.is_empty()).then(|| addresses(cluster)));
    steps.join("\n\n")
}

/// Returns what to do after the password was changed. `has_old` says whether the old one is known.
pub(super) fn for_password(cluster: &Cluster, has_old: bool) -> String {
    let [new, old, ca] = [PASSWORD, OLD_PASSWORD, CA].map(|name| in_certs(cluster, name));
    let mut steps = vec![format!("Wrote a new password to {new} and its copies.\n{IN_ORDER}")];
    if let Some(Node { host, ports: [port, ..], .. }) = cluster.kept.first().filter(|_| has_old) {
        let login = match cluster.requires_client_certificates() {
            true => {
                let [pem, key] = ["pem", "key"].map(|it| format!("{}.{it}", cluster.kept[0].id));
                format!(" --cert {} --key {}", in_certs(cluster, &pem), in_certs(cluster, &key))
            }
            false => String::new(),
        };
        steps.push(step(
            "Make the cluster accept both passwords, unless the old one is lost. Then give the new \
             one to\nthe applications that log in as \"default\"",
            [
                format!(
                    "while read -r old; do echo \"ACL SETUSER default >$(cat {new})\" | \
                     REDISCLI_AUTH=$old redis-cli --tls --cacert {ca}{login} -h {host} -p {port} | \
                     grep -x OK && break; done < {old}"
                ),
                admin(cluster, "status --check"),
            ],
        ));
    }
    let wait = repeat(&admin(cluster, "status --check"));
    let heading = "The first restart ends the old password.";
    if cluster.is_local {
        steps.push(step(
            &format!("{heading} Stop each node just before you start it again"),
            cluster.kept.iter().flat_map(|node| [serve(cluster, node), wait.clone()]),
        ));
    } else {
        let copy = |node| install(cluster, node, &[PASSWORD]);
        let restart = |it: &Node| [ssh(&it.host, "sudo systemctl restart raftkv"), wait.clone()];
        steps.push(step("Copy it to the servers", cluster.kept.iter().flat_map(copy)));
        steps.push(step(
            &format!("{heading} Restart one node at a time"),
            cluster.kept.iter().flat_map(restart),
        ));
    }
    steps.join("\n\n")
}

/// Returns what to do after these files of nodes and of the proxy were replaced.
pub(super) fn for_certificates(
    cluster: &Cluster,
    nodes: &[(&Node, Vec<&str>)],
    for_proxy: &[&str],
) -> String {
    let mut steps = vec![format!(
        "Updated the copies in {}. Running nodes and proxies load new certificates without a \
         restart.",
        cluster.out.display()
    )];
    if !cluster.is_local && !nodes.is_empty() {
        let commands = nodes.iter().flat_map(|(node, names)| install(cluster, node, names));
        steps.push(step("Copy them to the servers", commands));
    }
    if !cluster.is_local && !for_proxy.is_empty() {
        let commands = install_proxy(cluster, for_proxy, "");
        steps.push(step("Update each host APP that has a proxy", commands));
    }
    steps.push(check(cluster));
    steps.join("\n\n")
}
