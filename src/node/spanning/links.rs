//! Calls between shards: the choice of a recipient, and the check of a sender.

use std::sync::Arc;
use std::time::Duration;

use proto::Header;
use raftkv_frontends::access::Authority;
use raftkv_frontends::backend::Store;
use raftkv_frontends::shards::{Refusal, Shards};
use raftkv_frontends::{Error, barrier};
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::acl::{Users, Version};
use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::types::{ClusterId, NodeId};
use tonic::Status;
use tonic::transport::Channel;

use crate::peers::contacts::endpoint;
use crate::shared::NodeShared;
pub(super) use raftkv_proto::spanning::v1 as proto;

pub(super) type Client = proto::spanning_client::SpanningClient<Channel>;

pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The deadline of a call whose recipient still answers pings.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);
/// The deadline for connecting, and for the reply to a ping during a call.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(2);
const PING_INTERVAL: Duration = Duration::from_millis(500);

/// A member of the group that owns a shard.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Recipient {
    pub(super) node: NodeId,
    pub(super) group: ClusterId,
    pub(super) address: String,
}

/// The sender of a call, verified to be the owner of its shard.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sender {
    pub(super) shard: u16,
    pub(super) group: ClusterId,
    pub(super) users: Option<Version>,
}

/// A node's access to its own group and to those of the other shards.
#[derive(Clone)]
pub(crate) struct Links {
    pub(super) store: Arc<dyn Store>,
    pub(super) shared: Arc<NodeShared>,
    pub(super) shards: Arc<Shards>,
}

impl Links {
    /// Returns `None` without shards.
    pub(crate) fn new(store: Arc<dyn Store>, shared: Arc<NodeShared>) -> Option<Self> {
        Some(Self { store, shards: shared.shards.clone()?, shared })
    }

    pub(super) fn decides_users(&self) -> bool {
        self.shards.own.index() == 0
    }

    /// Returns whether this group may be an empty replacement of shard 0. The users from its flags
    /// must then wait, or they would become the only users of all shards.
    pub(crate) fn must_inherit_users(&self) -> bool {
        let access = &self.shared.access;
        let is_first_owner = self.shards.is_serving()
            && self.shared.shard_record.borrow().is_some_and(|record| record.epoch == 0);
        !access.applied().is_initialized()
            && match access.authority() {
                Authority::Own => !is_first_owner && !access.pending_seeds().is_empty(),
                Authority::Inherited => true,
                Authority::Copied => false,
            }
    }

    /// Waits for `condition`, rechecking it when the users, the shard record or the refusal change.
    pub(crate) async fn wait_until(&self, condition: impl Fn() -> bool) {
        let mut refusal = self.shards.watch_refusal();
        let mut record = self.shared.shard_record.subscribe();
        loop {
            let users = self.shared.access.next_change();
            if condition() {
                return;
            }
            tokio::select! {
                () = users => {}
                _ = refusal.changed() => {}
                _ = record.changed() => {}
            }
        }
    }

    pub(super) fn other_shards(&self) -> impl Iterator<Item = u16> + use<> {
        let own = self.shards.own;
        (0..own.count()).filter(move |index| *index != own.index())
    }

    pub(super) fn version_of(&self, users: &Users) -> Option<Version> {
        if !self.decides_users() {
            return users.source();
        }
        let group = self.store.cluster().borrow().cluster?;
        Some(Version { group, revision: users.revision() })
    }

    pub(super) fn users_version(&self) -> Option<Version> {
        self.version_of(&self.shared.access.applied())
    }

    /// Returns a shard's members, beginning with its leader.
    pub(super) fn members(&self, shard: u16) -> Vec<Recipient> {
        let Some(known) = self.shards.group(shard) else { return Vec::new() };
        let members = known.grpc.iter().filter_map(|(node, address)| {
            Some(Recipient { node: *node, group: known.record.owner?, address: address.clone() })
        });
        let mut members = Vec::from_iter(members);
        members.sort_by_key(|member| Some(member.node) != known.cluster.leader);
        members
    }

