//! Forwarding of operator requests, such as `cluster remove` (`proto/admin.proto`).
//!
//! They are rare, so each is a single call on a new connection that bypasses the router.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use proto::admin_client::AdminClient;
use proto::admin_server::{Admin, AdminServer};
use proto::change_request::Change;
use proto::{
    Action, AdminRequest, AdminResponse, ChangeRequest, ClientsRequest, QueryRequest,
    StatusRequest, StatusResponse,
};
use raftkv_api_client::responses;
use raftkv_frontends::backend::{Backend, Store};
use raftkv_frontends::console::NodeState;
use raftkv_frontends::{AdminAction, Error, barrier};
use raftkv_proto::admin::v1 as proto;
use raftkv_storage::keyspace::{Reply, reply_codec};
use raftkv_storage::members::{ClusterStatus, MemberRequest};
use raftkv_storage::types::{ClusterId, NodeId};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Response, Status};

use crate::peers::reports::checked_addresses;
use crate::shared::NodeShared;
use crate::spanning::switch;

/// The deadline for connecting, and for the reply to a ping during a call.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(3);
const PING_INTERVAL: Duration = Duration::from_millis(500);
/// Fits a full slow log, and the CLIENT LIST of 100,000 clients with long names.
const QUERY_REPLY_BYTES_MAX: usize = 128 << 20;

fn cluster_id(store: &dyn Store) -> String {
    store.cluster().borrow().cluster.map(|id| id.to_string()).unwrap_or_default()
}

/// A connection to the leader, or to any member for a call about its clients. The caller
/// limits the duration of a call.
pub(super) struct Leader {
    cluster: String,
    client: AdminClient<Channel>,
}

impl Leader {
    pub(super) async fn connect(
        store: &dyn Store,
        id: NodeId,
        at: Endpoint,
        shared: &NodeShared,
    ) -> Result<Self, Error> {
        let connector = shared.connector(id, at, SILENCE_TIMEOUT);
        let channel = connector.connect(PING_INTERVAL).await.map_err(|_| Error::NoLeader)?;
        Ok(Self { cluster: cluster_id(store), client: AdminClient::new(channel) })
    }

    pub(super) async fn administer(mut self, action: AdminAction) -> Result<Reply, Error> {
        let (action, index) = match action {
            AdminAction::Upgrade => (Action::Upgrade, 0),
            AdminAction::ResetClock => (Action::ResetClock, 0),
            AdminAction::SkipEntry(index) => (Action::SkipEntry, index),
        };
        let request = AdminRequest { cluster: self.cluster, action: action.into(), index };
        decode_result(self.client.administer(request).await)
    }

    pub(super) async fn change_members(mut self, request: MemberRequest) -> Result<Reply, Error> {
        let request = ChangeRequest { cluster: self.cluster, change: Some(encode_change(request)) };
        decode_result(self.client.change_members(request).await)
    }

    /// Returns the number of affected clients, or `None` unless the member confirms the command.
    pub(super) async fn control_clients(mut self, words: Vec<Bytes>) -> Option<i64> {
        let request = ClientsRequest { cluster: self.cluster, words };
        match decode_result(self.client.control_clients(request).await) {
            Ok(Reply::Integer(count)) => Some(count),
            _ => None,
        }
    }

    pub(super) async fn pause(mut self) -> Option<Vec<Bytes>> {
        let request = StatusRequest { cluster: self.cluster, is_linearizable: false };
        Some(self.client.get_pause(request).await.ok()?.into_inner().words)
    }

    pub(super) async fn status(mut self, is_linearizable: bool) -> Option<ClusterStatus> {
        let request = StatusRequest { cluster: self.cluster, is_linearizable };
        let response = self.client.get_status(request).await;
        responses::decode_cluster(&response.ok()?.into_inner().json)
    }
}

