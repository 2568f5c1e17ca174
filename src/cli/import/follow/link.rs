//! The state that the threads of `--follow` share, and the signal that ends them.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::Builder;
use std::time::Duration;

use raftkv_api_client::Endpoint;
use serde_json::json;

use crate::import::source::{Feed, Source};
use crate::import::verify::Tolerance;
use crate::output::{print_line, print_note};
use crate::runtime::{self, Signals};

const STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// How often an idle import renews its hold on expiry, and looks for client writes and new members.
pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);
pub(super) const RECONNECT_INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct Link {
    pub(super) source: Source,
    pub(super) is_json: bool,
    /// Whether the cluster has a complete copy.
    pub(super) is_copied: AtomicBool,
    pub(super) is_stopping: AtomicBool,
    /// The writes that were read from the streams.
    pub(super) commands: AtomicU64,
    /// Grows with each write that is not known to be an expiry, before that is committed.
    pub(super) client_writes: AtomicU64,
    shared: Mutex<FollowStatus>,
}

/// The state of `--follow` that the applying thread and the monitor share.
pub(super) struct FollowStatus {
    pub(super) endpoint: Endpoint,
    /// The connection of each shard, while it has one.
    pub(super) feeds: Vec<Option<Arc<Feed>>>,
    pub(super) slot_map: Option<u32>,
    pub(super) has_stale_keys: bool,
    pub(super) tolerance: Tolerance,
    /// The error of a comparison, which has also stopped the import.
    pub(super) failure: Option<anyhow::Error>,
}

/// Whether the clients can move to the cluster.
#[derive(Clone, Copy)]
pub(super) enum Verdict<'a> {
    /// With the evidence.
    Safe(&'a str),
    /// The cluster has all of the source, but perhaps also keys that the source has deleted.
    CaughtUp(&'a str),
    /// With the reason.
    Unsafe(&'a str),
}

impl Link {
    /// Also starts to handle signals.
    pub(super) fn start(
        source: Source,
        endpoint: Endpoint,
        is_json: bool,
    ) -> anyhow::Result<Arc<Self>> {
        let link = Arc::new(Self {
            source,
            is_json,
            is_copied: false.into(),
            is_stopping: false.into(),
            commands: 0.into(),
            client_writes: 0.into(),
            shared: Mutex::new(FollowStatus {
                endpoint,
                feeds: Vec::new(),
                slot_map: None,
                has_stale_keys: false,
                tolerance: Tolerance::default(),
                failure: None,
            }),
        });
        watch_signals(Arc::clone(&link))?;
        Ok(link)
    }

    pub(super) fn shared(&self) -> MutexGuard<'_, FollowStatus> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn announce(&self, verdict: Verdict<'_>, offset: u64) {
        let (event, text) = match verdict {
            Verdict::Safe(evidence) => (
                "safe_to_switch",
                format!(
                    "safe to switch: {evidence}, and no writes on the source for 2 s. Stop this \
                     command (Ctrl-C), then point the clients at the cluster"
                ),
            ),
            Verdict::CaughtUp(evidence) => (
                "caught_up",
                format!(
                    "caught up: {evidence}, but the cluster may have keys of an earlier import. \
                     List them with --verify before you switch"
                ),
            ),
            Verdict::Unsafe(reason) => ("do_not_switch", format!("do not switch: {reason}")),
        };
        match self.is_json {
            true => print_line(json!({ "event": event, "offset": offset, "message": text })),
            false => print_line(text),
        }
    }
}

/// Asks the follower to stop. Exits if it has no copy yet, takes too long, or on a second signal.
fn watch_signals(link: Arc<Link>) -> anyhow::Result<()> {
    let runtime = runtime::start()?;
    let mut signals = runtime.block_on(async { Signals::install() })?;
    Builder::new().name("signals".into()).spawn(move || {
        runtime.block_on(async {
            let _ = signals.interrupt(std::future::pending::<()>()).await;
            link.is_stopping.store(true, SeqCst);
            if link.is_copied.load(SeqCst) {
                let _ = signals.interrupt(tokio::time::sleep(STOP_TIMEOUT)).await;
            }
        });
        print_note("raftkv: interrupted, and the copy may be incomplete; run the command again");
        std::process::exit(1);
    })?;
    Ok(())
}
