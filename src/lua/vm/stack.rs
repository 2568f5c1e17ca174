//! Safe access to a Lua stack frame, and native functions written against it.
//!
//! All `unsafe` blocks here rely on the same three rules:
//!
//! 1. Indexes and types are checked, and capacity is reserved, before each call into Lua.
//! 2. No method raises a Lua error. Table access is raw, calls are protected, and the allocator
//!    refuses nothing while Rust code runs. A native function returns its error, and the trampoline
//!    raises it once nothing is left to drop.
//! 3. A borrowed string stays on the stack, because removing a value needs `&mut self`.

#![allow(unsafe_code)]

use std::cell::RefCell;
use std::ffi::{CStr, c_char, c_int, c_void};
use std::rc::{Rc, Weak};
use std::{ptr, slice};

use mlua::ffi::{self, lua_State};
use raftkv_storage::keyspace::panics::{self, NOT_EXECUTED};
use raftkv_storage::keyspace::reply::until_nul;
use raftkv_storage::keyspace::script::Aborted;

use super::layout::Thread;
use super::meter::Meter;
use super::state::{Vm, VmState, raise_abort};
use crate::calls::Calls;

/// A stack position: counted from 1 at the bottom, or from -1 at the top.
pub(crate) type Slot = c_int;
/// The table for values that scripts cannot reach.
pub(crate) const REGISTRY: Slot = ffi::LUA_REGISTRYINDEX;
/// The environment of compiled code.
pub(crate) const GLOBALS: Slot = ffi::LUA_GLOBALSINDEX;

/// CVE-2025-46819: the lexer overflows on a long bracket of a gigabyte.
pub(crate) const SOURCE_BYTES_MAX: usize = 32 << 20;
/// The compiler takes quadratic time on some input, so the clock is polled after so many bytes.
const SOURCE_PIECE_BYTES: usize = 512;
/// The first byte of precompiled code.
const BYTECODE_MARK: u8 = 0x1b;

/// A view of one stack slot. A missing argument is nil.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Value<'a> {
    Nil,
    Boolean(bool),
    Number(f64),
    String(&'a [u8]),
    Table,
    Function,
    Other,
}

/// A Lua error, whose value is on top of the stack.
#[derive(Debug)]
pub(crate) struct Raised;

/// The end of a native function that did not fail.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Exit {
    /// Returns so many values from the top of the stack.
    Return(c_int),
    /// Continues in the built-in function that this one replaced, with the stack as its arguments.
    Builtin,
}

pub(crate) type NativeResult = Result<Exit, Raised>;
type Native = Box<dyn Fn(&mut Stack<'_>) -> NativeResult>;

/// Keeps a Lua value alive until the handle or its state is dropped.
#[derive(Debug)]
pub(crate) struct Handle {
    reference: c_int,
    released: Weak<RefCell<Vec<c_int>>>,
}

impl Handle {
    /// Returns whether its state still exists.
    pub(crate) fn is_valid(&self) -> bool {
        self.released.strong_count() > 0
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        if let Some(released) = self.released.upgrade() {
            released.borrow_mut().push(self.reference);
        }
    }
}

/// The frame of a native function, or the base frame of a state. Misuse panics.
pub(crate) struct Stack<'a> {
    thread: *mut lua_State,
    shared: &'a VmState,
    capacity: c_int,
}

impl<'a> Stack<'a> {
    /// Returns the base frame. Values left on it stay in their slots for the life of the state.
    pub(crate) fn base(vm: &'a mut Vm) -> Self {
        Self { thread: vm.shared.main, shared: &vm.shared, capacity: 0 }
    }

    /// Runs `body` on the base frame, and removes what it leaves there.
    pub(crate) fn enter<T>(vm: &'a mut Vm, body: impl FnOnce(&mut Self) -> T) -> T {
        let mut stack = Self::base(vm);
        let base = stack.top();
        stack.reserve(ffi::LUA_MINSTACK);
        for reference in stack.shared.released.take() {
            unsafe { ffi::luaL_unref(stack.thread, REGISTRY, reference) };
        }
        let result = body(&mut stack);
        stack.truncate(base);
        result
    }

