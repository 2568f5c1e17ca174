//! Library loading: runs a library's code, which calls `redis.register_function`.
//!
//! That code sees no data, clock or random numbers, so every leader finds the same functions.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use raftkv_frontends::script_syntax::{self, ScriptFlags};
use raftkv_storage::keyspace::Reply;

use crate::api::{self, errors};
use crate::runtime::{Failure, GLOBALS_CONTENTS, Runtime};
use crate::sandbox::read_only;
use crate::vm::meter::Deadline;
use crate::vm::stack::{Exit, GLOBALS, Handle, REGISTRY, Slot, Stack, Value};

/// The registry keys of the two metatables of `_G`.
const LOADING_METATABLE: &str = "globals while loading";
const RUNNING_METATABLE: &str = "globals while running";
/// The memory that is counted for a function, besides its name and description.
const FUNCTION_BYTES: usize = 256;
/// The limit for the functions of all libraries. Their metadata is outside the Lua heap.
pub(super) const METADATA_BYTES_MAX: usize = 32 << 20;
pub(super) const TOO_MUCH_METADATA: &str =
    "function names and descriptions exceed the fixed limit of 32 MiB";
const NOT_LOADING: &str = "redis.register_function can only be called on FUNCTION LOAD command";

pub(super) struct Function {
    pub(super) name: Bytes,
    pub(super) description: Option<Bytes>,
    pub(super) flags: ScriptFlags,
    pub(super) code: Handle,
}

pub(super) struct Library {
    pub(super) name: Bytes,
    pub(super) source: Bytes,
    /// By lower-case name.
    pub(super) functions: BTreeMap<Bytes, Function>,
    pub(super) metadata_bytes: usize,
}

impl Library {
    fn add(&mut self, function: Function) -> Result<(), &'static str> {
        script_syntax::check_name(&function.name)?;
        let description_bytes = function.description.as_ref().map_or(0, Bytes::len);
        self.metadata_bytes += FUNCTION_BYTES + function.name.len() + description_bytes;
        if self.metadata_bytes > METADATA_BYTES_MAX {
            return Err(TOO_MUCH_METADATA);
        }
        match self.functions.insert(function.name.to_ascii_lowercase().into(), function) {
            Some(_) => Err("Function already exists in the library"),
            None => Ok(()),
        }
    }
}

/// Holds the library that is being loaded, for `redis.register_function`.
#[derive(Default)]
pub(super) struct Loader(Rc<RefCell<Option<Library>>>);

impl Loader {
    pub(super) fn load(
        &self,
        runtime: &mut Runtime,
        source: &Bytes,
        deadline: Deadline,
    ) -> Result<Library, Failure> {
        let (name, body) = script_syntax::parse_library(source)?;
        runtime.trim();
        let (name, source) = (name.into(), source.clone());
        self.0.replace(Some(Library {
            name,
            source,
            functions: BTreeMap::new(),
            metadata_bytes: 0,
        }));
        let result = runtime.run(deadline, Vec::new(), |stack| self.execute(stack, body));
        let library = self.0.take().filter(|library| !library.functions.is_empty());
        result?;
        Ok(library.ok_or(Reply::error("ERR No functions registered"))?)
    }

    fn execute(&self, stack: &mut Stack<'_>, body: &[u8]) -> Result<(), Reply> {
        if stack.push_field(REGISTRY, LOADING_METATABLE) == Value::Nil {
            self.install(stack);
        }
        if stack.compile(body, b"@user_function").is_err() {
            return Err(errors::compile_error(stack, "ERR Error compiling function: "));
        }
        let chunk = stack.top();
        switch_globals(stack, LOADING_METATABLE);
        let result = stack.call(chunk, None).map_err(|_| errors::message(stack));
        stack.truncate(chunk);
        switch_globals(stack, RUNNING_METATABLE);
        result.map_err(|message| {
            errors::error_reply(&[b"ERR Error registering functions: ", &message[..]].concat())
        })
    }

