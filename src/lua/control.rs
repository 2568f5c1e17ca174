//! Commands that overtake the running script: SCRIPT KILL, FUNCTION KILL and FUNCTION STATS.

use std::sync::Arc;

use raftkv_frontends::script_monitor::{ScriptKind, ScriptMonitor};
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::Spec;

use crate::replica::ScriptControl;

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
}

impl ScriptControl for Control {
    fn intercept(&self, spec: &'static Spec, args: &[&[u8]]) -> Option<Reply> {
        let [subcommand] = args else { return None };
        match spec.subcommand(subcommand)?.name {
            "script|kill" => Some(self.monitor.kill(ScriptKind::Eval)),
            "function|kill" => Some(self.monitor.kill(ScriptKind::Function)),
            _ => None,
        }
    }
}