    /// As [`Links::members`], without the nodes of a standby site: no request may wait for those.
    pub(super) fn active_members(&self, shard: u16) -> Vec<Recipient> {
        let (mut members, known) = (self.members(shard), self.shards.group(shard));
        members.retain(|it| known.iter().all(|known| !known.sites.standby.contains(&it.node)));
        members
    }

    /// Connects to a shard: to its leader in attempt zero, and then to each active member in turn.
    pub(super) async fn connect(
        &self,
        shard: u16,
        attempt: usize,
    ) -> Result<(Recipient, Client), Status> {
        let mut members = self.active_members(shard);
        let position = attempt.checked_rem(members.len());
        let to = members.swap_remove(position.ok_or_else(|| refused("its group is not known"))?);
        let at = endpoint(&to.address).ok_or_else(|| refused("its address is malformed"))?;
        let connector = self.shared.connector(to.node, at, SILENCE_TIMEOUT);
        let channel = Box::pin(connector.connect(PING_INTERVAL)).await;
        let channel =
            channel.map_err(|_| refused(format!("cannot connect to node {}", to.node)))?;
        Ok((to, Client::new(channel).max_decoding_message_size(self.shared.limits.message_bytes())))
    }

    pub(super) fn header(&self, to: &Recipient) -> Header {
        let own = Arc::clone(&self.store.cluster().borrow());
        Header {
            sender: own.node.to_string(),
            shard: self.shards.own.index().into(),
            cluster: own.cluster.map(|id| id.to_string()).unwrap_or_default(),
            recipient: to.node.to_string(),
            recipient_cluster: to.group.to_string(),
            users_version: self.users_version().map(Version::encode).unwrap_or_default().into(),
        }
    }

    /// Fails unless a call is meant for this node, and comes from the owner of the shard it names.
    pub(super) fn check(&self, node: NodeId, header: &Header) -> Result<Sender, Status> {
        let own = Arc::clone(&self.store.cluster().borrow());
        if header.recipient != own.node.as_str()
            || own.cluster.is_none_or(|id| id.to_string() != header.recipient_cluster)
        {
            return Err(refused(format!("node {} is not the intended recipient", own.node)));
        }
        self.check_serving()?;
        let shard = u16::try_from(header.shard).unwrap_or(u16::MAX);
        let known = self.shards.group(shard).filter(|known| known.grpc.contains_key(&node));
        match known.and_then(|known| known.record.owner) {
            Some(group) if group.to_string() == header.cluster => {
                Ok(Sender { shard, group, users: Version::decode(&header.users_version) })
            }
            _ => Err(refused(format!("node {node} is not known as a member of shard {shard}"))),
        }
    }

    pub(super) fn check_serving(&self) -> Result<(), Status> {
        match self.shards.refusal() {
            Some(Refusal::Waiting(reason) | Refusal::Conflict(reason)) => Err(refused(reason)),
            None => Ok(()),
        }
    }

    /// Fails on shard 0 until the users include those from this node's flags.
    pub(super) fn check_seeded(&self) -> Result<(), Status> {
        let access = &self.shared.access;
        if self.decides_users() && (access.is_locked() || !access.pending_seeds().is_empty()) {
            return Err(refused("shard 0 is loading its users"));
        }
        Ok(())
    }

    pub(super) async fn pass_barrier(&self) -> Result<(), Status> {
        barrier::attempt(&*self.store).await.map_err(refused)
    }

    /// Commits one command in this node's group, forwarding it to the leader if necessary.
    pub(super) async fn commit(&self, mut batch: Batch) -> Result<Reply, Error> {
        batch.set_forwardable();
        self.store.execute(batch).await?.pop().ok_or(Error::Unknown)
    }
}

/// Returns the gRPC status for a refused call, which has had no effect and may be retried.
pub(super) fn refused(reason: impl ToString) -> Status {
    Status::failed_precondition(reason.to_string())
}

pub(super) async fn call<T>(
    call: impl Future<Output = Result<tonic::Response<T>, Status>>,
) -> Result<T, Status> {
    let response = tokio::time::timeout(CALL_TIMEOUT, Box::pin(call)).await;
    Ok(response.map_err(|_| Status::deadline_exceeded("the call timed out"))??.into_inner())
}