    fn install(&self, stack: &mut Stack<'_>) {
        stack.push_field(REGISTRY, GLOBALS_CONTENTS);
        read_only::push_metatable(stack, stack.top());
        stack.set_field(REGISTRY, RUNNING_METATABLE);

        let globals = read_only::push_strict_table(stack);
        let redis = read_only::push_strict_table(stack);
        let loading = Rc::clone(&self.0);
        stack.define(redis, "register_function", move |stack| {
            let result =
                parse_arguments(stack).and_then(|function| match &mut *loading.borrow_mut() {
                    Some(library) => library.add(function),
                    None => Err(NOT_LOADING),
                });
            result.map(|()| Exit::Return(0)).map_err(|problem| errors::raise(stack, problem))
        });
        api::publish(stack, globals);
        read_only::push_metatable(stack, globals);
        stack.set_field(REGISTRY, LOADING_METATABLE);
    }
}

fn switch_globals(stack: &mut Stack<'_>, metatable: &str) {
    stack.push_field(REGISTRY, metatable);
    stack.set_metatable(GLOBALS);
}

fn parse_arguments(stack: &mut Stack<'_>) -> Result<Function, &'static str> {
    match stack.top() {
        1 if stack.get(1) == Value::Table => parse_named_arguments(stack),
        1 => Err("calling redis.register_function with a single argument is only applicable to \
                  Lua table (representing named arguments)."),
        2 => Ok(Function {
            name: text(stack, 1)
                .ok_or("first argument to redis.register_function must be a string")?,
            code: callback(stack, 2)
                .ok_or("second argument to redis.register_function must be a function")?,
            description: None,
            flags: ScriptFlags::default(),
        }),
        _ => Err("wrong number of arguments to redis.register_function"),
    }
}

fn parse_named_arguments(stack: &mut Stack<'_>) -> Result<Function, &'static str> {
    const KEY: &str = "named argument key given to redis.register_function is not a string";
    const NAME: &str = "function_name argument given to redis.register_function must be a string";
    const TEXT: &str = "description argument given to redis.register_function must be a string";
    const CODE: &str = "callback argument given to redis.register_function must be a function";

    let (mut name, mut description, mut code) = (None, None, None);
    let mut flags = ScriptFlags::default();
    stack.for_each(1, |stack, key, value| {
        match &stack.text(key).ok_or(KEY)?.to_ascii_lowercase()[..] {
            b"function_name" => name = Some(text(stack, value).ok_or(NAME)?),
            b"description" => description = Some(text(stack, value).ok_or(TEXT)?),
            b"callback" => code = Some(callback(stack, value).ok_or(CODE)?),
            b"flags" => flags = parse_flags(stack, value)?,
            _ => return Err("unknown argument given to redis.register_function"),
        }
        if stack.meter().poll() { Err("aborted") } else { Ok(()) }
    })?;
    let name = name.ok_or("redis.register_function must get a function name argument")?;
    let code = code.ok_or("redis.register_function must get a callback argument")?;
    Ok(Function { name, description, flags, code })
}

fn parse_flags(stack: &mut Stack<'_>, table: Slot) -> Result<ScriptFlags, &'static str> {
    if stack.get(table) != Value::Table {
        return Err("flags argument to redis.register_function must be a table representing \
                    function flags");
    }
    let (mut flags, mut index) = (ScriptFlags::default(), 1);
    while stack.push_item(table, index) != Value::Nil {
        let name = stack.text(-1).unwrap_or_default().to_ascii_lowercase();
        flags = flags.with(&name).ok_or("unknown flag given")?;
        stack.pop(1);
        index += 1;
    }
    Ok(flags)
}

fn text(stack: &Stack<'_>, slot: Slot) -> Option<Bytes> {
    stack.text(slot).map(Bytes::copy_from_slice)
}

fn callback(stack: &mut Stack<'_>, slot: Slot) -> Option<Handle> {
    (stack.get(slot) == Value::Function).then(|| {
        stack.push_copy(slot);
        stack.pop_handle()
    })
}
