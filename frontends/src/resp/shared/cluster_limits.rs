//! The limits and other parameters of a node that CONFIG SET changes for the whole cluster.
//!
//! A change takes effect on this node at once, and stays *pending* until this node has applied it,
//! or a later change, from the log. So CONFIG SET also works during a long script and with a full
//! disk: a background task proposes the change once that is possible.
//! A pending change is lost if this node restarts, so CONFIG SET reports its outcome as unknown.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use parking_lot::Mutex;
use raftkv_storage::keyspace::command::Batch;
use raftkv_storage::keyspace::{ClusterLimits, LimitValue, Reply};
use raftkv_support::parameters::{
    ACL_LOG_LENGTH, BULK_LIMIT, BUSY_THRESHOLD, IDLE_TIMEOUT, LATENCY_THRESHOLD, LATENCY_TRACKING,
    OUTPUT_LIMIT, REQUEST_LIMIT, SCRIPT_MEMORY, SCRIPT_TIME, SLOWLOG_LENGTH, SLOWLOG_THRESHOLD,
    TRACKING,
};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::client_limits::ClientLimits;
use super::parameters::{self, DEFAULT, Parameters};
use super::pubsub::Broker;
use super::tracking::Tracking;
use crate::backend::Store;
use crate::login::Login;
use crate::services::access::Access;
use crate::services::metrics::Metrics;
use crate::services::script_monitor::{ScriptMonitor, TimeLimit};

/// How long CONFIG SET waits for its change to commit.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(4);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const NOT_COMMITTED: &str = "TIMEOUT the change is in force on this node, but the cluster has not \
                             stored it yet; repeat the command until it succeeds";

/// The parts of this node that show and enforce the limits.
#[derive(Debug)]
pub(super) struct Targets {
    pub(super) parameters: Arc<Parameters>,
    pub(super) scripts: Arc<ScriptMonitor>,
    pub(super) clients: Arc<ClientLimits>,
    pub(super) broker: Arc<Broker>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) tracking: Arc<Tracking>,
    pub(super) access: Arc<Access>,
}

/// The limits as one node knows them.
#[derive(Debug)]
pub(crate) struct Limits {
    state: Mutex<State>,
    changed: Notify,
    targets: Targets,
    /// The values from this node's flags.
    defaults: Parameters,
    default_script_time: TimeLimit,
}

#[derive(Debug, Default)]
struct State {
    /// The values from the log; `None` until the node has loaded it.
    stored: Option<ClusterLimits>,
    pending: BTreeMap<&'static str, Pending>,
    /// The values that the targets were last given.
    in_force: BTreeMap<&'static str, String>,
}

#[derive(Debug)]
struct Pending {
    value: LimitValue,
    batch: Arc<Batch>,
    is_committed: bool,
}

impl State {
    fn latest(&self, name: &str) -> Option<&LimitValue> {
        self.pending.get(name).map(|it| &it.value).or_else(|| self.stored.as_ref()?.get(name))
    }
}

impl Limits {
    pub(super) fn new(targets: Targets) -> Self {
        Self {
            state: Mutex::default(),
            changed: Notify::new(),
            defaults: targets.parameters.snapshot(),
            default_script_time: targets.scripts.time_limit(),
            targets,
        }
    }

    /// Takes the values that this node has applied from the log.
    pub(super) fn set_stored(&self, stored: ClusterLimits) {
        let mut state = self.state.lock();
        state.pending.retain(|name, pending| {
            stored.get(name).is_none_or(|it| it.set_at_us < pending.value.set_at_us)
        });
        state.stored = Some(stored);
        self.update(&mut state);
    }