    /// Runs `body` within a callback of `mlua`, with `input` on top of the stack. Returns the value
    /// that `body` leaves on top. Unlike with `mlua`, a value then needs no handle and no protected
    /// call.
    pub(crate) fn convert<E>(
        lua: &mlua::Lua,
        input: &mlua::Value,
        body: impl FnOnce(&mut Stack<'_>) -> Result<(), E>,
    ) -> Result<mlua::Value, E> {
        lua.exec_raw_lua(|raw| {
            let thread = raw.state();
            let shared = unsafe { VmState::checked(thread) }.expect("the state belongs to a `Vm`");
            let (mut stack, may_raise) = (Stack { thread, shared, capacity: 0 }, &shared.may_raise);
            let (base, could_raise) = (stack.top(), may_raise.replace(false));
            stack.reserve(ffi::LUA_MINSTACK);
            unsafe { raw.push_value(input) }.expect("the input is a value of this state");
            let result = body(&mut stack).map(|()| {
                assert!(stack.top() > base, "Lua stack underflow");
                unsafe { raw.pop_value() }
            });
            stack.truncate(base);
            may_raise.set(could_raise);
            result
        })
    }

    pub(crate) fn meter(&self) -> &'a Meter {
        &self.shared.meter
    }

    /// As `lua_gettop`, but without an FFI call, because every method checks its slots with this.
    #[inline]
    pub(crate) fn top(&self) -> Slot {
        let thread = self.thread.cast::<Thread>();
        unsafe { (*thread).top.offset_from((*thread).base) as Slot }
    }

    pub(crate) fn truncate(&mut self, top: Slot) {
        assert!(top >= 0, "Lua stack underflow");
        unsafe { ffi::lua_settop(self.thread, top.min(self.top())) };
    }

    pub(crate) fn pop(&mut self, count: c_int) {
        self.truncate(self.top() - count);
    }

    /// Returns whether the frame can take so many more values. Lua limits it to 8,000.
    pub(crate) fn has_room(&mut self, count: c_int) -> bool {
        unsafe { ffi::lua_checkstack(self.thread, count) != 0 }
    }

    #[inline]
    fn reserve(&mut self, count: c_int) {
        let needed = self.top() + count;
        if needed > self.capacity {
            assert!(unsafe { ffi::lua_checkstack(self.thread, count) } != 0, "Lua stack overflow");
            self.capacity = needed;
        }
    }

    fn exists(&self, slot: Slot) -> bool {
        matches!(slot, REGISTRY | GLOBALS) || (1..=self.top()).contains(&slot.abs())
    }

    /// As `lua_type`.
    #[inline]
    fn type_of(&self, slot: Slot) -> c_int {
        match self.absolute(slot) {
            REGISTRY | GLOBALS => ffi::LUA_TTABLE,
            slot if !(1..=self.top()).contains(&slot) => ffi::LUA_TNONE,
            slot => unsafe { (*(*self.thread.cast::<Thread>()).base.add(slot as usize - 1)).tag },
        }
    }

    /// Returns a position that stays valid when values are pushed.
    #[inline]
    fn absolute(&self, slot: Slot) -> Slot {
        if (REGISTRY + 1..0).contains(&slot) { self.top() + 1 + slot } else { slot }
    }

    /// Returns the [absolute](Self::absolute) position of a table.
    #[inline]
    fn table(&self, slot: Slot) -> Slot {
        assert_eq!(self.type_of(slot), ffi::LUA_TTABLE, "Lua table expected");
        self.absolute(slot)
    }

