//! The script engine: dispatches the scripting commands.

use std::sync::Arc;
use std::time::Duration;

use raftkv_frontends::backend;
use raftkv_frontends::script_monitor::{
    DEFAULT_TIME_LIMIT_MS, REQUEST_TIME_LIMIT_MS, ScriptKind, ScriptMonitor, ScriptStats, TimeLimit,
};
use raftkv_storage::keyspace::command::Spec;
use raftkv_storage::keyspace::script::{Aborted, Host, Interpreter};
use raftkv_storage::keyspace::{Reply, panics};

use crate::calls::{Services, SessionCall};
use crate::functions::{self, Functions};
use crate::runtime::{Failure, ScriptContext};
use crate::scripts::{self, Scripts};
use crate::vm::meter::{Deadline, Scope};

/// A pipeline starts no further command after this long, which bounds how early a TTL can start.
const PIPELINE_TIME_SLICE: Duration = Duration::from_millis(10);

/// The Lua interpreter of one node. It stays on the thread that created it.
pub struct Engine {
    services: Services,
    scripts: Scripts,
    functions: Functions,
    request_deadline: Deadline,
}

impl Engine {
    /// Creates the engine of a node. Lua starts with the first script.
    #[must_use]
    pub fn new(node: &backend::Services, session_call: SessionCall) -> Self {
        let (acl_log, metrics) = (node.acl_log().clone(), node.metrics.clone());
        let mut services = Services::new(node.scripts.clone(), acl_log, metrics, session_call);
        services.has_strict_slots = node.has_strict_slots;
        services.shard = node.shards.as_ref().map(|shards| shards.own);
        Self {
            scripts: Scripts::new(Arc::clone(&services.monitor)),
            functions: Functions::new(Arc::clone(&services.monitor)),
            request_deadline: request_deadline(&services.monitor),
            services,
        }
    }

    fn dispatch(
        &mut self,
        command: &'static Spec,
        args: &[&[u8]],
        host: &mut Host<'_>,
    ) -> Result<Reply, Failure> {
        let Self { services, scripts, functions, request_deadline, .. } = self;
        let context = &mut ScriptContext { host, services, request_deadline: *request_deadline };
        let (first, rest) = args.split_first().ok_or_else(|| command.wrong_arity())?;
        let unknown = || Reply::unknown_subcommand(command.name, first);
        let spec = match command.subcommands {
            [] => command,
            _ => command.subcommand(first).ok_or_else(unknown)?,
        };
        if !spec.accepts(args.len()) {
            return Ok(spec.wrong_arity());
        }
        match (spec.name, rest) {
            ("evalsha" | "evalsha_ro", _) => scripts.eval_sha(context, spec, args),
            ("eval" | "eval_ro", _) => scripts.eval(context, spec, args),
            ("fcall" | "fcall_ro", _) => functions.call(context, spec, args),
            ("script|debug", [mode]) => Ok(scripts::debug(mode)),
            ("script|exists", digests) => Ok(scripts.exists(context.host, digests)),
            ("script|flush", options) => scripts.flush(context.host, options),
            ("script|kill", []) => Ok(context.services.monitor.kill(ScriptKind::Eval)),
            ("script|load", [source]) => scripts.load(context, source),
            ("script|show", [digest]) => Ok(scripts.show(context.host, digest)),
            ("function|delete", [name]) => functions.delete(context.host, name),
            ("function|dump", []) => Ok(functions::dump(context.host)),
            ("function|flush", [] | [_]) => functions.flush(context.host, rest),
            ("function|kill", []) => Ok(context.services.monitor.kill(ScriptKind::Function)),
            ("function|list", options) => functions.list(context, options),
            ("function|load", [options @ .., source]) => functions.load(context, options, source),
            ("function|restore", [payload]) => functions.restore(context, payload, b"append"),
            ("function|restore", [payload, policy]) => functions.restore(context, payload, policy),
            ("function|stats", []) => functions.stats(context),
            _ => Ok(Reply::unknown_subcommand_or_arity(command.name, first)),
        }
    }
}

impl Interpreter for Engine {
    fn begin_request(&mut self) {
        self.request_deadline = request_deadline(&self.services.monitor);
        self.services.begin_request(self.request_deadline.since);
    }

    fn is_request_overdue(&self) -> bool {
        self.request_deadline.since.elapsed() >= PIPELINE_TIME_SLICE
    }

    fn execute(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
        host: &mut Host<'_>,
    ) -> Result<Reply, Aborted> {
        self.scripts.set_redis_version(host.level().redis_version());
        self.functions.set_redis_version(host.level().redis_version());
        let result = self.dispatch(spec, args, host);
        // The panic of a native function has become a Lua error, which the script may have caught.
        panics::resume_pending();
        let (eval_heap_bytes, function_heap_bytes) = (self.scripts.trim(), self.functions.trim());
        self.services.monitor.set_stats(ScriptStats {
            eval_heap_bytes,
            function_heap_bytes,
            scripts: host.scripts().script_count(),
            libraries: host.scripts().libraries().len(),
            functions: self.functions.count(),
        });
        match result {
            Ok(reply) | Err(Failure::Error(reply)) => Ok(reply),
            Err(Failure::Aborted(reason)) => Err(reason),
        }
    }
}

/// Like the request timeout, this limit grows when the limit of one script is raised.
fn request_deadline(monitor: &ScriptMonitor) -> Deadline {
    let TimeLimit { stalled_ms, total_ms } = monitor.time_limit();
    let [stalled_ms, total_ms] = [stalled_ms, total_ms]
        .map(|ms| REQUEST_TIME_LIMIT_MS.saturating_add(ms.saturating_sub(DEFAULT_TIME_LIMIT_MS)));
    Deadline::after(TimeLimit { stalled_ms, total_ms }, Scope::Request)
}