    /// CONFIG SET of validated values. Succeeds once the change is committed.
    pub(crate) async fn set(
        &self,
        changes: &[(&'static str, String)],
        login: &Login,
        store: &dyn Store,
    ) -> Result<(), Reply> {
        let batch = self.add_pending(changes, login);
        let committed = async {
            // An election must not make the command fail.
            while !self.propose(&batch, store).await? {
                sleep(RETRY_INTERVAL / 5).await;
            }
            Ok(())
        };
        timeout(COMMIT_TIMEOUT, committed).await.unwrap_or(Err(Reply::error(NOT_COMMITTED)))
    }

    fn add_pending(&self, changes: &[(&'static str, String)], login: &Login) -> Arc<Batch> {
        let mut state = self.state.lock();
        // The change must win over the known values, even if a clock is wrong.
        let known = changes.iter().filter_map(|(name, _)| state.latest(name));
        let now_us = UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as u64;
        let set_at_us = known.map(|it| it.set_at_us.saturating_add(1)).fold(now_us, u64::max);
        let mut batch = ClusterLimits::config_batch(set_at_us, changes);
        login.attach_caller(&mut batch);
        batch.set_forwardable();
        let batch = Arc::new(batch);
        for (name, text) in changes {
            let (value, batch) = (LimitValue { text: text.clone(), set_at_us }, Arc::clone(&batch));
            state.pending.insert(name, Pending { value, batch, is_committed: false });
        }
        self.update(&mut state);
        batch
    }

    /// Returns whether a change is known to be committed. A change that is denied is undone.
    async fn propose(&self, batch: &Arc<Batch>, store: &dyn Store) -> Result<bool, Reply> {
        let Ok(mut replies) = store.execute(Batch::clone(batch)).await else { return Ok(false) };
        let mut state = self.state.lock();
        if let Some(error @ Reply::Error(_)) = replies.pop() {
            state.pending.retain(|_, pending| !Arc::ptr_eq(&pending.batch, batch));
            self.update(&mut state);
            return Err(error);
        }
        for pending in state.pending.values_mut() {
            pending.is_committed |= Arc::ptr_eq(&pending.batch, batch);
        }
        Ok(true)
    }

    /// The background task that proposes the uncommitted changes. Never returns.
    pub(crate) async fn retry_pending(&self, store: &dyn Store) {
        loop {
            while self.next_proposal().is_none() {
                self.changed.notified().await;
            }
            sleep(RETRY_INTERVAL).await;
            if let Some(batch) = self.next_proposal()
                && let Err(Reply::Error(text)) = self.propose(&batch, store).await
            {
                let error = String::from_utf8_lossy(&text);
                warn!("the leader has refused an earlier CONFIG SET of a limit: {error}");
            }
        }
    }

    fn next_proposal(&self) -> Option<Arc<Batch>> {
        let state = self.state.lock();
        let pending = state.pending.values().find(|pending| !pending.is_committed)?;
        state.stored.is_some().then(|| Arc::clone(&pending.batch))
    }

    /// Puts the latest values into effect, and wakes the background task.
    fn update(&self, state: &mut State) {
        for &name in ClusterLimits::NAMES {
            let text = state.latest(name).map_or(DEFAULT, |value| &value.text).to_owned();
            if state.in_force.get(name).map_or(DEFAULT, String::as_str) != text {
                info!("CONFIG SET has changed {name} to {text}");
                self.enforce(name, &text);
                state.in_force.insert(name, text);
            }
        }
        self.changed.notify_one();
    }

    fn enforce(&self, name: &'static str, text: &str) {
        let Targets { scripts, clients, broker, metrics, tracking, access, .. } = &self.targets;
        let value = self.defaults.valid_or_current(name, text);
        match (name, value.parse::<usize>()) {
            (SCRIPT_TIME, _) if text == DEFAULT => {
                scripts.set_time_limit(self.default_script_time);
            }
            (SCRIPT_TIME, Ok(ms)) => scripts.set_time_limit_ms(ms as u64),
            (SCRIPT_MEMORY, Ok(bytes)) => scripts.set_memory_limit_bytes(bytes),
            (BUSY_THRESHOLD, Ok(ms)) => scripts.set_busy_threshold_ms(ms as u64),
            (BULK_LIMIT, Ok(bytes)) => clients.set_bulk_bytes(bytes),
            (REQUEST_LIMIT, Ok(bytes)) => clients.set_request_bytes(bytes),
            (OUTPUT_LIMIT, _) => {
                if let Ok([.., pubsub]) = parameters::output_limits(&value) {
                    broker.set_limit(pubsub);
                }
            }
            (SLOWLOG_THRESHOLD, _) => {
                metrics.slowlog.set_threshold_us(value.parse().unwrap_or(-1));
            }
            (SLOWLOG_LENGTH, Ok(length)) => metrics.slowlog.set_capacity(length),
            (LATENCY_THRESHOLD, Ok(ms)) => metrics.latency.set_threshold_ms(ms as u64),
            (LATENCY_TRACKING, _) => metrics.commands.set_tracks_latency(value == "yes"),
            (TRACKING, Ok(keys)) => tracking.set_keys_max(keys),
            (ACL_LOG_LENGTH, Ok(length)) => access.log.set_capacity(length),
            (IDLE_TIMEOUT, Ok(seconds)) => clients.set_timeout_seconds(seconds),
            _ => {}
        }
        self.targets.parameters.store(vec![(name, value)]);
    }
}
