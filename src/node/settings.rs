//! Forwards `CONFIG SET maxmemory` from a follower to the leader (`proto/settings.proto`).
//!
//! Redis accepts CONFIG SET on a replica, and tools send it to every node without expecting MOVED.

use std::collections::BTreeMap;
use std::time::Duration;

use raftkv_frontends::{ClientId, Error, Kv};
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::admin::AdminEntry;
use raftkv_storage::keyspace::command::{self, Batch};
use raftkv_storage::types::NodeId;
use tonic::transport::Endpoint;
use tonic::{Code, Request, Response, Status};

use crate::replica::Outcome;
use proto::settings_client::SettingsClient;
use proto::settings_server::{Settings, SettingsServer};
use proto::{SetMaxmemoryRequest, SetMaxmemoryResponse};

#[allow(unreachable_pub, reason = "generated")]
mod proto {
    tonic::include_proto!("raftkv.settings.v1");
}

const TIMEOUT: Duration = Duration::from_secs(10);

fn cluster_id(kv: &dyn Kv) -> String {
    kv.cluster().borrow().cluster.map(|id| id.to_string()).unwrap_or_default()
}

/// Asks the leader to set the limit. If it does nothing, the error is the usual redirect.
pub(super) async fn forward_maxmemory(
    kv: &dyn Kv,
    client_id: ClientId,
    peers: &BTreeMap<NodeId, Endpoint>,
    leader: NodeId,
    bytes: Option<u64>,
) -> Outcome {
    let not_done = Error::NotLeader { leader };
    let Some(endpoint) = peers.get(&leader) else { return Err(not_done) };
    let endpoint = endpoint.clone().connect_timeout(TIMEOUT).timeout(TIMEOUT);
    let Ok(channel) = endpoint.connect().await else { return Err(not_done) };
    // A follower of a new cluster learns the cluster id with its first committed entry.
    catch_up(kv, client_id).await;
    let request = SetMaxmemoryRequest { cluster: cluster_id(kv), bytes };
    let response = SettingsClient::new(channel).set_maxmemory(request).await;
    let response = response.map_err(|status| match status.code() {
        Code::FailedPrecondition | Code::Unimplemented => not_done,
        _ => Error::Unknown,
    })?;
    // The client's next CONFIG GET on this node should show the change.
    catch_up(kv, client_id).await;
    Ok(vec![
        response.into_inner().error.map_or(Reply::Ok, |text| Reply::Error(text.to_vec().into())),
    ])
}

/// Waits, by a follower read, until this node has applied all committed entries. Gives up if the
/// node is far behind.
async fn catch_up(kv: &dyn Kv, client_id: ClientId) {
    let mut read = Batch::new();
    read.push(command::lookup(b"dbsize").expect("DBSIZE is in the command table"), &[]);
    read.set_for_any();
    let _ = kv.execute_for(client_id, read).await;
}

/// Returns the leader's side. `kv` must not forward, or two nodes could forward to each other.
pub(super) fn service(kv: impl Kv) -> SettingsServer<Service> {
    SettingsServer::new(Service(Box::new(kv)))
}

pub(super) struct Service(Box<dyn Kv>);

#[tonic::async_trait]
impl Settings for Service {
    async fn set_maxmemory(
        &self,
        request: Request<SetMaxmemoryRequest>,
    ) -> Result<Response<SetMaxmemoryResponse>, Status> {
        let SetMaxmemoryRequest { cluster, bytes } = request.into_inner();
        if cluster != cluster_id(&*self.0) {
            return Err(Status::failed_precondition("the sender belongs to another cluster"));
        }
        let outcome = self.0.execute(AdminEntry::SetMaxmemory(bytes).batch()).await;
        let error = match outcome.map(|mut replies| replies.pop()) {
            Ok(Some(Reply::Error(text))) => Some(text.into_owned().into()),
            Ok(_) => None,
            Err(error @ Error::Unknown) => return Err(Status::unknown(error.to_string())),
            Err(error) => return Err(Status::failed_precondition(error.to_string())),
        };
        Ok(Response::new(SetMaxmemoryResponse { error }))
    }
}
