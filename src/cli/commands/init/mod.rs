//! `raftkv init`: writes the configuration and the secrets of a secured cluster, and updates them.
//!
//! | Path in `--out` | Content |
//! |---|---|
//! | `certs` | The CA, every node's certificate, the password and the key of the backups |
//! | `ID` | All that one node needs: `raftkv.toml`, and copies of its secrets |
//! | `proxy` | All that a proxy needs: `proxy.toml`, and the CA's certificate |
//! | `admin.toml` | The settings of the administrative commands, and the list of nodes |

mod changes;
mod edit;
mod files;
mod nodes;
mod proxy;
mod secrets;
mod steps;
mod texts;

use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, ensure};
use raftkv_archive::{Keys, Location};
use raftkv_storage::types::NodeId;

use self::changes::Changes;
use self::nodes::Cluster;
pub(super) use self::secrets::{certs_in, copy_certificates};
use super::cert_directory::{self, Subject};
use crate::output::{print_line, print_note};

const ADMIN: &str = "admin.toml";
const CERTS: &str = "certs";
const NODE_FILE: &str = "raftkv.toml";
const PROXY_FILE: &str = "proxy.toml";
const CA: &str = "ca.pem";
const PASSWORD: &str = "password";
/// The earlier passwords, one on each line and the newest first.
const OLD_PASSWORD: &str = "password.old";
const BACKUP_KEY: &str = "backup.key";

#[derive(Clone, Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("change"))]
pub(crate) struct InitArgs {
    /// Directory for the files; created if missing. If it is from an earlier 'raftkv init', the
    /// nodes are added to that cluster
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// A node, and the IP address or host name at which the other nodes and the clients reach it.
    /// Further names, after commas, go into its certificate
    #[arg(value_name = "ID=HOST,…", value_parser = cert_directory::parse_node)]
    #[arg(required_unless_present_any = ["remove", "new_password"])]
    nodes: Vec<Subject>,
    /// Add the nodes to the cluster in DIR, and fail if DIR has none
    #[arg(long, group = "change")]
    add: bool,
    /// Give existing nodes these new addresses. They keep their data and settings
    #[arg(long = "move", group = "change")]
    moves: bool,
    /// Replace this node with the given one, which gets its settings and starts empty. The new node
    /// may have the same id or address
    #[arg(long, value_name = "ID", group = "change")]
    replace: Option<NodeId>,
    /// Remove this node
    #[arg(long, value_name = "ID", group = "change", conflicts_with = "nodes")]
    remove: Option<NodeId>,
    /// Change the password of the user "default" to a new random one
    #[arg(long, group = "change", conflicts_with = "nodes")]
    new_password: bool,
    /// Use this key for the backups in a new DIR. If the old DIR is lost, give a copy of a server's
    /// /etc/raftkv/backup.key, so that the existing backups can still be restored
    #[arg(long, value_name = "FILE", group = "change")]
    backup_key: Option<PathBuf>,
    /// Also keep a log archive in a new cluster, for a restore to any point in time:
    /// s3://BUCKET/PREFIX, or a directory that all nodes share. The key of the backups encrypts it
    #[arg(long, value_name = "URL", conflicts_with = "new_password", help_heading = "Archive")]
    archive: Option<Location>,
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
    let out: PathBuf = out.components().collect();
    let is_change = args.add || args.moves || args.new_password || args.retired().is_some();
    let cluster = match is_change || out.join(ADMIN).exists() {
        true => Cluster::read(out)?,
        false => Cluster::empty(out),
    };
    if args.new_password {
        print_line(secrets::change_password(&cluster)?);
        return Ok(());
    }
    let cluster = cluster.plan(args)?;
    let backup_key = args.backup_key.as_deref().map(read_backup_key).transpose()?;
    let mut changes = Changes::default();
    files::prepare_nodes(&cluster, backup_key, &mut changes)?;
    proxy::prepare(&cluster, &mut changes)?;
    files::prepare_admin(&cluster, &mut changes)?;
    // The steps read the files of the removed nodes.
    let steps = steps::for_nodes(&cluster);
    changes.commit()?;
    cluster.warnings().iter().for_each(|it| print_note(format_args!("warning: {it}")));
    print_line(steps);
    let mut removed = cluster.retired.iter().filter(|node| !cluster.is_added(node.id));
    removed.try_for_each(|node| files::retire(&cluster, node))
}

impl InitArgs {
    /// Returns the node that is replaced or removed.
    fn retired(&self) -> Option<NodeId> {
        self.replace.or(self.remove)
    }
}

fn read_backup_key(path: &Path) -> anyhow::Result<String> {
    Keys::read(path).map_err(|reason| anyhow!("--backup-key: {reason}"))?;
    changes::read(path)
}
