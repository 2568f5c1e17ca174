//! A sandboxed Lua state: created on first use, run under the limits, and dropped when too large.

use std::rc::Rc;
use std::sync::Arc;

use mlua::{Lua, LuaOptions, StdLib};
use raftkv_frontends::script_monitor::{RunningScript, ScriptKind, ScriptMonitor};
use raftkv_frontends::script_syntax::Inputs;
use raftkv_storage::keyspace::script::{Aborted, Host};
use raftkv_storage::keyspace::{FeatureLevel, Reply};
use raftkv_storage::platform::allocator;

use crate::api::{self, errors, from_lua, to_lua};
use crate::calls::{Calls, Services};
use crate::libraries;
use crate::sandbox::random::Random;
use crate::sandbox::{self, read_only};
use crate::vm::meter::{Deadline, Meter, Scope, killed};
use crate::vm::stack::{GLOBALS, Handle, REGISTRY, Slot, Stack};
use crate::vm::state::Vm;

/// The registry key of the writable table behind `_G`.
pub(crate) const GLOBALS_CONTENTS: &str = "globals";
const ERROR_HANDLER: &str = "error handler";
// Every call needs these values, so they stay in the base frame, where they cost no lookup.
const GLOBALS_SLOT: Slot = 1;
const ERROR_HANDLER_SLOT: Slot = 2;
/// The strings "KEYS" and "ARGV".
const INPUT_NAME_SLOTS: [Slot; 2] = [3, 4];
/// Compiled code and the variables of libraries may keep this fraction of the memory limit.
const RETAINED_SHARE: usize = 4;
/// A run that grows the heap by this much is followed by a full collection.
const COLLECTED_GROWTH_BYTES: usize = 8 << 20;

/// The reason that a scripting command did not complete.
#[derive(Debug)]
pub(crate) enum Failure {
    /// An error reply. Earlier changes are kept.
    Error(Reply),
    Aborted(Aborted),
}

impl From<Reply> for Failure {
    fn from(error: Reply) -> Self {
        Self::Error(error)
    }
}

impl From<Aborted> for Failure {
    fn from(reason: Aborted) -> Self {
        Self::Aborted(reason)
    }
}

/// The keyspace access, services and deadline of one scripting command.
pub(crate) struct ScriptContext<'a, 'h> {
    pub(crate) host: &'a mut Host<'h>,
    pub(crate) services: &'a mut Services,
    pub(crate) request_deadline: Deadline,
}

/// One call of a script or function.
pub(crate) struct Invocation<'a> {
    pub(crate) code: &'a Handle,
    /// The SHA-1 digest or the function name, for error messages.
    pub(crate) name: &'a [u8],
    pub(crate) inputs: Inputs<'a>,
    /// The command that FUNCTION STATS shows.
    pub(crate) command: Vec<Reply>,
}

struct RuntimeState {
    vm: Vm,
    meter: Rc<Meter>,
    random: Rc<Random>,
    redis_version: [u8; 3],
}

impl RuntimeState {
    #[cold]
    fn new(
        monitor: &Arc<ScriptMonitor>,
        kind: ScriptKind,
        redis_version: [u8; 3],
    ) -> mlua::Result<Self> {
        let lua = Lua::new_with(StdLib::TABLE | StdLib::STRING | StdLib::MATH, LuaOptions::new())?;
        // Tells `mlua` that allocations can fail. The meter has the real limit.
        lua.set_memory_limit(usize::MAX)?;
        let meter = Meter::new(Arc::clone(monitor), kind);
        libraries::install(&lua, meter.budget())?;
        let (mut vm, random) = (Vm::new(lua, Rc::clone(&meter)), Rc::default());
        Stack::enter(&mut vm, |stack| {
            let globals = sandbox::push_globals(stack, &random);
            api::install(stack, globals, kind, redis_version);
            stack.push_copy(globals);
            read_only::protect(stack);
            stack.push_copy(-1);
            stack.set_field(globals, "_G");
            stack.replace(GLOBALS);
            stack.set_field(REGISTRY, GLOBALS_CONTENTS);
            stack.define(REGISTRY, ERROR_HANDLER, errors::add_position);
        });
        let mut base = Stack::base(&mut vm);
        base.truncate(0);
        base.push_field(REGISTRY, GLOBALS_CONTENTS);
        base.push_field(REGISTRY, ERROR_HANDLER);
        base.push_string("KEYS");
        base.push_string("ARGV");
        Ok(Self { vm, meter, random, redis_version })
    }
}

