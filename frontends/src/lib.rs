//! What clients speak, and the one trait behind it.
//!
//! A frontend turns bytes into a [`Batch`] and replies into bytes. It knows nothing of Raft:
//! whether this node may answer, and whether an answer is the latest, is decided behind [`Kv`], on
//! one path for all frontends.

mod client_id;
pub mod http;
mod large;
pub mod pace;
pub mod resp;

use std::fmt;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;

use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::changes::Change;
use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::keyspace::waits::Call;
use raftkv_storage::types::{ClusterId, Index, NodeId, Term};
use tokio::sync::{oneshot, watch};

pub use client_id::ClientId;
pub use raftkv_storage::health::{AdminAction, Alarm, Health, PeerHealth};
pub use raftkv_storage::outcome::{Error, Unavailable};

/// What a store is asked for, until it answers.
pub type Pending<'a, T> = Pin<Box<dyn Future<Output = Result<T, Error>> + Send + 'a>>;

/// The store, as a frontend sees it.
///
/// An object and not a parameter of the frontends, so that they are compiled once, and not again
/// for every store in every program.
pub trait Kv: Send + Sync + 'static {
    /// Carries out a batch and returns one reply for each command, in order. Of reads that can be
    /// divided ([`Batch::divisible`]) the last ones may be left out, if all replies would take too
    /// much memory; never the first.
    ///
    /// Linearizable: reads see every write that was acknowledged before the call. An error is for
    /// the whole batch.
    fn execute(&self, batch: Batch) -> Pending<'_, Vec<Reply>>;

    /// Like [`Kv::execute`], and names the connection that sent the batch. The frontends call this
    /// method; a store that does not tell clients apart can keep the default.
    fn execute_for(&self, _client: ClientId, batch: Batch) -> Pending<'_, Vec<Reply>> {
        self.execute(batch)
    }

    /// Carries out a command that waits, if there is nothing for it, until there is; or until
    /// `stop`'s sender is gone: then it is answered what there was until then, or the reply for
    /// nothing. To drop the future is to wait no longer, too. `begun` is told when there is nothing
    /// at first; `origin` is that of [`Batch::set_origin`].
    ///
    /// An error that says that nothing was done ([`Error::NotLeader`], …) also ends a wait: then
    /// nothing was taken.
    fn wait(
        &self,
        call: Call,
        origin: u64,
        begun: oneshot::Sender<()>,
        stop: oneshot::Receiver<()>,
    ) -> Pending<'_, Reply>;

    /// Like [`Kv::wait`], and names the connection that sent the command.
    fn wait_for(
        &self,
        _client: ClientId,
        call: Call,
        origin: u64,
        begun: oneshot::Sender<()>,
        stop: oneshot::Receiver<()>,
    ) -> Pending<'_, Reply> {
        self.wait(call, origin, begun, stop)
    }

    /// Returns the cluster as this node sees it, and a way to wait for changes of role, leader, or
    /// liveness.
    fn cluster(&self) -> watch::Receiver<Arc<Cluster>>;

    /// Returns figures that change with every entry; with `digest`, also the keyspace's digest,
    /// which costs a walk over it.
    fn status(&self, digest: bool) -> Pending<'_, Status>;

    /// Returns what is committed, and a way to wait for followers to get there.
    fn followers(&self) -> Pending<'_, Followers>;

    /// Hands over who is told of changed keys; once for each store.
    fn observe(&self, observer: Arc<dyn Observer>);

    /// Returns the node's health, if the store tracks it.
    fn health(&self) -> Pending<'_, Option<Health>> {
        Box::pin(async { Ok(None) })
    }

    /// Carries out an operator's request. The reply is an integer, or an error with the reason for
    /// a refusal.
    fn administer(&self, _action: AdminAction) -> Pending<'_, Reply> {
        Box::pin(async { Ok(Reply::error("ERR this store cannot be administered")) })
    }
}

/// What a leader has committed, and how far its followers are from then on.
#[derive(Clone, Debug)]
pub struct Followers {
    /// Known to be committed when this was asked for.
    pub commit_index: Index,
    /// All followers, in the order of their ids, kept up to date while somebody holds this; none on
    /// a node that does not lead, or leads no longer.
    pub followers: watch::Receiver<Vec<Follower>>,
}

/// How far a follower is known to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Follower {
    /// Whether it answered lately.
    pub live: bool,
    /// The last index known to be durable there.
    pub match_index: Index,
}

/// Who wants to know which keys change, because others keep copies of them.
pub trait Observer: fmt::Debug + Send + Sync {
    /// Returns whether changes are to be recorded. Asked before a store carries out what was
    /// submitted: who has said yes before a read learns of all changes after it.
    fn is_watching(&self) -> bool;

