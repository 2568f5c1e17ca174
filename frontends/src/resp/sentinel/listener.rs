//! Opens and closes the Sentinel port, so that it takes clients only while it can name a master.
//!
//! Lettuce and Redisson ask the first sentinel that accepts their connection, and fail if it knows
//! no master. Every client goes on to the next sentinel after a refused connection.
//!
//! | The node | New connections |
//! |---|---|
//! | loads its data | are refused |
//! | waits for an election | wait in the listen queue |
//! | has no leader after that wait | are refused |

use std::time::Duration;

use raftkv_support::address::bind;
use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::monitor::Monitor;

const BACKLOG: u32 = 4096;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Returns a listener on the same port once a master is known, or `None` if the store stops first.
pub(super) async fn wait_for_master(
    mut listener: TcpListener,
    monitor: &Monitor,
) -> Option<TcpListener> {
    if monitor.is_loading() {
        listener = refuse_until(listener, monitor.wait_until_loaded()).await?;
    }
    let elected = || monitor.wait_until_has_master(true);
    match timeout(monitor.options.leader_timeout, elected()).await {
        Ok(is_running) => is_running.then_some(listener),
        Err(_) => {
            info!("the Sentinel port refuses connections until this node knows a leader");
            refuse_until(listener, elected()).await
        }
    }
}

/// Stops listening until `ready` completes. Listens again only if it returns true.
async fn refuse_until(
    listener: TcpListener,
    ready: impl Future<Output = bool>,
) -> Option<TcpListener> {
    let Ok(address) = listener.local_addr() else { return ready.await.then_some(listener) };
    drop(listener);
    // A bound socket keeps outgoing connections from taking the port.
    let mut socket = bind(address);
    if !ready.await {
        return None;
    }
    loop {
        match socket.or_else(|_| bind(address)).and_then(|socket| socket.listen(BACKLOG)) {
            Ok(listener) => return Some(listener),
            Err(error) => {
                warn!(%address, %error, "cannot listen on the Sentinel port; retrying");
                socket = Err(error);
            }
        }
        sleep(RETRY_INTERVAL).await;
    }
}