/// The Lua state of all scripts, or of all functions. Dropping the state invalidates its handles.
pub(crate) struct Runtime {
    monitor: Arc<ScriptMonitor>,
    kind: ScriptKind,
    state: Option<RuntimeState>,
    /// The version that scripts see. [`Runtime::trim`] drops a state that has another.
    pub(crate) redis_version: [u8; 3],
}

impl Runtime {
    pub(crate) fn new(monitor: Arc<ScriptMonitor>, kind: ScriptKind) -> Self {
        Self { monitor, kind, state: None, redis_version: FeatureLevel::LATEST.redis_version() }
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        self.state.as_ref().map_or(0, |state| state.meter.heap_bytes())
    }

    pub(crate) fn reset(&mut self) {
        self.state = None;
    }

    /// Drops the state if it is outdated or retains too much memory. Returns whether it did.
    pub(crate) fn trim(&mut self) -> bool {
        let limit = self.monitor.memory_limit_bytes() / RETAINED_SHARE;
        let is_too_large = |state: &mut RuntimeState| {
            // The margin keeps a heap near the limit from being collected after every script.
            if state.meter.heap_bytes() <= limit + limit / 2 {
                return false;
            }
            state.vm.collect_garbage();
            state.meter.heap_bytes() > limit
        };
        let is_dropped = self
            .state
            .take_if(|it| it.redis_version != self.redis_version || is_too_large(it))
            .is_some();
        if is_dropped {
            allocator::purge();
        }
        is_dropped
    }

    /// Runs `body` as the running script, until its own time limit or an earlier `deadline`.
    pub(crate) fn run<T>(
        &mut self,
        deadline: Deadline,
        command: Vec<Reply>,
        body: impl FnOnce(&mut Stack<'_>) -> Result<T, Reply>,
    ) -> Result<T, Failure> {
        let RuntimeState { vm, meter, random, .. } = match &mut self.state {
            Some(state) => state,
            empty => empty.insert(
                RuntimeState::new(&self.monitor, self.kind, self.redis_version)
                    .map_err(|error| Reply::error(format!("ERR cannot start Lua: {error}")))?,
            ),
        };
        let own = Deadline::after(self.monitor.time_limit(), Scope::Script);
        let heap_before = meter.heap_bytes();
        self.monitor.begin(RunningScript { kind: self.kind, started: own.since, command });
        meter.begin(own, deadline);
        random.reset();

        let result = Stack::enter(vm, body);

        if self.monitor.end() {
            meter.abort(killed(self.kind));
        }
        let verdict = meter.end();
        let has_grown = meter.heap_bytes() > heap_before + COLLECTED_GROWTH_BYTES;
        if has_grown {
            vm.collect_garbage();
        }
        // An aborted script may also have filled buffers outside the Lua heap.
        if has_grown || verdict.is_err() {
            allocator::purge();
        }
        verdict?;
        Ok(result?)
    }

    /// Calls a script or function, and converts its result.
    pub(crate) fn invoke(
        &mut self,
        Invocation { code, name, inputs, command }: Invocation<'_>,
        mut calls: Calls<'_, '_>,
        deadline: Deadline,
    ) -> Result<Reply, Failure> {
        let kind = self.kind;
        self.monitor.set_identity(name, calls.client());
        self.run(deadline, command, |stack| {
            stack.push_handle(code);
            let function = stack.top();
            for (global, words) in INPUT_NAME_SLOTS.into_iter().zip(inputs) {
                if kind == ScriptKind::Eval {
                    stack.push_copy(global);
                }
                to_lua::push_array(stack, words, |stack, word| stack.push_string(word));
                if kind == ScriptKind::Eval {
                    stack.set(GLOBALS_SLOT);
                }
            }
            let handler = Some(ERROR_HANDLER_SLOT);
            let result = stack.provide_calls(&mut calls, |stack| stack.call(function, handler));
            // The script may have stored anything in these tables.
            for global in INPUT_NAME_SLOTS {
                stack.push_copy(global);
                stack.push_nil();
                stack.set(GLOBALS_SLOT);
            }
            let mut reply = match result {
                Ok(_) => Ok(from_lua::reply(stack, calls.protocol).unwrap_or(Reply::Null)),
                Err(_) => Err(errors::script_error(stack, name)),
            };
            if let Some(message) = stack.meter().budget().take_reached_limit() {
                calls.note_limit(&message);
            }
            let (Ok(last) | Err(last)) = &mut reply;
            calls.end(last);
            reply
        })
    }
}
