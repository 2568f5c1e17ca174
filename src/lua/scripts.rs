//! EVAL, EVALSHA and SCRIPT, with the cache of compiled scripts.
//!
//! Below feature level 3 the log cannot carry source text, so it is kept on this node, as Redis
//! does. After the upgrade such a script is replicated when it is next run.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use raftkv_frontends::script_monitor::{ScriptKind, ScriptMonitor};
use raftkv_frontends::script_syntax::{self, Inputs, ScriptFlags};
use raftkv_storage::keyspace::command::Spec;
use raftkv_storage::keyspace::script::{Host, ScriptChange, ScriptStore, Sha};
use raftkv_storage::keyspace::{FeatureLevel, Reply};

use crate::api::errors::compile_error;
use crate::api::sha1;
use crate::calls::Calls;
use crate::runtime::{Failure, Invocation, Runtime, ScriptContext};
use crate::vm::stack::Handle;

const NO_SCRIPT: &str = "NOSCRIPT No matching script. Please use EVAL.";
const NOT_AN_INTEGER: &str = "ERR value is not an integer or out of range";

struct Compiled {
    code: Handle,
    flags: Option<ScriptFlags>,
}

pub(crate) struct Scripts {
    runtime: Runtime,
    /// An entry does not mean that the script exists: only the stores decide that.
    compiled: BTreeMap<Sha, Compiled>,
    /// The digests of compiled scripts by the CRC of their text, which is much faster to compute.
    digests: BTreeMap<u32, Sha>,
    unreplicated: ScriptStore,
}

impl Scripts {
    pub(crate) fn new(monitor: Arc<ScriptMonitor>) -> Self {
        let runtime = Runtime::new(monitor, ScriptKind::Eval);
        let (compiled, digests, unreplicated) = Default::default();
        Self { runtime, compiled, digests, unreplicated }
    }

    pub(crate) fn set_redis_version(&mut self, version: [u8; 3]) {
        if std::mem::replace(&mut self.runtime.redis_version, version) != version {
            self.trim();
        }
    }

    /// Bounds the cache, and returns the size of the Lua heap.
    pub(crate) fn trim(&mut self) -> usize {
        if self.runtime.trim() {
            (self.compiled, self.digests) = Default::default();
        }
        self.runtime.heap_bytes()
    }

    pub(crate) fn count(&self, host: &Host<'_>) -> usize {
        if replicates(host) { host.scripts() } else { &self.unreplicated }.script_count()
    }

    /// EVAL also stores the script: clients send the text once and then rely on EVALSHA.
    pub(crate) fn eval(
        &mut self,
        context: &mut ScriptContext<'_, '_>,
        spec: &Spec,
        args: &[&[u8]],
    ) -> Result<Reply, Failure> {
        let inputs = script_syntax::split_inputs(args[1], &args[2..], NOT_AN_INTEGER)?;
        let (source, stored) = (args[0], context.host.scripts());
        let known = self.digests.get(&crc32fast::hash(source)).copied();
        let known = known.filter(|sha| stored.script(sha).is_some_and(|text| text == source));
        self.run(context, spec, &known.unwrap_or_else(|| sha1(source)), source, inputs)
    }

    pub(crate) fn eval_sha(
        &mut self,
        context: &mut ScriptContext<'_, '_>,
        spec: &Spec,
        args: &[&[u8]],
    ) -> Result<Reply, Failure> {
        let sha = parse_sha(args[0]).ok_or(Reply::error(NO_SCRIPT))?;
        let inputs = script_syntax::split_inputs(args[1], &args[2..], NOT_AN_INTEGER)?;
        let source = self.source(context.host, &sha).ok_or(Reply::error(NO_SCRIPT))?;
        self.run(context, spec, &sha, &source, inputs)
    }

    fn run(
        &mut self,
        context: &mut ScriptContext<'_, '_>,
        spec: &Spec,
        sha: &Sha,
        source: &[u8],
        inputs: Inputs<'_>,
    ) -> Result<Reply, Failure> {
        self.compile(context, sha, source)?;
        if context.host.scripts().script(sha).is_none() {
            if self.unreplicated.is_loaded(sha) {
                self.store_loaded(context.host, sha, source)?;
            } else {
                self.change(context.host, ScriptChange::Cache(sha, source))?;
            }
        } else if needs_renewal(context.host, sha) {
            self.change(context.host, ScriptChange::Load(sha, source))?;
        }
        let Compiled { code, flags } = &self.compiled[sha];
        let calls = Calls::admit(context.host, context.services, spec, *flags, inputs[0])?;
        let invocation = Invocation { code, name: sha, inputs, command: Vec::new() };
        self.runtime.invoke(invocation, calls, context.request_deadline)
    }