    #[inline]
    pub(crate) fn get(&self, slot: Slot) -> Value<'_> {
        unsafe {
            match self.type_of(slot) {
                ffi::LUA_TNONE | ffi::LUA_TNIL => Value::Nil,
                ffi::LUA_TBOOLEAN => Value::Boolean(ffi::lua_toboolean(self.thread, slot) != 0),
                ffi::LUA_TNUMBER => Value::Number(ffi::lua_tonumber(self.thread, slot)),
                ffi::LUA_TSTRING => Value::String(self.text(slot).unwrap_or_default()),
                ffi::LUA_TTABLE => Value::Table,
                ffi::LUA_TFUNCTION => Value::Function,
                _ => Value::Other,
            }
        }
    }

    /// Returns a string. A number is converted to one in place.
    pub(crate) fn text(&self, slot: Slot) -> Option<&[u8]> {
        let mut length = 0;
        let read = || unsafe { ffi::lua_tolstring(self.thread, slot, &raw mut length) };
        let start = self.exists(slot).then(read).filter(|start| !start.is_null())?;
        Some(unsafe { slice::from_raw_parts(start.cast(), length) })
    }

    /// Converts a number or numeric string to a C `int`, exactly as the built-in functions do.
    pub(crate) fn int(&self, slot: Slot) -> Option<c_int> {
        let is_number = self.exists(slot) && unsafe { ffi::lua_isnumber(self.thread, slot) } != 0;
        is_number.then(|| unsafe { ffi::lua_tointeger_(self.thread, slot) } as c_int)
    }

    /// Converts a number or numeric string to a number.
    pub(crate) fn number(&self, slot: Slot) -> Option<f64> {
        let is_number = self.exists(slot) && unsafe { ffi::lua_isnumber(self.thread, slot) } != 0;
        is_number.then(|| unsafe { ffi::lua_tonumber(self.thread, slot) })
    }

    /// Returns whether a value is `cjson.null`.
    pub(crate) fn is_null(&self, slot: Slot) -> bool {
        self.type_of(slot) == ffi::LUA_TLIGHTUSERDATA
            && unsafe { ffi::lua_touserdata(self.thread, slot) }.is_null()
    }

    pub(crate) fn type_name(&self, slot: Slot) -> &'static str {
        let name = unsafe { CStr::from_ptr(ffi::lua_typename(self.thread, self.type_of(slot))) };
        name.to_str().unwrap_or_default()
    }

    pub(crate) fn push_nil(&mut self) {
        self.reserve(1);
        unsafe { ffi::lua_pushnil(self.thread) };
    }

    /// Pushes `cjson.null`.
    pub(crate) fn push_null(&mut self) {
        self.reserve(1);
        unsafe { ffi::lua_pushlightuserdata(self.thread, ptr::null_mut()) };
    }

    pub(crate) fn push_boolean(&mut self, value: bool) {
        self.reserve(1);
        unsafe { ffi::lua_pushboolean(self.thread, value.into()) };
    }

    pub(crate) fn push_number(&mut self, value: f64) {
        self.reserve(1);
        unsafe { ffi::lua_pushnumber(self.thread, value) };
    }

    pub(crate) fn push_string(&mut self, bytes: impl AsRef<[u8]>) {
        let bytes = bytes.as_ref();
        self.reserve(1);
        unsafe { ffi::lua_pushlstring(self.thread, bytes.as_ptr().cast(), bytes.len()) };
    }

    /// Pushes an empty table with capacity for so many array items.
    pub(crate) fn push_table(&mut self, items: usize) {
        self.reserve(1);
        unsafe { ffi::lua_createtable(self.thread, items.min(1 << 20) as c_int, 0) };
    }

    pub(crate) fn push_copy(&mut self, slot: Slot) {
        assert!(self.exists(slot), "invalid Lua stack index");
        self.reserve(1);
        unsafe { ffi::lua_pushvalue(self.thread, slot) };
    }

    /// Pops a value into another slot.
    pub(crate) fn replace(&mut self, slot: Slot) {
        let is_table = self.type_of(-1) == ffi::LUA_TTABLE;
        assert!((1..self.top()).contains(&slot) || (slot == GLOBALS && is_table));
        unsafe { ffi::lua_replace(self.thread, slot) };
    }

    /// Moves the top value down to a slot, and shifts the others up.
    pub(crate) fn insert(&mut self, slot: Slot) {
        assert!((1..=self.top()).contains(&slot.abs()), "invalid Lua stack index");
        unsafe { ffi::lua_insert(self.thread, slot) };
    }

    pub(crate) fn pop_handle(&mut self) -> Handle {
        assert!(self.exists(-1), "Lua stack underflow");
        self.reserve(1);
        let reference = unsafe { ffi::luaL_ref(self.thread, REGISTRY) };
        Handle { reference, released: Rc::downgrade(&self.shared.released) }
    }

    pub(crate) fn push_handle(&mut self, handle: &Handle) {
        self.reserve(1);
        unsafe { ffi::lua_rawgeti_(self.thread, REGISTRY, handle.reference) };
    }
}

