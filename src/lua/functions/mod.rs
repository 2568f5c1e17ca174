//! FCALL and FUNCTION.
//!
//! The store holds only source text. Commands first bring the catalog in line with it, which covers
//! a new leader, a rolled-back command and a discarded log entry alike. DELETE, FLUSH and DUMP run
//! no Lua, so they work even if a library no longer loads within this node's limits.

mod catalog;
mod loader;
mod report;

use std::sync::Arc;

use bytes::Bytes;
use raftkv_frontends::script_monitor::{ScriptKind, ScriptMonitor, TimeLimit};
use raftkv_frontends::script_syntax;
use raftkv_storage::keyspace::Reply;
use raftkv_storage::keyspace::command::Spec;
use raftkv_storage::keyspace::memory::OUT_OF_MEMORY;
use raftkv_storage::keyspace::script::{
    Aborted, Host, Libraries, ScriptChange, dump_libraries, parse_libraries,
};

use crate::calls::Calls;
use crate::runtime::{Failure, Invocation, Runtime, ScriptContext};
use crate::vm::meter::{Deadline, Scope};
use catalog::Catalog;
use loader::Loader;
pub(crate) use report::stats;

/// The time for loading a new library, as in Redis. Reloading has the time limit of a script, so
/// that a slower leader still succeeds.
const LOAD_TIME_LIMIT_MS: u64 = 500;

/// The treatment of existing libraries when others are added.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Policy {
    Append,
    Replace,
    Flush,
}

pub(crate) struct Functions {
    runtime: Runtime,
    loader: Loader,
    catalog: Catalog,
    /// The stored libraries that the catalog is known to match.
    synced: Option<Arc<Libraries>>,
}

impl Functions {
    pub(crate) fn new(monitor: Arc<ScriptMonitor>) -> Self {
        let runtime = Runtime::new(monitor, ScriptKind::Function);
        Self { runtime, loader: Loader::default(), catalog: Catalog::default(), synced: None }
    }

    pub(crate) fn set_redis_version(&mut self, version: [u8; 3]) {
        if std::mem::replace(&mut self.runtime.redis_version, version) != version {
            self.trim();
        }
    }

    /// Bounds the memory that libraries retain, and returns the size of the Lua heap.
    pub(crate) fn trim(&mut self) -> usize {
        self.runtime.trim();
        self.runtime.heap_bytes()
    }

    pub(crate) fn count(&self) -> usize {
        self.catalog.function_count()
    }

    pub(crate) fn call(
        &mut self,
        context: &mut ScriptContext<'_, '_>,
        spec: &Spec,
        args: &[&[u8]],
    ) -> Result<Reply, Failure> {
        self.sync(context)?;
        let name = args[0].to_ascii_lowercase();
        let (library, function) = self.catalog.find(&name)?;
        if !function.code.is_valid() {
            let library = library.name.clone();
            self.catalog_mut().remove(&library);
            self.sync(context)?;
        }
        let (_, function) = self.catalog.find(&name)?;
        let inputs =
            script_syntax::split_inputs(args[1], &args[2..], "ERR Bad number of keys provided")?;
        let calls =
            Calls::admit(context.host, context.services, spec, Some(function.flags), inputs[0])?;
        let command = [spec.name.as_bytes()].iter().chain(args).map(Reply::bulk).collect();
        let invocation = Invocation { code: &function.code, name: &function.name, inputs, command };
        self.runtime.invoke(invocation, calls, context.request_deadline)
    }

    pub(crate) fn load(
        &mut self,
        context: &mut ScriptContext<'_, '_>,
        options: &[&[u8]],
        source: &[u8],
    ) -> Result<Reply, Failure> {
        if let Some(other) = options.iter().find(|word| !word.eq_ignore_ascii_case(b"replace")) {
            return Ok(Reply::error_quoting("ERR Unknown option given: ", other, ""));
        }
        let (name, _) = script_syntax::parse_library(source)?;
        if options.is_empty() && context.host.scripts().libraries().contains_key(&name[..]) {
            return Ok(Reply::error_quoting("ERR Library '", &name, "' already exists"));
        }
        self.add(context, vec![source.to_vec()], Policy::Replace)?;
        Ok(Reply::Bulk(name.into()))
    }

    pub(crate) fn restore(
        &mut self,
        context: &mut ScriptContext<'_, '_>,
        payload: &[u8],
        policy: &[u8],
    ) -> Result<Reply, Failure> {
        let policy = match &policy.to_ascii_lowercase()[..] {
            b"append" => Policy::Append,
            b"replace" => Policy::Replace,
            b"flush" => Policy::Flush,
            _ => {
                return Ok(Reply::error(
                    "ERR Wrong restore policy given, value should be either FLUSH, APPEND or \
                     REPLACE.",
                ));
            }
        };
        let sources = parse_libraries(payload)?;
        self.add(context, sources, policy)?;
        Ok(Reply::Ok)
    }

