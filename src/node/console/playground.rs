//! Fault injection and recording for the playground. `raftkv dev` controls them through the node's
//! standard input; no network request can.

use std::io::Write;
use std::sync::mpsc::{SyncSender, sync_channel};

use tracing::{info, warn};

use super::dev_control::{CONSOLE, CUT, ISOLATE, RECONNECT, RECORD};
use crate::process::host::Host;

/// The records of this many ticks may wait for standard output.
const QUEUED_TICKS_MAX: usize = 100;

/// Carries out one line of standard input. Other lines are ignored.
pub fn handle_line(host: &Host, line: &str) {
    if let Some(url) = line.strip_prefix(CONSOLE) {
        host.playground_url.get_or_init(|| url.to_owned());
    } else if let Some(peers) = line.strip_prefix(CUT) {
        host.network.set_cut(peers.split(' ').filter_map(|id| id.parse().ok()).collect());
    } else if line == RECORD {
        host.recording.get_or_init(start_writer);
    } else if line == ISOLATE || line == RECONNECT {
        let isolated = line == ISOLATE;
        host.network.set_isolated(isolated);
        // `raftkv dev` takes this line as the confirmation.
        info!(isolated, "the playground changed the link to the peers");
    }
}

/// Writes on a thread of its own, so that a full pipe cannot block the event loop.
fn start_writer() -> SyncSender<String> {
    let (sender, queue) = sync_channel::<String>(QUEUED_TICKS_MAX);
    let write = move || queue.iter().try_for_each(|it| std::io::stdout().write_all(it.as_bytes()));
    if let Err(error) = std::thread::Builder::new().name("recording".into()).spawn(write) {
        warn!(%error, "cannot record messages for the playground");
    }
    sender
}