/// Asks the member at the other end of `channel` for its state.
pub(super) async fn inspect(store: &dyn Store, channel: Channel) -> Option<NodeState> {
    let request = StatusRequest { cluster: cluster_id(store), is_linearizable: false };
    let response = AdminClient::new(channel).inspect(request).await.ok()?;
    responses::decode_node(&response.into_inner().json)
}

/// Sends a query to the member at the other end of `channel`.
pub(super) async fn query(
    cluster: Option<ClusterId>,
    channel: Channel,
    member: NodeId,
    words: Vec<Bytes>,
) -> Option<Reply> {
    let cluster = cluster.map(|id| id.to_string()).unwrap_or_default();
    let request = QueryRequest { cluster, member: member.to_string(), words };
    let mut client = AdminClient::new(channel).max_decoding_message_size(QUERY_REPLY_BYTES_MAX);
    decode_result(client.query(request).await).ok()
}

pub(crate) type Server = AdminServer<AdminService>;
type CallResult<T = AdminResponse> = Result<Response<T>, Status>;

/// The leader's side. Its store must not forward, or two nodes could forward to each other.
pub(crate) struct AdminService(pub(super) Backend, pub(super) Arc<NodeShared>);

impl AdminService {
    fn check_cluster(&self, cluster: &str) -> Result<(), Status> {
        if cluster != cluster_id(&*self.0.store) {
            return Err(Status::failed_precondition("the sender belongs to another cluster"));
        }
        Ok(())
    }
}

#[tonic::async_trait]
impl Admin for AdminService {
    async fn administer(&self, request: Request<AdminRequest>) -> CallResult {
        let request = request.into_inner();
        self.check_cluster(&request.cluster)?;
        let action = match request.action() {
            Action::Upgrade => AdminAction::Upgrade,
            Action::ResetClock => AdminAction::ResetClock,
            Action::SkipEntry => AdminAction::SkipEntry(request.index),
            Action::Unspecified => return Err(Status::unimplemented("unknown action")),
        };
        encode_result(self.0.admin.administer(action).await)
    }

    async fn change_members(&self, request: Request<ChangeRequest>) -> CallResult {
        let request = request.into_inner();
        self.check_cluster(&request.cluster)?;
        let change = request.change.and_then(decode_change);
        let change = change.ok_or_else(|| Status::unimplemented("unknown or malformed change"))?;
        encode_result(self.0.admin.change_members(change).await)
    }

    async fn get_status(&self, request: Request<StatusRequest>) -> CallResult<StatusResponse> {
        self.check_cluster(&request.get_ref().cluster)?;
        if request.get_ref().is_linearizable {
            barrier::attempt(&*self.0.store).await.map_err(|error| encode_error(&error))?;
        }
        let status = self.0.admin.cluster_status().await.map_err(|error| encode_error(&error))?;
        status_response(responses::encode_cluster(&status))
    }

    async fn get_resharding(
        &self,
        request: Request<proto::ReshardingRequest>,
    ) -> CallResult<StatusResponse> {
        let prepared = switch::prepare_answer(request.get_ref().inherited, &*self.0.store, &self.1);
        prepared.await.map_err(|error| encode_error(&error))?;
        let status = self.0.admin.cluster_status().await.map_err(|error| encode_error(&error))?;
        status_response(serde_json::to_string(&(status, self.1.reshard.borrow().as_deref())))
    }

    async fn control_clients(&self, request: Request<ClientsRequest>) -> CallResult {
        let ClientsRequest { cluster, words } = request.into_inner();
        self.check_cluster(&cluster)?;
        let calls = self.1.session_calls.get().ok_or_else(|| Status::unavailable("starting"))?;
        encode_result(Ok(calls.control_clients(words).await))
    }

    async fn query(&self, request: Request<QueryRequest>) -> CallResult {
        let QueryRequest { cluster, member, words } = request.into_inner();
        self.check_cluster(&cluster)?;
        if member != self.0.store.cluster().borrow().node.as_str() {
            return Err(Status::failed_precondition("the query is for another member"));
        }
        let calls = self.1.session_calls.get().ok_or_else(|| Status::unavailable("starting"))?;
        encode_result(Ok(calls.answer_query(words).await))
    }