    /// Adds all of the libraries, or none.
    fn add(
        &mut self,
        context: &mut ScriptContext<'_, '_>,
        sources: Vec<Vec<u8>>,
        policy: Policy,
    ) -> Result<(), Failure> {
        // Workers load their library whenever they start, and must be able to drain a full queue.
        let stored = context.host.scripts().libraries();
        let is_stored = |source: &Vec<u8>| stored.values().any(|text| text == source);
        if context.host.is_out_of_memory() && !matches!(&sources[..], [one] if is_stored(one)) {
            return Err(OUT_OF_MEMORY.into());
        }
        let mut added = Catalog::default();
        for source in sources {
            let deadline =
                Deadline::after(TimeLimit::fixed(LOAD_TIME_LIMIT_MS), Scope::LibraryLoad);
            let last_progress = context.services.monitor.last_progress();
            let deadline = deadline.or_earlier(context.request_deadline, last_progress);
            added.add(self.loader.load(&mut self.runtime, &source.into(), deadline)?.into())?;
        }
        let mut merged = Catalog::default();
        if policy != Policy::Flush {
            self.sync(context)?;
            merged = self.catalog.clone();
        }
        if policy == Policy::Replace {
            added.libraries().for_each(|library| merged.remove(&library.name));
        }
        added.libraries().try_for_each(|library| merged.add(library.clone()))?;

        if policy == Policy::Flush {
            context.host.change_scripts(ScriptChange::FlushLibraries)?;
        }
        for library in added.libraries() {
            context
                .host
                .change_scripts(ScriptChange::PutLibrary(&library.name, &library.source))?;
        }
        *self.catalog_mut() = merged;
        Ok(())
    }

    pub(crate) fn delete(&mut self, host: &mut Host<'_>, name: &[u8]) -> Result<Reply, Failure> {
        if !host.scripts().libraries().contains_key(name) {
            return Ok(Reply::error("ERR Library not found"));
        }
        host.change_scripts(ScriptChange::DeleteLibrary(name))?;
        self.catalog_mut().remove(name);
        Ok(Reply::Ok)
    }

    pub(crate) fn flush(
        &mut self,
        host: &mut Host<'_>,
        options: &[&[u8]],
    ) -> Result<Reply, Failure> {
        if !script_syntax::is_flush_mode(options) {
            return Ok(Reply::error("ERR FUNCTION FLUSH only supports SYNC|ASYNC option"));
        }
        // Also without libraries, so that the audit log shows every call.
        host.change_scripts(ScriptChange::FlushLibraries)?;
        *self.catalog_mut() = Catalog::default();
        self.runtime.reset();
        Ok(Reply::Ok)
    }

    pub(crate) fn list(
        &mut self,
        context: &ScriptContext<'_, '_>,
        options: &[&[u8]],
    ) -> Result<Reply, Failure> {
        self.sync(context)?;
        Ok(report::list(&self.catalog, options)?)
    }

    pub(crate) fn stats(&mut self, context: &ScriptContext<'_, '_>) -> Result<Reply, Failure> {
        self.sync(context)?;
        let counts = [context.host.scripts().libraries().len(), self.count()];
        Ok(stats(None, counts))
    }

    fn catalog_mut(&mut self) -> &mut Catalog {
        self.synced = None;
        &mut self.catalog
    }

    /// Makes the catalog match the store. If it runs out of time, the next call continues.
    fn sync(&mut self, context: &ScriptContext<'_, '_>) -> Result<(), Failure> {
        let stored = context.host.scripts().libraries();
        if self.synced.as_ref().is_some_and(|synced| Arc::ptr_eq(synced, stored)) {
            return Ok(());
        }
        self.catalog_mut().retain_stored(stored);
        for (name, source) in stored.iter() {
            if !self.catalog.contains(name) {
                let library = self.loader.load(&mut self.runtime, source, context.request_deadline);
                self.catalog.add(library.map_err(|failure| reload_error(name, failure))?.into())?;
            }
        }
        self.synced = Some(Arc::clone(stored));
        Ok(())
    }
}

pub(crate) fn dump(host: &Host<'_>) -> Reply {
    Reply::Bulk(dump_libraries(host.scripts().libraries().values()).into())
}

fn reload_error(library: &Bytes, failure: Failure) -> Reply {
    let (Failure::Error(reply) | Failure::Aborted(Aborted(reply))) = failure;
    let Reply::Error(cause) = reply else { return reply };
    let context = format!("ERR cannot reload library '{}': ", library.escape_ascii());
    Reply::error_quoting(&context, &cause, "")
}