/// Tables. No method calls a metamethod.
impl Stack<'_> {
    pub(crate) fn length(&self, table: Slot) -> c_int {
        unsafe { ffi::lua_objlen(self.thread, self.table(table)) as c_int }
    }

    /// Replaces the key on top with its value.
    pub(crate) fn lookup(&mut self, table: Slot) -> Value<'_> {
        assert!(self.exists(-1), "Lua stack underflow");
        unsafe { ffi::lua_rawget_(self.thread, self.table(table)) };
        self.get(-1)
    }

    pub(crate) fn push_field(&mut self, table: Slot, name: &str) -> Value<'_> {
        let table = self.table(table);
        self.push_string(name);
        self.lookup(table)
    }

    pub(crate) fn push_item(&mut self, table: Slot, index: c_int) -> Value<'_> {
        self.reserve(1);
        unsafe { ffi::lua_rawgeti_(self.thread, self.table(table), index) };
        self.get(-1)
    }

    /// Pops a value and the key below it into a table. An invalid key stores nothing.
    pub(crate) fn set(&mut self, table: Slot) {
        match self.type_of(-2) {
            ffi::LUA_TNONE | ffi::LUA_TNIL => self.pop(2),
            ffi::LUA_TNUMBER if unsafe { ffi::lua_tonumber(self.thread, -2) }.is_nan() => {
                self.pop(2)
            }
            _ => unsafe { ffi::lua_rawset(self.thread, self.table(table)) },
        }
    }

    /// Pops a value into a field.
    pub(crate) fn set_field(&mut self, table: Slot, name: &str) {
        let table = self.table(table);
        self.push_string(name);
        self.insert(-2);
        unsafe { ffi::lua_rawset(self.thread, self.table(table)) };
    }

    /// Pops a value into an array item.
    pub(crate) fn set_item(&mut self, table: Slot, index: c_int) {
        assert!(self.exists(-1), "Lua stack underflow");
        unsafe { ffi::lua_rawseti_(self.thread, self.table(table), index) };
    }

    /// Pushes the metatable of a table, and returns whether it has one.
    pub(crate) fn push_metatable(&mut self, table: Slot) -> bool {
        self.reserve(1);
        unsafe { ffi::lua_getmetatable(self.thread, self.table(table)) != 0 }
    }

    /// Calls `visit` with each key of a table, until it returns false.
    pub(crate) fn visit_keys(&mut self, table: Slot, mut visit: impl FnMut(Value<'_>) -> bool) {
        let (table, cursor) = (self.table(table), self.top() + 1);
        self.reserve(2);
        self.push_nil();
        while unsafe { ffi::lua_next(self.thread, table) } != 0 && visit(self.get(cursor)) {
            self.truncate(cursor);
        }
        self.truncate(cursor - 1);
    }

    /// Pops a table, and makes it the metatable of a value.
    pub(crate) fn set_metatable(&mut self, slot: Slot) {
        assert!(self.exists(slot) && self.type_of(-1) == ffi::LUA_TTABLE);
        unsafe { ffi::lua_setmetatable(self.thread, slot) };
    }

    /// Calls `visit` with the slots of each key and value. It must not add keys to the table.
    pub(crate) fn for_each<E>(
        &mut self,
        table: Slot,
        mut visit: impl FnMut(&mut Self, Slot, Slot) -> Result<(), E>,
    ) -> Result<(), E> {
        let (table, cursor) = (self.table(table), self.top() + 1);
        self.reserve(2);
        self.push_nil();
        while unsafe { ffi::lua_next(self.thread, self.table(table)) } != 0 {
            self.push_copy(cursor);
            visit(self, cursor + 2, cursor + 1)?;
            assert!(self.exists(cursor), "Lua stack underflow");
            self.truncate(cursor);
        }
        Ok(())
    }
}

