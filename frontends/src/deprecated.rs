//! Deprecated names and interfaces, which forward to their replacements.

#![allow(deprecated, reason = "this module defines the deprecated items")]

use std::io;
use std::sync::Arc;

use raftkv_storage::health::{AdminAction, Health, SaveStatus};
use raftkv_storage::keyspace::command::{Batch, Spec};
use raftkv_storage::keyspace::rdb_file::ExportOptions;
use raftkv_storage::keyspace::waits::{BlockedCall, Call};
use raftkv_storage::keyspace::{DbIndex, FeatureLevel, Reply};
use raftkv_storage::members::{ClusterStatus, MemberRequest};
use raftkv_storage::types::NodeId;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::sync::{oneshot, watch};

use crate::backend::{
    Admin, Backend, DispatcherSlot, Download, Observer, Pending, Routing, Services, SessionCalls,
    Store,
};
use crate::cluster::Cluster;
use crate::cluster::status::{Followers, NodeStatus, Status};
use crate::resp::{Server, sentinel};
use crate::services::access::{Access, AclLog};
use crate::services::console::NodeState;
use crate::services::metrics::Metrics;
use crate::services::script_monitor::{ScriptMonitor, ScriptStats};
use crate::services::subscriptions::Directory;
use crate::services::watchers::Watchers;
use crate::tls::Acceptor;

/// [`Store`], [`Admin`] and [`Services`] in one trait. An implementation converts into a
/// [`Backend`]. Each method is described at its namesake there.
#[deprecated(note = "implement `backend::Store` and `backend::Admin`")]
#[allow(missing_docs, reason = "described at the replacements")]
pub trait Kv: Send + Sync + 'static {
    fn execute(&self, batch: Batch) -> Pending<'_, Vec<Reply>>;
    fn observe(&self, observer: Arc<dyn Observer>);
    fn cluster(&self) -> watch::Receiver<Arc<Cluster>>;
    fn followers(&self) -> Pending<'_, Followers>;
    fn status(&self, digest: bool) -> Pending<'_, Status>;
    /// As [`Store::block`], in database 0.
    fn wait(
        &self,
        call: Call,
        origin: u64,
        begun: oneshot::Sender<()>,
        stop: oneshot::Receiver<()>,
    ) -> Pending<'_, Reply>;
    fn block(
        &self,
        call: BlockedCall,
        origin: u64,
        begun: oneshot::Sender<()>,
        stop: oneshot::Receiver<()>,
    ) -> Pending<'_, Reply> {
        if call.db != DbIndex::ZERO {
            return refuse("ERR this store blocks only in database 0");
        }
        self.wait(call.call, origin, begun, stop)
    }
    fn routing(&self) -> Routing {
        Routing::Redirect
    }
    fn feature_level(&self) -> FeatureLevel {
        FeatureLevel::V1
    }
    fn connection_runtime(&self) -> Option<tokio::runtime::Handle> {
        None
    }
    fn has_sentinel(&self) -> bool {
        false
    }
    fn io_threads(&self) -> usize {
        0
    }
    fn access(&self) -> Arc<Access> {
        Arc::default()
    }
    fn metrics(&self) -> Arc<Metrics> {
        Arc::default()
    }
    fn subscriptions(&self) -> Arc<Directory> {
        Arc::default()
    }
    fn watchers(&self) -> Option<Arc<Watchers>> {
        None
    }
    fn script_monitor(&self) -> Option<Arc<ScriptMonitor>> {
        None
    }
    fn serve_script_calls(&self, _calls: Arc<dyn SessionCalls>) {}
    fn session_calls(&self) -> Option<Arc<dyn SessionCalls>> {
        None
    }
    fn health(&self) -> Pending<'_, Option<Health>> {
        Box::pin(async { Ok(None) })
    }
    fn save_status(&self) -> SaveStatus {
        SaveStatus::default()
    }
    fn inspect(&self, _member: NodeId) -> Pending<'_, Option<NodeState>> {
        Box::pin(async { Ok(None) })
    }
    fn cluster_status(&self) -> Pending<'_, ClusterStatus> {
        Box::pin(async { Ok(ClusterStatus::default()) })
    }
    fn playground_url(&self) -> Option<String> {
        None
    }
    fn administer(&self, _action: AdminAction) -> Pending<'_, Reply> {
        refuse("ERR this store cannot be administered")
    }
    fn change_members(&self, _request: MemberRequest) -> Pending<'_, Reply> {
        refuse("ERR this store has fixed members")
    }
    fn backup(&self, _allows_stale: bool) -> Pending<'_, Download> {
        Box::pin(async { Ok(Err("this store cannot be backed up".to_owned())) })
    }
    fn export(&self, _: ExportOptions) -> Pending<'_, Download> {
        Box::pin(async { Ok(Err("this store cannot be exported".to_owned())) })
    }
    fn save(&self) -> Pending<'_, Reply> {
        refuse("ERR this store takes no snapshots")
    }
    fn save_in_background(&self) -> Pending<'_, Reply> {
        refuse("ERR this store takes no snapshots")
    }
    fn shut_down(&self) -> bool {
        false
    }
}

