//! Forwarding of operator requests, such as `cluster upgrade` (`proto/admin.proto`).
//!
//! They are rare and safe to repeat, so each is a single call that bypasses the router.

use raftkv_frontends::{AdminAction, Error, Kv};
use raftkv_storage::keyspace::{Reply, reply_codec};
use raftkv_storage::types::NodeId;
use tonic::transport::Endpoint;
use tonic::{Code, Request, Response, Status};

use proto::admin_client::AdminClient;
use proto::admin_server::{Admin, AdminServer};
use proto::{Action, AdminRequest, AdminResponse};

#[allow(unreachable_pub, reason = "generated")]
mod proto {
    tonic::include_proto!("raftkv.admin.v1");
}

fn cluster_id(kv: &dyn Kv) -> String {
    kv.cluster().borrow().cluster.map(|id| id.to_string()).unwrap_or_default()
}

/// Passes an action to the leader. The caller sets the timeout.
pub(super) async fn forward(
    kv: &dyn Kv,
    action: AdminAction,
    leader: NodeId,
    endpoint: &Endpoint,
) -> Result<Reply, Error> {
    let action = match action {
        AdminAction::Upgrade => Action::Upgrade,
        AdminAction::ResetClock => Action::ResetClock,
        _ => Action::Unspecified,
    };
    let channel = endpoint.connect().await.map_err(|_| Error::NoLeader)?;
    let request = AdminRequest { cluster: cluster_id(kv), action: action.into() };
    let response = AdminClient::new(channel).administer(request).await;
    let response = response.map_err(|status| match status.code() {
        Code::Unimplemented => Error::NotLeader { leader },
        Code::FailedPrecondition => Error::NoLeader,
        _ => Error::Unknown,
    })?;
    let replies = reply_codec::decode(&response.into_inner().reply);
    replies.and_then(|mut replies| replies.pop()).ok_or(Error::Unknown)
}

pub(crate) type Server = AdminServer<Service>;

/// The leader's side. Its store must not forward, or two nodes could forward to each other.
pub(crate) struct Service(pub(super) Box<dyn Kv>);

#[tonic::async_trait]
impl Admin for Service {
    async fn administer(
        &self,
        request: Request<AdminRequest>,
    ) -> Result<Response<AdminResponse>, Status> {
        let request = request.into_inner();
        if request.cluster != cluster_id(&*self.0) {
            return Err(Status::failed_precondition("the sender belongs to another cluster"));
        }
        let action = match request.action() {
            Action::Upgrade => AdminAction::Upgrade,
            Action::ResetClock => AdminAction::ResetClock,
            Action::Unspecified => return Err(Status::unimplemented("unknown action")),
        };
        let reply = self.0.administer(action).await.map_err(|error| match error {
            Error::Unknown => Status::unknown(error.to_string()),
            _ => Status::failed_precondition(error.to_string()),
        })?;
        Ok(Response::new(AdminResponse { reply: reply_codec::encode(&[reply]).into() }))
    }
}
