//! The script engine: dispatches the scripting commands.

use std::sync::Arc;

use raftkv_frontends::script_monitor::ScriptMonitor;
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::Spec;
use raftkv_storage::keyspace::script::{Aborted, Host, Interpreter};

/// Runs a session command, such as INFO, for a script.
pub type SessionCall = Box<dyn Fn(&'static Spec, &[&[u8]]) -> Reply>;

/// The Lua interpreter of one node. It stays on the thread that created it.
pub struct Engine(());

impl Engine {
    /// Creates an engine.
    #[must_use]
    pub fn new(_: Arc<ScriptMonitor>, _: SessionCall) -> Self {
        Self(())
    }
}

impl Interpreter for Engine {
    fn execute(
        &mut self,
        _: &'static Spec,
        _: &[&[u8]],
        _: &mut Host<'_>,
    ) -> Result<Reply, Aborted> {
        Ok(Reply::error("ERR this store cannot run scripts"))
    }
}
