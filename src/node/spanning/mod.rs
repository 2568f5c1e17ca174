//! The features that span shards: one set of users, PUBLISH (`proto/spanning.proto`), and the
//! switch of a resharding.

mod change;
mod copy;
mod links;
mod relay;
pub(crate) mod switch;

use std::sync::Arc;

pub(crate) use change::change_users;
use copy::Copier;
pub(crate) use links::Links;
use links::proto::spanning_server::{Spanning, SpanningServer};
use links::proto::{
    ChangeUsersRequest, ChangeUsersResponse, Done, GetUsersRequest, GetUsersResponse, Header,
    RefreshUsersRequest, RelayRequest,
};
use links::{Sender, refused};
use raftkv_support::task;
use raftkv_support::vital::vital;
use raftkv_transport::connection::connector::Traffic;
use raftkv_transport::connection::identity::Identity;
use relay::Inbox;
use tonic::{Request, Response, Status};

/// Starts the background task, and returns the service. Without shards, it refuses every call.
pub(crate) fn start(links: Option<Links>, traffic: Traffic) -> SpanningServer<SpanningService> {
    let Some(links) = links else { return SpanningServer::new(SpanningService(None)) };
    let (mut cluster, bytes_max) = (links.store.cluster(), links.shared.limits.message_bytes());
    let state =
        Arc::new(SpanningState { links, copier: Copier::default(), inbox: Inbox::default() });
    let service = SpanningService(Some(Arc::clone(&state)));
    task::spawn(vital("shard-links", async move {
        let (copying, relaying) =
            (state.copier.run(&state.links), relay::run(&state.links, traffic));
        tokio::select! {
            _ = Box::pin(async { tokio::join!(copying, relaying) }) => {}
            // The event loop has ended.
            _ = cluster.wait_for(|_| false) => {}
        }
    }));
    SpanningServer::new(service).max_decoding_message_size(bytes_max)
}

struct SpanningState {
    links: Links,
    copier: Copier,
    inbox: Inbox,
}

pub(crate) struct SpanningService(Option<Arc<SpanningState>>);

type CallResult<T = Done> = Result<Response<T>, Status>;

impl SpanningService {
    fn admit<T>(
        &self,
        request: &Request<T>,
        header: Option<&Header>,
    ) -> Result<(&SpanningState, Sender), Status> {
        let named = header.and_then(|header| Some((header, header.sender.parse().ok()?)));
        let (header, node) = named.ok_or_else(|| Status::invalid_argument("malformed sender"))?;
        Identity::of(request).check_sender(node)?;
        let state = self.0.as_deref().ok_or_else(|| refused("this cluster has no shards"))?;
        Ok((state, state.links.check(node, header)?))
    }
}

#[tonic::async_trait]
impl Spanning for SpanningService {
    async fn get_users(&self, request: Request<GetUsersRequest>) -> CallResult<GetUsersResponse> {
        let (state, sender) = self.admit(&request, request.get_ref().header.as_ref())?;
        let table = copy::serve(&state.links, sender).await?;
        Ok(Response::new(GetUsersResponse { table: table.into() }))
    }

    async fn change_users(
        &self,
        request: Request<ChangeUsersRequest>,
    ) -> CallResult<ChangeUsersResponse> {
        let (state, _) = self.admit(&request, request.get_ref().header.as_ref())?;
        change::serve(&state.links, request.get_ref()).await.map(Response::new)
    }

    async fn refresh_users(&self, request: Request<RefreshUsersRequest>) -> CallResult {
        let (state, _) = self.admit(&request, request.get_ref().header.as_ref())?;
        state.copier.refresh(&state.links).await?;
        Ok(Response::new(Done {}))
    }

    async fn relay(&self, request: Request<RelayRequest>) -> CallResult {
        let (state, sender) = self.admit(&request, request.get_ref().header.as_ref())?;
        state.inbox.deliver(&state.links, sender, request.into_inner()).await?;
        Ok(Response::new(Done {}))
    }
}