    /// Takes note of changes, before those who made them are answered. The store's own thread calls
    /// this, so it must not wait.
    fn changed(&self, changes: &[Change]);
}

/// What a node knows of its cluster. Changes seldom.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster {
    /// This node.
    pub node: NodeId,
    /// Its role.
    pub role: Role,
    /// Its term.
    pub term: Term,
    /// Who leads in that term, if known.
    pub leader: Option<NodeId>,
    /// Who led when last a leader was known: what topology commands show during an election.
    pub last_leader: Option<NodeId>,
    /// Whether the node still replays its log.
    pub loading: bool,
    /// The cluster's identity, once known.
    pub cluster: Option<ClusterId>,
    /// All members, this one among them, ordered by id.
    pub members: Vec<Member>,
}

impl Cluster {
    /// Returns a member by its id.
    #[must_use]
    pub fn member(&self, id: NodeId) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }
}

/// A node of the cluster, and where clients find it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Its name.
    pub id: NodeId,
    /// Host of its RESP listener, without brackets for IPv6.
    pub resp_host: String,
    /// Port of its RESP listener; zero while the address is unknown.
    pub resp_port: u16,
    /// The base URL of its HTTP listener, without a trailing slash; empty while it is unknown.
    pub http_url: String,
    /// Whether it answered its leader lately, by what the leader said last.
    pub live: bool,
}

impl Member {
    /// Replaces a wildcard address such as `0.0.0.0`, which clients cannot connect to, by `host`.
    pub fn replace_wildcard(&mut self, host: &str) {
        let is_wildcard = |host: &str| {
            host.trim_matches(['[', ']']).parse().is_ok_and(|ip: IpAddr| ip.is_unspecified())
        };
        let host = host.trim_matches(['[', ']']);
        let host = if is_wildcard(host) { "localhost" } else { host };
        if is_wildcard(&self.resp_host) {
            host.clone_into(&mut self.resp_host);
        }
        if let Ok(url) = self.http_url.parse::<axum::http::Uri>()
            && let Some(wildcard) = url.host().filter(|host| is_wildcard(host))
        {
            let host = if host.contains(':') { &format!("[{host}]") } else { host };
            self.http_url = self.http_url.replacen(wildcard, host, 1);
        }
    }
}

/// What a node is in its term (§5.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Takes orders from a leader, or waits for one.
    Follower,
    /// Asks whether it could win an election.
    PreCandidate,
    /// Campaigns.
    Candidate,
    /// Leads.
    Leader,
}

impl Role {
    /// Returns the name in lower case with underscores.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Follower => "follower",
            Self::PreCandidate => "pre_candidate",
            Self::Candidate => "candidate",
            Self::Leader => "leader",
        }
    }
}

/// Figures of a node at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// Known to be committed.
    pub commit_index: Index,
    /// Applied to the keyspace.
    pub applied_index: Index,
    /// The last entry of the log.
    pub last_log_index: Index,
    /// The last entry in the newest snapshot; zero for none.
    pub snapshot_index: Index,
    /// Bytes of the log that the newest snapshot does not contain.
    pub log_bytes: usize,
    /// Whether the node has lost what it acknowledged, and neither votes nor leads until it has it
    /// back.
    pub recovering: bool,
    /// How reads on a lease fare; `None` where every read takes a round.
    pub lease: Option<Lease>,
    /// How often keys were changed since the newest snapshot, as far as applied.
    pub unsaved_changes: u64,
    /// Keys.
    pub keys: usize,
    /// Keys with a deadline.
    pub expiring_keys: usize,
    /// The other members; on a leader with how far each is known to be.
    pub peers: Vec<PeerStatus>,
    /// The digest of the keyspace at `applied_index`, if asked for.
    pub digest: Option<u128>,
}

/// How reads on a lease fare.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    /// Whether the node leads and has been promised that nobody else is elected for now.
    pub held: bool,
    /// The reads that were answered on the strength of that.
    pub reads: u64,
    /// The reads that were done too late for it, and took a round.
    pub reads_too_late: u64,
}

/// What is known of another member: on a leader all of it, on others whether it lives, by what
/// their leader says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    /// The member.
    pub id: NodeId,
    /// Whether it answered its leader lately.
    pub live: bool,
    /// The last index known to agree with the leader's log.
    pub match_index: Option<Index>,
    /// How many entries it lacks, as far as known.
    pub behind: Option<u64>,
    /// How it is being brought up to date: `probe`, `replicate`, `snapshot`; or `lost`, when it no
    /// longer has what it once acknowledged.
    pub state: Option<&'static str>,
}
