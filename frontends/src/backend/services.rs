//! [`Services`]: the in-memory state that a node and all its frontends share.

use std::pin::Pin;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::Spec;
use raftkv_storage::keyspace::memory::WorkingMemory;
use tokio::sync::watch;

use super::command_request::CommandRequest;
use crate::cluster::availability::Availability;
use crate::cluster::shards::Shards;
use crate::cluster::sites::Sites;
use crate::cluster::successor::Successor;
use crate::services::access::{Access, AclLog};
use crate::services::console::Tunnel;
use crate::services::disruptions::Disruptions;
use crate::services::metrics::Metrics;
use crate::services::profilers::Profilers;
use crate::services::proxies::Proxies;
use crate::services::script_monitor::ScriptMonitor;
use crate::services::subscriptions::Directory;
use crate::services::watchers::Watchers;

/// The shared state of one node. Give each frontend a clone.
#[derive(Clone)]
pub struct Services {
    /// The users, and the ACL log.
    pub access: Arc<Access>,
    /// The metrics, the slow log and the MONITOR feed.
    pub metrics: Arc<Metrics>,
    /// The state and settings of the script thread.
    pub scripts: Arc<ScriptMonitor>,
    /// The directory of pub/sub subscribers.
    pub subscriptions: Arc<Directory>,
    /// The change feed, if the store has one. It is current after an empty batch.
    pub watchers: Option<Arc<Watchers>>,
    /// The budget that large replies count against until they are sent, if there is one.
    pub working_memory: Option<Arc<WorkingMemory>>,
    /// The command dispatcher, once the RESP server has started.
    pub dispatcher: Arc<dyn DispatcherSlot>,
    /// Whether clients may find this node through its Sentinel port.
    pub has_sentinel: bool,
    /// The number of threads that serve only connections.
    pub io_threads: usize,
    /// Whether Redis Cluster's rules for slots and databases apply. Shards imply it.
    pub has_strict_slots: bool,
    /// Whether client IDs start at a random number instead of 1, so that they differ between nodes.
    pub has_random_client_ids: bool,
    pub shards: Option<Arc<Shards>>,
    pub successor: Arc<Successor>,
    pub sites: watch::Sender<Sites>,
    pub availability: watch::Sender<Availability>,
    pub disruptions: Arc<Disruptions>,
    pub proxies: Arc<Proxies>,
    pub profilers: Arc<Profilers>,
}

impl Services {
    /// Creates the services of a node that has no change feed, memory budget or I/O threads.
    #[must_use]
    pub fn new(access: Arc<Access>, metrics: Arc<Metrics>, scripts: Arc<ScriptMonitor>) -> Self {
        Self {
            access,
            metrics,
            scripts,
            subscriptions: Arc::default(),
            watchers: None,
            working_memory: None,
            dispatcher: Arc::new(OnceLock::<Arc<dyn SessionCalls>>::new()),
            has_sentinel: false,
            io_threads: 0,
            has_strict_slots: false,
            has_random_client_ids: false,
            shards: None,
            successor: Arc::default(),
            sites: watch::Sender::default(),
            availability: watch::Sender::default(),
            disruptions: Arc::default(),
            proxies: Arc::default(),
            profilers: Arc::default(),
        }
    }

    /// Returns the log that ACL LOG shows.
    #[must_use]
    pub fn acl_log(&self) -> &Arc<AclLog> {
        &self.access.log
    }
}

/// The entry to the command dispatcher for callers without a RESP connection: scripts, the web
/// console and `POST /command`.
pub trait SessionCalls: Send + Sync {
    /// Executes a script's session command, such as INFO. `args` excludes the command's name and
    /// includes a subcommand's.
    ///
    /// It may ask the store for its status and its followers, which must therefore not wait for the
    /// script.
    fn call(
        &self,
        spec: &'static Spec,
        args: Vec<Vec<u8>>,
    ) -> Pin<Box<dyn Future<Output = Reply> + Send + '_>>;

    /// Runs CLIENT PAUSE, UNPAUSE, KILL or UNBLOCK for another member. `words` begin with the
    /// subcommand. The reply is an error, or the number of clients that were killed or unblocked.
    fn control_clients(
        &self,
        _words: Vec<Bytes>,
    ) -> Pin<Box<dyn Future<Output = Reply> + Send + '_>> {
        Box::pin(async { Reply::Integer(0) })
    }

    /// Returns this node's part of a reply that another member gathers from the whole cluster. The
    /// first word is the kind of query. An unknown kind gets an error.
    fn answer_query(&self, _words: Vec<Bytes>) -> Pin<Box<dyn Future<Output = Reply> + Send + '_>> {
        Box::pin(async { Reply::error("ERR unknown query") })
    }

    /// Returns the words that give another member the rest of the cluster's pause, if there is one.
    fn cluster_pause(&self) -> Option<Vec<Bytes>> {
        None
    }

    /// Returns the wait for the end of CLIENT PAUSE, if a pause is in effect.
    fn hold(&self, _is_write: bool) -> Option<Pin<Box<dyn Future<Output = ()> + Send>>> {
        None
    }

    /// Serves a connection of the web console in a new task. The default closes it.
    fn connect(&self, _tunnel: Tunnel) {}

    /// Runs the commands of a request. Dropping the future cancels a blocked command. The default
    /// reports no outcome.
    fn run(&self, _request: CommandRequest) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        Box::pin(async {})
    }
}

/// The place where the RESP server publishes its dispatcher.
pub trait DispatcherSlot: Send + Sync {
    /// Stores the dispatcher.
    fn register(&self, dispatcher: Arc<dyn SessionCalls>);

    /// Returns the dispatcher, if there is one yet.
    fn current(&self) -> Option<Arc<dyn SessionCalls>>;
}

/// Keeps the first dispatcher.
impl DispatcherSlot for OnceLock<Arc<dyn SessionCalls>> {
    fn register(&self, dispatcher: Arc<dyn SessionCalls>) {
        self.get_or_init(|| dispatcher);
    }

    fn current(&self) -> Option<Arc<dyn SessionCalls>> {
        self.get().cloned()
    }
}