fn refuse(error: &'static str) -> Pending<'static, Reply> {
    Box::pin(async move { Ok(Reply::error(error)) })
}

/// A [`Kv`] in the new roles. A blanket implementation of them would make every call of a method
/// such as `execute` ambiguous wherever both traits are in scope.
struct Adapter(Arc<dyn Kv>);

fn adapt(kv: Arc<dyn Kv>) -> Backend {
    let scripts = kv.script_monitor().unwrap_or_default();
    let services = Services {
        subscriptions: kv.subscriptions(),
        watchers: kv.watchers(),
        dispatcher: Arc::new(Adapter(Arc::clone(&kv))),
        has_sentinel: kv.has_sentinel(),
        io_threads: kv.io_threads(),
        ..Services::new(kv.access(), kv.metrics(), scripts)
    };
    Backend::new(Adapter(kv), services)
}

impl<K: Kv> From<K> for Backend {
    fn from(kv: K) -> Self {
        adapt(Arc::new(kv))
    }
}

/// Defines methods that call their namesakes in [`Kv`].
macro_rules! forward {
    ($($name:ident($($arg:ident: $type:ty),*) -> $result:ty;)*) => {
        $(fn $name(&self, $($arg: $type),*) -> $result {
            self.0.$name($($arg),*)
        })*
    };
}

impl Store for Adapter {
    forward! {
        execute(batch: Batch) -> Pending<'_, Vec<Reply>>;
        block(
            call: BlockedCall, origin: u64, begun: oneshot::Sender<()>, stop: oneshot::Receiver<()>
        ) -> Pending<'_, Reply>;
        observe(observer: Arc<dyn Observer>) -> ();
        cluster() -> watch::Receiver<Arc<Cluster>>;
        followers() -> Pending<'_, Followers>;
        routing() -> Routing;
        feature_level() -> FeatureLevel;
        connection_runtime() -> Option<tokio::runtime::Handle>;
    }
}

impl Admin for Adapter {
    forward! {
        health() -> Pending<'_, Option<Health>>;
        save_status() -> SaveStatus;
        inspect(member: NodeId) -> Pending<'_, Option<NodeState>>;
        cluster_status() -> Pending<'_, ClusterStatus>;
        playground_url() -> Option<String>;
        administer(action: AdminAction) -> Pending<'_, Reply>;
        change_members(request: MemberRequest) -> Pending<'_, Reply>;
        backup(allows_stale: bool) -> Pending<'_, Download>;
        save() -> Pending<'_, Reply>;
        save_in_background() -> Pending<'_, Reply>;
        shut_down() -> bool;
    }

    fn status(&self, digest: bool) -> Pending<'_, NodeStatus> {
        Box::pin(async move {
            let (status, health) = (self.0.status(digest).await?, self.0.health().await?);
            let cluster = Arc::clone(&self.0.cluster().borrow());
            Ok(NodeStatus::new(cluster, status, health, self.0.save_status()))
        })
    }

    fn export(&self, options: ExportOptions, with_length: bool) -> Pending<'_, Download> {
        if with_length {
            let refusal = "this store cannot tell the length of an export".to_owned();
            return Box::pin(async { Ok(Err(refusal)) });
        }
        self.0.export(options)
    }
}

