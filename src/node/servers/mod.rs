//! The node's servers. This file starts and stops those for clients: RESP, HTTP and Sentinel.

mod connections;
pub(crate) mod grpc;
pub(crate) mod listen;
pub(crate) mod login;

use std::time::Duration;

use raftkv_config::Config;
use raftkv_frontends::resp::sentinel;
use raftkv_frontends::{http, resp};
use raftkv_support::task;
use raftkv_support::vital::vital;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tracing::warn;

use crate::handle::Handle;
use crate::shared::NodeShared;
use listen::Listeners;

/// How long the requests in flight may take when the node stops.
const STOP_DEADLINE: Duration = Duration::from_secs(5);
/// The longest that a Redis client waits for a leader. Some give up after two seconds.
const LEADER_TIMEOUT_MAX: Duration = Duration::from_millis(1_500);

pub(crate) struct Servers {
    tasks: JoinSet<std::io::Result<()>>,
    stop: watch::Sender<bool>,
}

impl Servers {
    pub(crate) fn start(
        listeners: Listeners,
        handle: &Handle,
        config: &Config,
        shared: &NodeShared,
    ) -> anyhow::Result<Self> {
        let (watchers, io_threads) = (config.limits.watchers(), shared.io_threads.len());
        let (has_sentinel, may_raise) = (listeners.sentinel.is_some(), shared.host.owns_process);
        let shards = config.shards.as_ref().map_or(0, |shards| shards.peers.len());
        let connections =
            connections::limits(has_sentinel, watchers, io_threads, shards, may_raise)?;
        shared.watchers.add_connections(connections.watchers);
        let (mut tasks, stop) = (JoinSet::new(), watch::Sender::new(false));
        let stopped = || stopped(stop.subscribe());
        let tls = || shared.tls.as_ref().map(|tls| tls.clients.clone());

        let options = resp_options(config, &connections);
        let resp = resp::serve(listeners.resp, tls(), handle.clone(), options, stopped());
        tasks.spawn(task::boxed(vital("resp-server", resp)));

        let options = http_options(config, &connections);
        let http = http::serve(listeners.http, tls(), handle.clone(), options, stopped());
        tasks.spawn(task::boxed(vital("http-server", http)));

        if let Some(listener) = listeners.sentinel {
            let options = sentinel_options(config, &connections);
            let (backend, sentinels) = (handle.clone().into(), shared.sentinels.clone());
            let server = sentinel::serve(listener, tls(), backend, sentinels, options, stopped());
            tasks.spawn(task::boxed(vital("sentinel-server", async {
                server.await;
                Ok(())
            })));
        }
        Ok(Self { tasks, stop })
    }

    /// Accepts no more requests, and waits for those in flight. The event loop must still run.
    pub(crate) async fn stop(mut self) {
        self.stop.send_replace(true);
        let joined = async { while self.tasks.join_next().await.is_some() {} };
        if tokio::time::timeout(STOP_DEADLINE, joined).await.is_err() {
            warn!(
                "shutdown timed out after {STOP_DEADLINE:?}; remaining client requests were cut off"
            );
        }
    }
}

impl Drop for Servers {
    /// Lets the connections write the errors with which the event loop ends their requests.
    fn drop(&mut self) {
        self.tasks.detach_all();
    }
}

async fn stopped(mut stop: watch::Receiver<bool>) {
    // An error means that the node has ended, which also stops the server.
    let _ = stop.wait_for(|stop| *stop).await;
}

fn leader_timeout(config: &Config) -> Duration {
    // A node may campaign only after twice the timeout, and then has to be elected.
    Duration::from_millis(u64::from(config.election_timeout_ms) * 3).min(LEADER_TIMEOUT_MAX)
}

fn resp_options(config: &Config, connections: &connections::Limits) -> resp::Options {
    resp::Options {
        max_connections: connections.resp,
        max_bulk_bytes: config.limits.value_bytes() as usize,
        max_request_bytes: config.limits.request_bytes(),
        max_held_bytes: config.limits.held_bytes(),
        leader_patience: leader_timeout(config),
        ..resp::Options::default()
    }
}

fn http_options(config: &Config, connections: &connections::Limits) -> http::Options {
    http::Options {
        max_connections: connections.http,
        max_value_bytes: config.limits.value_bytes() as usize,
        max_buffered_bytes: config.limits.http_bytes(),
        body_timeout: config.limits.http_body_timeout(),
        ..http::Options::default()
    }
}

fn sentinel_options(config: &Config, connections: &connections::Limits) -> sentinel::Options {
    let mut options = sentinel::Options::new(config.clients.sentinel_master_name.clone());
    options.max_connections = connections.sentinel;
    options.leader_timeout = leader_timeout(config);
    options.refuses_without_master = true;
    options
}