    pub(crate) fn load(
        &mut self,
        context: &mut ScriptContext<'_, '_>,
        source: &[u8],
    ) -> Result<Reply, Failure> {
        let sha = sha1(source);
        self.compile(context, &sha, source)?;
        if !context.host.scripts().is_loaded(&sha) || needs_renewal(context.host, &sha) {
            self.store_loaded(context.host, &sha, source)?;
        }
        Ok(Reply::bulk(sha))
    }

    /// Feature levels 3 to 5 evict no loaded script, so further ones join the scripts of EVAL.
    fn store_loaded(
        &mut self,
        host: &mut Host<'_>,
        sha: &Sha,
        source: &[u8],
    ) -> Result<(), Failure> {
        let is_full = !host.level().evicts_scripts() && !host.scripts().can_load(source);
        let change = if is_full { ScriptChange::Cache } else { ScriptChange::Load };
        self.change(host, change(sha, source))
    }

    pub(crate) fn exists(&self, host: &Host<'_>, digests: &[&[u8]]) -> Reply {
        let exists = |digest| parse_sha(digest).and_then(|sha| self.source(host, &sha)).is_some();
        Reply::Array(digests.iter().map(|digest| Reply::Integer(exists(digest).into())).collect())
    }

    pub(crate) fn show(&self, host: &Host<'_>, digest: &[u8]) -> Reply {
        let source = parse_sha(digest).and_then(|sha| self.source(host, &sha));
        source.map_or(Reply::error(NO_SCRIPT), Reply::Bulk)
    }

    pub(crate) fn flush(
        &mut self,
        host: &mut Host<'_>,
        options: &[&[u8]],
    ) -> Result<Reply, Failure> {
        if !script_syntax::is_flush_mode(options) {
            return Ok(Reply::error("ERR SCRIPT FLUSH only support SYNC|ASYNC option"));
        }
        self.change(host, ScriptChange::FlushScripts)?;
        self.runtime.reset();
        (self.compiled, self.digests, self.unreplicated) = Default::default();
        Ok(Reply::Ok)
    }

    fn source(&self, host: &Host<'_>, sha: &Sha) -> Option<Bytes> {
        host.scripts().script(sha).or_else(|| self.unreplicated.script(sha)).cloned()
    }

    fn change(&mut self, host: &mut Host<'_>, change: ScriptChange<'_>) -> Result<(), Failure> {
        if replicates(host) {
            Ok(host.change_scripts(change)?)
        } else {
            Ok(self.unreplicated.apply_at(FeatureLevel::LATEST, change)?)
        }
    }

    fn compile(
        &mut self,
        context: &ScriptContext<'_, '_>,
        sha: &Sha,
        source: &[u8],
    ) -> Result<(), Failure> {
        if self.compiled.contains_key(sha) {
            return Ok(());
        }
        let (flags, body) = script_syntax::parse_script(source)?;
        let code = self.runtime.run(context.request_deadline, Vec::new(), |stack| {
            match stack.compile(body, b"@user_script") {
                Ok(()) => Ok(stack.pop_handle()),
                Err(_) => Err(compile_error(stack, "ERR Error compiling script (new function): ")),
            }
        })?;
        self.digests.insert(crc32fast::hash(source), *sha);
        self.compiled.insert(*sha, Compiled { code, flags });
        Ok(())
    }
}

/// SCRIPT DEBUG. A paused script would hold up every write of the cluster.
pub(crate) fn debug(mode: &[u8]) -> Reply {
    match &mode.to_ascii_lowercase()[..] {
        b"no" => Reply::Ok,
        b"yes" | b"sync" => Reply::error("ERR the Lua debugger is not supported; use redis.log"),
        _ => Reply::error("ERR Use SCRIPT DEBUG YES/SYNC/NO"),
    }
}

pub(crate) fn replicates(host: &Host<'_>) -> bool {
    host.level().has_stored_scripts()
}

/// Returns whether a loaded script that is in use should be loaded again, to escape eviction.
fn needs_renewal(host: &Host<'_>, sha: &Sha) -> bool {
    host.level().evicts_scripts() && host.scripts().is_near_eviction(sha)
}

fn parse_sha(digest: &[u8]) -> Option<Sha> {
    Some(Sha::try_from(digest).ok()?.map(|digit| digit.to_ascii_lowercase()))
}