impl DispatcherSlot for Adapter {
    fn register(&self, dispatcher: Arc<dyn SessionCalls>) {
        self.0.serve_script_calls(dispatcher);
    }

    fn current(&self) -> Option<Arc<dyn SessionCalls>> {
        self.0.session_calls()
    }
}

/// Serves Sentinel clients without TLS.
#[deprecated(note = "use `sentinel::serve_backend`")]
pub async fn serve(
    listener: TcpListener,
    kv: Arc<dyn Kv>,
    peer_table: sentinel::PeerTable,
    options: sentinel::Options,
    stop: impl Future<Output = ()>,
) {
    serve_with_tls(listener, None, kv, peer_table, options, stop).await;
}

/// Serves Sentinel clients, with TLS if `tls` is set.
#[deprecated(note = "use `sentinel::serve_backend`")]
pub async fn serve_with_tls(
    listener: TcpListener,
    tls: Option<Acceptor>,
    kv: Arc<dyn Kv>,
    peer_table: sentinel::PeerTable,
    options: sentinel::Options,
    stop: impl Future<Output = ()>,
) {
    sentinel::serve_backend(listener, tls, adapt(kv), peer_table, options, stop).await;
}

impl Server {
    /// Serves one connection.
    #[deprecated(note = "renamed to `serve_connection`")]
    pub fn converse(
        self: Arc<Self>,
        reader: impl AsyncRead + Unpin + Send + 'static,
        writer: impl AsyncWrite + Unpin + Send + 'static,
        peer: String,
        local: String,
    ) -> impl Future<Output = io::Result<()>> + Send + 'static {
        self.serve_connection(reader, writer, peer, local)
    }
}

/// Script statistics.
#[deprecated(note = "renamed to `ScriptStats`")]
pub type ScriptFigures = ScriptStats;

impl ScriptMonitor {
    /// Returns the statistics.
    #[deprecated(note = "renamed to `stats`")]
    pub fn figures(&self) -> ScriptStats {
        self.stats()
    }

    /// Publishes the statistics.
    #[deprecated(note = "renamed to `set_stats`")]
    pub fn set_figures(&self, figures: ScriptStats) {
        self.set_stats(figures);
    }

    /// Returns the ACL log of a script engine that was created without [`Services`].
    #[deprecated(note = "use `Services::acl_log`")]
    #[must_use]
    pub fn acl_log(&self) -> &Arc<AclLog> {
        &self.standalone.get_or_init(Default::default).0
    }

    /// Returns the metrics of a script engine that was created without [`Services`].
    #[deprecated(note = "use `Services::metrics`")]
    #[must_use]
    pub fn metrics(&self) -> &Arc<Metrics> {
        &self.standalone.get_or_init(Default::default).1
    }

    /// Shows a call from a script to the MONITOR clients of [`ScriptMonitor::metrics`].
    #[deprecated(note = "use `Metrics::show_script_call`")]
    pub fn show_call(&self, db: DbIndex, spec: &Spec, name: &[u8], args: &[&[u8]]) {
        self.metrics().show_script_call(db, spec, name, args);
    }
}

/// The former name of [`rate_limit`](crate::support::rate_limit).
pub mod pace {
    use std::time::Duration;

    use tokio::time::Instant;

    use crate::support::rate_limit::RateLimiter;

    /// A rate limiter.
    #[deprecated(note = "renamed to `rate_limit::RateLimiter`")]
    pub type Pace = RateLimiter;

    impl RateLimiter {
        /// Records `count` units.
        #[deprecated(note = "renamed to `record`")]
        pub fn note(&mut self, count: u32, now: Instant) -> Option<Duration> {
            self.record(count, now)
        }
    }
}
