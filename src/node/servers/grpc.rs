//! The gRPC server for peers. It starts before the log is loaded, so that start-up can see polls.
//! Calls to the other services wait until those exist. A stranger can only poll.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::anyhow;
use futures_util::StreamExt;
use raftkv_config::Config;
use raftkv_tls::node::NodeTls;
use raftkv_transport::Timeouts;
use raftkv_transport::connection::keyring::Trust;
use raftkv_transport::connection::listener;
use raftkv_transport::connection::login::Login;
use raftkv_transport::connection::network::Network;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::service::Routes;
use tower::{ServiceExt, service_fn};
use tracing::info;

use super::{listen, login};
use crate::handle::Handle;
use crate::peers::reports::{self, ReportEvent};
use crate::shared::NodeShared;

/// The limit on concurrent checks of logins, and on waiting logins. Callers repeat a dropped login.
const LOGINS_MAX: usize = 16;

/// The running server. Dropping it closes the listener.
pub(crate) struct GrpcServer {
    pub(crate) address: SocketAddr,
    services: watch::Sender<Option<Routes>>,
    logins: ReceiverStream<Login>,
    task: JoinSet<anyhow::Error>,
}

impl GrpcServer {
    pub(crate) async fn start(
        config: &Config,
        tls: Option<Arc<NodeTls>>,
        network: Arc<Network>,
        polls: mpsc::Sender<ReportEvent>,
    ) -> anyhow::Result<Self> {
        let listener = listen::for_peers(config).await?;
        let address = listener.local_addr()?;
        if let Some(listed) = &config.membership.own_grpc
            && !listed.ends_with(&format!(":{}", address.port()))
        {
            info!(
                "--grpc-peers names this node at {listed}, and it listens on {address}; unless \
                 that port is mapped to this one, correct --grpc-port"
            );
        }
        let timeouts = Timeouts::from_election_ms(config.election_timeout_ms);
        let (services, later) = watch::channel(None::<Routes>);
        let when_loaded = service_fn(move |request: tonic::codegen::http::Request<_>| {
            let mut later = later.clone();
            async move {
                if request.extensions().get::<Trust>() != Some(&Trust::Member) {
                    let reason = "the caller has not proved that it knows the cluster's password";
                    return Ok(Status::unauthenticated(reason).into_http());
                }
                let routes = later.wait_for(Option::is_some).await.ok().and_then(|it| it.clone());
                match routes {
                    Some(routes) => routes.oneshot(request).await,
                    None => Ok(Status::unavailable("the node is stopping").into_http()),
                }
            }
        });
        let keyring = network.keyring();
        let early = Routes::new(reports::service(config.node, network, polls)).into_axum_router();
        let routes = early.fallback_service(when_loaded).into();
        let mut task = JoinSet::new();
        let shards = config.shards.as_ref().map_or(0, |shards| shards.peers.len());
        let (received, logins) = mpsc::channel(LOGINS_MAX);
        task.spawn(listener::serve_grpc(
            listener, tls, keyring, routes, received, timeouts, shards,
        ));
        Ok(Self { address, services, logins: logins.into(), task })
    }

    /// Adds the remaining services. Returns only if the server fails.
    pub(crate) async fn serve(
        &mut self,
        services: Routes,
        handle: &Handle,
        shared: &NodeShared,
    ) -> anyhow::Error {
        self.services.send_replace(Some(services.prepare()));
        let backend = handle.clone().into();
        // This ends when the listener does.
        (&mut self.logins)
            .for_each_concurrent(LOGINS_MAX, |it| login::check(it, &backend, shared))
            .await;
        let ended = self.task.join_next().await.and_then(Result::ok);
        let error = ended.unwrap_or_else(|| anyhow!("its task panicked"));
        error.context("the gRPC server stopped unexpectedly")
    }
}
