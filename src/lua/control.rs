//! Commands that overtake the running script: SCRIPT KILL, FUNCTION KILL and FUNCTION STATS.

use std::sync::Arc;

use raftkv_frontends::script_monitor::{RunningScript, ScriptKind, ScriptMonitor};
use raftkv_replica::ScriptControl;
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::Spec;

use crate::functions::stats;

/// The event loop's access to the running script.
#[derive(Debug)]
pub struct Control {
    monitor: Arc<ScriptMonitor>,
}

impl Control {
    /// Controls the engine that has the same monitor.
    #[must_use]
    pub fn new(monitor: Arc<ScriptMonitor>) -> Self {
        Self { monitor }
    }

    fn has_script_to_report(&self) -> bool {
        let is_function = |script: RunningScript| !script.command.is_empty();
        self.monitor.busy_error().is_some() || self.monitor.running().is_some_and(is_function)
    }
}

impl ScriptControl for Control {
    fn time_since_progress_ms(&self) -> Option<u64> {
        Some(self.monitor.last_progress()?.elapsed().as_millis() as u64)
    }

    fn intercept(&self, spec: &'static Spec, args: &[&[u8]]) -> Option<Reply> {
        let [subcommand] = args else { return None };
        match spec.subcommand(subcommand)?.name {
            "script|kill" => Some(self.monitor.kill(ScriptKind::Eval)),
            "function|kill" => Some(self.monitor.kill(ScriptKind::Function)),
            // Otherwise the engine answers, with counts that are certain to be current.
            "function|stats" if self.has_script_to_report() => {
                let counts = self.monitor.stats();
                Some(stats(self.monitor.running(), [counts.libraries, counts.functions]))
            }
            _ => None,
        }
    }
}