/// Functions and errors.
impl Stack<'_> {
    /// Compiles source text, and pushes the function.
    pub(crate) fn compile(&mut self, source: &[u8], name: &[u8]) -> Result<(), Raised> {
        if source.first() == Some(&BYTECODE_MARK) {
            return Err(self.error("precompiled code is not allowed"));
        }
        if source.len() > SOURCE_BYTES_MAX {
            let message = format!("source is longer than {SOURCE_BYTES_MAX} bytes");
            self.meter().budget().note_limit(&message);
            return Err(self.error(message));
        }
        // CVE-2025-49844: the parser does not protect the name from collection, but this copy does.
        self.push_string(until_nul(name));
        self.reserve(1);
        let mut reader = (source.chunks(SOURCE_PIECE_BYTES), self.meter());
        let result = self.protected(|thread| unsafe {
            let name = ffi::lua_tostring(thread, -1);
            ffi::lua_load(thread, read_source, (&raw mut reader).cast(), name)
        });
        self.replace(self.top() - 1);
        if self.meter().is_aborted() { Err(Raised) } else { result }
    }

    /// Calls the function at a slot with the values above it, and leaves its results in their
    /// place: all of them, or exactly one if there is an error handler at a lower slot.
    pub(crate) fn call(&mut self, function: Slot, handler: Option<Slot>) -> Result<(), Raised> {
        let (args, results) = (self.top() - function, handler.map_or(ffi::LUA_MULTRET, |_| 1));
        let handler = handler.unwrap_or(0);
        assert!(args >= 0 && (0..function).contains(&handler), "invalid Lua stack index");
        self.protected(|thread| unsafe { ffi::lua_pcall(thread, args, results, handler) })
    }

    fn protected(&mut self, call: impl FnOnce(*mut lua_State) -> c_int) -> Result<(), Raised> {
        self.shared.may_raise.set(true);
        let status = call(self.thread);
        self.shared.may_raise.set(false);
        if status == ffi::LUA_OK { Ok(()) } else { Err(Raised) }
    }

    /// Makes `calls` available to [`Self::with_calls`] while `body` runs.
    pub(crate) fn provide_calls<T>(
        &mut self,
        calls: &mut Calls<'_, '_>,
        body: impl FnOnce(&mut Self) -> T,
    ) -> T {
        struct Withdraw<'a>(&'a VmState);
        impl Drop for Withdraw<'_> {
            fn drop(&mut self) {
                self.0.calls.set(ptr::null_mut());
            }
        }
        let _withdraw = Withdraw(self.shared);
        self.shared.calls.set(ptr::from_mut(calls).cast());
        body(self)
    }

    /// Gives access to the commands of the running script. There are none while a library loads.
    pub(crate) fn with_calls<T>(&self, body: impl FnOnce(&mut Calls<'_, '_>) -> T) -> Option<T> {
        let calls = self.shared.calls.replace(ptr::null_mut());
        // SAFETY: `provide_calls` still borrows the value. Taking the pointer makes this unique.
        let result = unsafe { calls.cast::<Calls<'_, '_>>().as_mut() }.map(body);
        self.shared.calls.set(calls);
        result
    }

    /// Stores a native function in a table. Its closure lives as long as the state. If it replaces
    /// a built-in function, it may end with [`Exit::Builtin`].
    pub(crate) fn define(
        &mut self,
        table: Slot,
        name: &str,
        function: impl Fn(&mut Stack<'_>) -> NativeResult + 'static,
    ) {
        let table = self.table(table);
        let native: Rc<Native> = Rc::new(Box::new(function));
        self.reserve(3);
        self.push_field(table, name);
        // A built-in function runs in the trampoline's frame, and finds its one upvalue there.
        if unsafe { ffi::lua_getupvalue(self.thread, -1, 1) }.is_null() {
            self.push_nil();
        }
        self.insert(-2);
        unsafe {
            ffi::lua_pushlightuserdata(self.thread, Rc::as_ptr(&native).cast_mut().cast());
            ffi::lua_pushcclosure(self.thread, trampoline, 3);
        }
        self.shared.closures.borrow_mut().push(native);
        self.set_field(table, name);
    }

    /// Pushes a function that applies the `<` operator.
    pub(crate) fn push_less_than(&mut self) {
        unsafe extern "C-unwind" fn less_than(thread: *mut lua_State) -> c_int {
            // SAFETY: This may raise an error, but has nothing to drop.
            unsafe { ffi::lua_pushboolean(thread, ffi::lua_lessthan(thread, 1, 2)) };
            1
        }
        self.reserve(1);
        unsafe { ffi::lua_pushcfunction(self.thread, less_than) };
    }

    /// Pushes an error message, prefixed with the position of the calling code.
    #[cold]
    pub(crate) fn error(&mut self, message: impl AsRef<[u8]>) -> Raised {
        self.reserve(2);
        unsafe { ffi::luaL_where(self.thread, 1) };
        self.push_string(message);
        unsafe { ffi::lua_concat(self.thread, 2) };
        Raised
    }

    /// Pushes the standard error for an argument of the wrong type.
    pub(crate) fn type_error(&mut self, function: &str, slot: Slot, expected: &str) -> Raised {
        let problem = format!("{expected} expected, got {}", self.type_name(slot));
        self.error(format!("bad argument #{slot} to '{function}' ({problem})"))
    }

    /// Returns the chunk name and line of a caller, unless it is native. Level 1 is the nearest.
    pub(crate) fn position(&self, level: c_int) -> Option<(&[u8], c_int)> {
        unsafe {
            let mut record: ffi::lua_Debug = std::mem::zeroed();
            let is_lua = ffi::lua_getstack(self.thread, level, &raw mut record) != 0
                && ffi::lua_getinfo(self.thread, c"Sl".as_ptr(), &raw mut record) != 0
                && record.currentline > 0;
            is_lua.then(|| (CStr::from_ptr(record.source).to_bytes(), record.currentline))
        }
    }
}

