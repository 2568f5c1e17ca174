//! EVAL, EVALSHA and SCRIPT, with the cache of compiled scripts.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use raftkv_frontends::script_monitor::{ScriptKind, ScriptMonitor};
use raftkv_frontends::script_syntax::{self, Inputs, ScriptFlags};
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::Spec;
use raftkv_storage::keyspace::script::{Host, ScriptChange, Sha};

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
    /// An entry does not mean that the script exists: only the keyspace decides that.
    compiled: BTreeMap<Sha, Compiled>,
    /// The digests of compiled scripts by the CRC of their text, which is much faster to compute.
    digests: BTreeMap<u32, Sha>,
}

impl Scripts {
    pub(crate) fn new(monitor: Arc<ScriptMonitor>) -> Self {
        let runtime = Runtime::new(monitor, ScriptKind::Eval);
        let (compiled, digests) = Default::default();
        Self { runtime, compiled, digests }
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
        let text = source(context.host, &sha).ok_or(Reply::error(NO_SCRIPT))?;
        self.run(context, spec, &sha, &text, inputs)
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
            context.host.change_scripts(ScriptChange::Cache(sha, source))?;
        } else if needs_renewal(context.host, sha) {
            context.host.change_scripts(ScriptChange::Load(sha, source))?;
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
            context.host.change_scripts(ScriptChange::Load(&sha, source))?;
        }
        Ok(Reply::bulk(sha))
    }

    pub(crate) fn exists(&self, host: &Host<'_>, digests: &[&[u8]]) -> Reply {
        let exists = |digest| parse_sha(digest).and_then(|sha| source(host, &sha)).is_some();
        Reply::Array(digests.iter().map(|digest| Reply::Integer(exists(digest).into())).collect())
    }

    pub(crate) fn show(&self, host: &Host<'_>, digest: &[u8]) -> Reply {
        let text = parse_sha(digest).and_then(|sha| source(host, &sha));
        text.map_or(Reply::error(NO_SCRIPT), Reply::Bulk)
    }

    pub(crate) fn flush(
        &mut self,
        host: &mut Host<'_>,
        options: &[&[u8]],
    ) -> Result<Reply, Failure> {
        if !script_syntax::is_flush_mode(options) {
            return Ok(Reply::error("ERR SCRIPT FLUSH only support SYNC|ASYNC option"));
        }
        host.change_scripts(ScriptChange::FlushScripts)?;
        self.runtime.reset();
        (self.compiled, self.digests) = Default::default();
        Ok(Reply::Ok)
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

fn source(host: &Host<'_>, sha: &Sha) -> Option<Bytes> {
    host.scripts().script(sha).cloned()
}

/// Returns whether a loaded script that is in use should be loaded again, to escape eviction.
fn needs_renewal(host: &Host<'_>, sha: &Sha) -> bool {
    host.scripts().is_near_eviction(sha)
}

fn parse_sha(digest: &[u8]) -> Option<Sha> {
    Some(Sha::try_from(digest).ok()?.map(|digit| digit.to_ascii_lowercase()))
}