    async fn get_pause(&self, request: Request<StatusRequest>) -> CallResult<ClientsRequest> {
        // An empty node does not know the cluster's ID yet.
        let cluster = request.into_inner().cluster;
        if !cluster.is_empty() {
            self.check_cluster(&cluster)?;
        }
        let words = self.1.session_calls.get().and_then(|calls| calls.cluster_pause());
        Ok(Response::new(ClientsRequest { cluster, words: words.unwrap_or_default() }))
    }

    async fn inspect(&self, request: Request<StatusRequest>) -> CallResult<StatusResponse> {
        self.check_cluster(&request.get_ref().cluster)?;
        let node = self.0.store.cluster().borrow().node;
        let state = self.0.admin.inspect(node).await.map_err(|error| encode_error(&error))?;
        status_response(responses::encode_node(state.as_ref()))
    }
}

fn status_response(json: serde_json::Result<String>) -> CallResult<StatusResponse> {
    let json = json.map_err(|error| Status::from_error(error.into()))?;
    Ok(Response::new(StatusResponse { json }))
}

fn encode_error(error: &Error) -> Status {
    match error {
        Error::Unknown => Status::unknown(error.to_string()),
        _ => Status::failed_precondition(error.to_string()),
    }
}

fn encode_result(result: Result<Reply, Error>) -> CallResult {
    let reply = result.map_err(|error| encode_error(&error))?;
    Ok(Response::new(AdminResponse { reply: reply_codec::encode(&[reply]).into() }))
}

fn decode_result(result: CallResult) -> Result<Reply, Error> {
    let response = result.map_err(|status| match status.code() {
        // The call has not run. A stale address can lead to another gRPC server.
        Code::FailedPrecondition | Code::Unimplemented => Error::NoLeader,
        _ => Error::Unknown,
    })?;
    let replies = reply_codec::decode(&response.into_inner().reply);
    replies.and_then(|mut replies| replies.pop()).ok_or(Error::Unknown)
}

fn encode_change(request: MemberRequest) -> Change {
    match request {
        MemberRequest::Join { id, addresses, stays_learner } => Change::Join(proto::Join {
            node: id.to_string(),
            grpc_address: addresses.grpc,
            http_url: addresses.http,
            resp_address: addresses.resp,
            stays_learner,
        }),
        MemberRequest::Remove(id) => Change::Remove(id.to_string()),
        MemberRequest::Promote(id) => Change::Promote(id.to_string()),
        MemberRequest::TransferLeader(to) => {
            Change::TransferLeader(to.map(|id| id.to_string()).unwrap_or_default())
        }
        MemberRequest::SwitchSite(site) => Change::SwitchSite(site.to_string()),
        MemberRequest::CheckSite(site) => Change::CheckSite(site.to_string()),
    }
}

fn decode_change(change: Change) -> Option<MemberRequest> {
    Some(match change {
        Change::Join(join) => MemberRequest::Join {
            id: join.node.parse().ok()?,
            addresses: checked_addresses(&join.grpc_address, &join.http_url, &join.resp_address),
            stays_learner: join.stays_learner,
        },
        Change::Remove(id) => MemberRequest::Remove(id.parse().ok()?),
        Change::Promote(id) => MemberRequest::Promote(id.parse().ok()?),
        Change::TransferLeader(id) if id.is_empty() => MemberRequest::TransferLeader(None),
        Change::TransferLeader(id) => MemberRequest::TransferLeader(Some(id.parse().ok()?)),
        Change::SwitchSite(site) => MemberRequest::SwitchSite(site.parse().ok()?),
        Change::CheckSite(site) => MemberRequest::CheckSite(site.parse().ok()?),
    })
}