unsafe extern "C-unwind" fn read_source(
    _: *mut lua_State,
    reader: *mut c_void,
    length: *mut usize,
) -> *const c_char {
    // SAFETY: `compile` passes this type, and Lua a valid `length`.
    unsafe {
        let (pieces, meter) = &mut *reader.cast::<(slice::Chunks<'_, u8>, &Meter)>();
        let piece = pieces.next().filter(|_| !meter.poll()).unwrap_or_default();
        *length = piece.len();
        piece.as_ptr().cast()
    }
}

unsafe extern "C-unwind" fn trampoline(thread: *mut lua_State) -> c_int {
    // SAFETY: `define` set the upvalues. No local has a destructor left when an error is raised.
    unsafe {
        let shared = VmState::of(thread);
        let native = &*ffi::lua_touserdata(thread, ffi::lua_upvalueindex(3)).cast::<Native>();
        let capacity = ffi::lua_gettop(thread) + ffi::LUA_MINSTACK;
        shared.may_raise.set(false);
        // Unwinding through Lua's frames would leave it with a dangling `longjmp` target, which
        // mlua would use if this call is nested in a library function such as `string.gsub`.
        let result = panics::catch(|| native(&mut Stack { thread, shared, capacity }));
        let result = result.unwrap_or_else(|panic| {
            panic.defer();
            shared.meter.abort(Aborted(NOT_EXECUTED));
            Err(Raised)
        });
        shared.may_raise.set(true);
        if shared.meter.is_aborted() {
            raise_abort(thread, shared);
        }
        let top = ffi::lua_gettop(thread);
        match result {
            Ok(Exit::Return(count)) => count.clamp(0, top),
            Ok(Exit::Builtin) => {
                let builtin = ffi::lua_tocfunction(thread, ffi::lua_upvalueindex(2));
                builtin.expect("the function replaced a built-in one")(thread)
            }
            Err(Raised) => {
                assert!(top > 0, "a Lua error needs a value");
                ffi::lua_error(thread)
            }
        }
    }
}
