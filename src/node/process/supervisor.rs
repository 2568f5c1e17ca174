//! Notifications to the service manager, in the protocol of sd_notify(3).
//!
//! READY means that the data is loaded and the ports are served. It does not wait for a leader:
//! the first node of a cluster has none until the others start, and `systemctl start` would block.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::sync::Arc;
use std::time::Duration;

use raftkv_frontends::Cluster;
use raftkv_support::task;
use socket2::{Domain, SockAddr, Socket, Type};
use tokio::net::UnixDatagram;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::warn;

/// How long a shutdown waits for a service manager that does not read its socket.
const STOPPING_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a join may delay READY. A refusal within this time fails `systemctl start`.
const JOIN_TIMEOUT: Duration = Duration::from_secs(3);

/// The service manager's socket. The default has none, and reports nothing.
#[derive(Clone, Debug, Default)]
pub(crate) struct Supervisor(Option<Arc<OsStr>>);

impl Supervisor {
    pub(crate) fn from_environment() -> Self {
        Self(std::env::var_os("NOTIFY_SOCKET").filter(|it| !it.is_empty()).map(Arc::from))
    }

    /// Reports that the data directory is being read.
    pub(crate) fn loading(&self) {
        self.notify_in_background("STATUS=loading the snapshot and the log");
    }

    /// Awaits `join`. A node that cannot reach its cluster is reported as started, as a founder is.
    pub(crate) async fn joining<T>(&self, join: impl Future<Output = T>) -> T {
        let mut join = std::pin::pin!(join);
        tokio::select! {
            joined = &mut join => return joined,
            () = sleep(JOIN_TIMEOUT) => {}
        }
        self.notify_in_background("READY=1\nSTATUS=waiting to join the cluster");
        join.await
    }

    /// Reports readiness, and then each change of leader, for `systemctl status`.
    pub(crate) fn serving(&self, mut cluster: watch::Receiver<Arc<Cluster>>) {
        let supervisor = self.clone();
        task::spawn(async move {
            let mut reported = describe(&cluster.borrow_and_update());
            supervisor.notify(&format!("READY=1\nSTATUS={reported}")).await;
            while cluster.changed().await.is_ok() {
                let status = describe(&cluster.borrow_and_update());
                if status != reported {
                    supervisor.notify(&format!("STATUS={status}")).await;
                    reported = status;
                }
            }
        });
    }

    /// Reports the start of a shutdown. systemd then kills the process unless it exits in time, so
    /// a node that restarts itself must not call this.
    pub(crate) async fn stopping(&self) {
        let _ = timeout(STOPPING_TIMEOUT, self.notify("STOPPING=1")).await;
    }

    fn notify_in_background(&self, message: &'static str) {
        let supervisor = self.clone();
        task::spawn(async move { supervisor.notify(message).await });
    }

    async fn notify(&self, message: &str) {
        if let Some(address) = &self.0
            && let Err(error) = send(address, message).await
        {
            warn!(%error, ?address, "cannot notify the service manager (NOTIFY_SOCKET)");
        }
    }
}

fn describe(cluster: &Cluster) -> String {
    match cluster.leader {
        Some(leader) if leader == cluster.node => format!("leader in term {}", cluster.term),
        Some(leader) => format!("following {leader} in term {}", cluster.term),
        None => "waiting for a leader".to_owned(),
    }
}

async fn send(address: &OsStr, message: &str) -> io::Result<()> {
    let path = match address.as_bytes() {
        // An abstract socket.
        [b'@', name @ ..] => OsString::from_vec([b"\0", name].concat()),
        _ => address.to_owned(),
    };
    let socket = Socket::new(Domain::UNIX, Type::DGRAM, None)?;
    socket.set_nonblocking(true)?;
    socket.connect(&SockAddr::unix(path)?)?;
    UnixDatagram::from_std(socket.into())?.send(message.as_bytes()).await.map(drop)
}
