//! `raftkv init`: writes the configuration and the secrets of a secured cluster.
//!
//! | Path in `--out` | Content |
//! |---|---|
//! | `certs` | The CA, every node's certificate, the password and the key of the backups |
//! | `ID` | All that one node needs: `raftkv.toml`, and copies of its secrets |
//! | `proxy` | All that a proxy needs: `proxy.toml`, and the CA's certificate |
//! | `admin.toml` | The settings of the administrative commands, and the list of nodes |

mod nodes;
mod proxy;
mod texts;

use std::fs::{DirBuilder, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, ensure};
use ring::rand::SystemRandom;

use self::nodes::{Cluster, Node};
use super::certs::{self, Subject};
use crate::output::{print_line, print_note};
use crate::tool_config::ToolConfig;

const ADMIN: &str = "admin.toml";
const CERTS: &str = "certs";
const NODE_FILE: &str = "raftkv.toml";
const PROXY_FILE: &str = "proxy.toml";
/// The secrets that all nodes share.
const SECRETS: [&str; 2] = ["password", "backup.key"];

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct InitArgs {
    /// Directory for the files; created if missing. If it is from an earlier 'raftkv init', the
    /// nodes are added to that cluster
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// A node, and the IP address or host name at which the other nodes and the clients reach it.
    /// Further names, after commas, go into its certificate
    #[arg(value_name = "ID=HOST,…", value_parser = certs::parse_node, required = true)]
    nodes: Vec<Subject>,
    /// Rehearse on this machine: all paths lie in DIR, HOST defaults to 127.0.0.1, and nodes that
    /// share an address get consecutive ports
    #[arg(long)]
    local: bool,
    /// Port for Redis clients [default: 7001, or that of the cluster]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    resp_port: Option<u16>,
    /// Port for HTTP clients [default: 8001, or that of the cluster]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    http_port: Option<u16>,
    /// Port for the other nodes [default: 9001, or that of the cluster]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    grpc_port: Option<u16>,
}

/// Writes the files, and prints the remaining commands.
pub(crate) fn run(args: &InitArgs) -> anyhow::Result<()> {
    let out = std::path::absolute(&args.out).context("--out")?;
    ensure!(
        out.to_str().is_some_and(|it| !it.contains(char::is_control)),
        "--out: the path goes into TOML files, so it must be UTF-8 without control characters"
    );
    let cluster = Cluster::plan(args, out.components().collect())?;
    let mut created = Created::default();
    write_files(&cluster, &args.nodes, &mut created)?;
    let proxy_file = proxy::prepare(&cluster, &mut created)?;
    let cannot_write = |path: &Path| format!("cannot write {}", path.display());
    write_admin_file(&cluster).with_context(|| cannot_write(&cluster.out.join(ADMIN)))?;
    created.0.clear();
    let path = cluster.proxy_dir().join(PROXY_FILE);
    proxy_file.persist(&path).with_context(|| cannot_write(&path))?;
    cluster.warnings().iter().for_each(|it| print_note(format_args!("warning: {it}")));
    print_line(texts::next_steps(&cluster));
    Ok(())
}

fn write_files(
    cluster: &Cluster,
    subjects: &[Subject],
    created: &mut Created,
) -> anyhow::Result<()> {
    let (out, certs) = (&cluster.out, cluster.out.join(CERTS));
    if cluster.is_new() {
        let missing = Vec::from_iter(out.ancestors().take_while(|dir| !dir.exists()));
        missing.into_iter().rev().chain([&*certs]).try_for_each(|dir| created.directory(dir))?;
        SECRETS.iter().try_for_each(|name| write_new(&certs.join(name), secret()?.as_bytes()))?;
    }
    for Node { id, .. } in &cluster.added {
        created.directory(&out.join(id.as_str()))?;
        created.0.extend(["pem", "key"].map(|kind| certs.join(format!("{id}.{kind}"))));
    }
    certs::issue(&certs, subjects)?;
    for node in &cluster.added {
        let dir = out.join(node.id.as_str());
        let own = ["pem", "key"].map(|it| (format!("{}.{it}", node.id), format!("node.{it}")));
        let shared = SECRETS.into_iter().chain(["ca.pem"]).map(|it| (it.into(), it.into()));
        for (from, to) in shared.chain(own) {
            let from = certs.join(from);
            let bytes = std::fs::read(&from);
            let bytes = bytes.with_context(|| format!("cannot read {}", from.display()))?;
            write_new(&dir.join(to), &bytes)?;
        }
        write_new(&dir.join(NODE_FILE), texts::node_file(cluster, node).as_bytes())?;
    }
    Ok(())
}

/// This step is atomic, and makes the added nodes a part of the cluster's directory.
fn write_admin_file(cluster: &Cluster) -> anyhow::Result<()> {
    let path = cluster.out.join(ADMIN);
    let text = match cluster.is_new() {
        true => texts::admin_file(cluster),
        false => texts::with_added_nodes(&std::fs::read_to_string(&path)?, cluster),
    };
    let mut file = tempfile::NamedTempFile::new_in(&cluster.out)?;
    file.write_all(text.as_bytes())?;
    file.as_file().sync_all()?;
    let peers = ToolConfig::load(file.path()).ok().and_then(|it| nodes::peers_in(&it).ok());
    ensure!(
        peers.is_some_and(|it| it.len() == cluster.peers.len()),
        "its keys endpoint and grpc-peers must each be on one line"
    );
    if cluster.is_new() { file.persist_noclobber(path) } else { file.persist(path) }?;
    Ok(())
}

/// Returns a line with 256 random bits in hexadecimal, which is safe in a URL.
fn secret() -> anyhow::Result<String> {
    let random = ring::rand::generate::<[u8; 32]>(&SystemRandom::new());
    let bytes = random.map_err(|_| anyhow!("the system gives no random numbers"))?.expose();
    Ok(bytes.map(|byte| format!("{byte:02x}")).concat() + "\n")
}

fn write_new(path: &Path, bytes: &[u8]) -> anyhow::Result<()> {
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    let written = file.and_then(|mut file| file.write_all(bytes).and_then(|()| file.sync_all()));
    written.with_context(|| format!("cannot write {}", path.display()))
}

/// The paths that this run has created. They are deleted when it is dropped.
#[derive(Default)]
struct Created(Vec<PathBuf>);

impl Created {
    fn directory(&mut self, path: &Path) -> anyhow::Result<()> {
        let result = DirBuilder::new().mode(0o700).create(path);
        result.with_context(|| format!("cannot create {}", path.display()))?;
        self.0.push(path.to_owned());
        Ok(())
    }
}

impl Drop for Created {
    fn drop(&mut self) {
        for path in self.0.iter().rev() {
            let _ = std::fs::remove_file(path).or_else(|_| std::fs::remove_dir_all(path));
        }
    }
}
