//! Checks of the ports and of the data from an earlier run, before `raftkv dev` starts its nodes.

use std::collections::BTreeMap;
use std::fs::{File, TryLockError};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;

use anyhow::bail;

const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);

/// The state of a node's data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Data {
    Absent,
    Stored,
    /// A node runs on it, for example after a manual restart.
    InUse,
}

impl Data {
    pub(super) fn of(dir: &Path) -> Self {
        let lock = File::open(dir.join("LOCK")).map(|file| file.try_lock());
        match lock {
            Ok(Err(TryLockError::WouldBlock)) => Self::InUse,
            _ if dir.join("IDENTITY").exists() => Self::Stored,
            _ => Self::Absent,
        }
    }
}

/// Fails if all nodes run already, or if another program listens on a port of one that does not.
/// `ports` has each port's flag; those of one flag are in the order of `nodes`.
pub(super) fn check(dir: &Path, nodes: &[Data], ports: &BTreeMap<u16, &str>) -> anyhow::Result<()> {
    if nodes.iter().all(|data| *data == Data::InUse) {
        bail!(
            "--data-dir: the nodes in {} are already running; stop them, or give a second cluster \
             its own --data-dir and ports",
            dir.display()
        );
    }
    // Each flag has a range of one port per node, and the ranges do not overlap.
    for ((port, flag), data) in ports.iter().zip(nodes.iter().cycle()) {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, *port));
        if *data != Data::InUse && TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).is_ok() {
            bail!(
                "{flag}: port {port} is already in use; stop that program, or set another {flag}"
            );
        }
    }
    Ok(())
}

/// Returns the members in a node's refusal of data from a cluster with other members.
pub(super) fn stored_members(line: &str) -> Option<&str> {
    let (_, rest) = line.split_once("belongs to a cluster of ")?;
    Some(rest.split_once(", but the flags name")?.0)
}

/// Explains that the data in `dir` has these members, and not as many as `--nodes` says.
pub(super) fn other_size(dir: &Path, members: &str, nodes: u8) -> anyhow::Error {
    let (dir, count) = (dir.display(), members.split(", ").count());
    let noun = if count == 1 { "node" } else { "nodes" };
    anyhow::anyhow!(
        "--nodes is {nodes}, but {dir} has the data of a cluster of {count} {noun} ({members}); \
         pass --nodes {count} to keep it, or start a new cluster with another --data-dir"
    )
}
