//! A Lua state with the allocator and the hook that enforce the limits of its [`Meter`].
//!
//! An abort is raised as a memory error, the only kind that runs no `xpcall` handler. That matters
//! because hooks are off inside the handler of a hook's error. The hook then fires again at every
//! instruction and call, so code that catches the error makes no progress.

#![allow(unsafe_code)]

use std::cell::{Cell, RefCell};
use std::ffi::{c_int, c_void};
use std::ptr;
use std::rc::Rc;

use mlua::Lua;
use mlua::ffi::{self, lua_State};
use raftkv_storage::keyspace::panics::{self, NOT_EXECUTED};
use raftkv_storage::keyspace::script::Aborted;

use super::meter::Meter;

/// Smaller blocks are never refused, so that Lua can always report an error.
const REFUSED_BYTES_MIN: usize = 1024;

/// The data that callbacks reach through the allocator's user pointer.
pub(super) struct VmState {
    pub(super) meter: Rc<Meter>,
    pub(super) main: *mut lua_State,
    /// Whether the running code can take a Lua error. Rust code cannot, since the `longjmp` would
    /// skip its destructors, so its allocations succeed and the abort follows when it returns.
    pub(super) may_raise: Cell<bool>,
    /// The `Calls` of the running script, or null.
    pub(super) calls: Cell<*mut c_void>,
    /// Keeps the closures of native functions alive.
    pub(super) closures: RefCell<Vec<Rc<dyn std::any::Any>>>,
    /// The registry references of dropped handles.
    pub(super) released: Rc<RefCell<Vec<c_int>>>,
    allocator: (ffi::lua_Alloc, *mut c_void),
}

impl VmState {
    /// # Safety
    ///
    /// `thread` must belong to a [`Vm`] that outlives `'a`.
    pub(super) unsafe fn of<'a>(thread: *mut lua_State) -> &'a Self {
        let mut shared = ptr::null_mut();
        // SAFETY: `Vm::new` set the user pointer to its `VmState`.
        unsafe {
            ffi::lua_getallocf(thread, &raw mut shared);
            &*shared.cast()
        }
    }

    /// As [`VmState::of`], for any live thread. Returns `None` if it belongs to no [`Vm`].
    ///
    /// # Safety
    ///
    /// The thread's `Vm`, if any, must outlive `'a`.
    pub(super) unsafe fn checked<'a>(thread: *mut lua_State) -> Option<&'a Self> {
        // SAFETY: Only `Vm::new` sets a hook, and it sets the allocator too.
        unsafe { ffi::lua_gethook(thread).map(|_| Self::of(thread)) }
    }

    /// Makes the hook run at the next instruction. In coroutines it always does.
    pub(super) fn interrupt(&self) {
        // SAFETY: The main thread lives as long as `self` is reachable.
        unsafe { set_hook(self.main, 1) };
    }
}

/// A Lua state under a meter.
pub(crate) struct Vm {
    lua: Lua,
    pub(super) shared: Rc<VmState>,
}

impl Vm {
    /// Takes over a state whose libraries are installed.
    pub(crate) fn new(lua: Lua, meter: Rc<Meter>) -> Self {
        meter.collected(lua.used_memory());
        let main = lua.current_thread().state();
        let mut allocator_data = ptr::null_mut();
        // SAFETY: `lua` keeps the state alive.
        let allocator = unsafe { ffi::lua_getallocf(main, &raw mut allocator_data) };
        let shared = Rc::new(VmState {
            meter,
            main,
            may_raise: Cell::new(false),
            calls: Cell::new(ptr::null_mut()),
            closures: RefCell::default(),
            released: Rc::default(),
            allocator: (allocator, allocator_data),
        });
        // SAFETY: The new allocator delegates to the old one. `drop` removes it.
        unsafe { ffi::lua_setallocf(main, allocate, Rc::as_ptr(&shared).cast_mut().cast()) };
        shared.interrupt();
        // SAFETY: The state is new, and no script has run.
        unsafe { disable_weak_tables(main) };
        Self { lua, shared }
    }

    pub(crate) fn lua(&self) -> &Lua {
        &self.lua
    }

    /// Frees all garbage. Each cycle only halves Lua's internal buffers, so this may take several.
    pub(crate) fn collect_garbage(&mut self) {
        let meter = &self.shared.meter;
        loop {
            let before = meter.heap_bytes();
            // SAFETY: No code is running, and scripts cannot create finalizers.
            unsafe { ffi::lua_gc(self.shared.main, ffi::LUA_GCCOLLECT, 0) };
            if meter.heap_bytes() >= before - before / 8 {
                return meter.collected(meter.heap_bytes());
            }
        }
    }
}

impl Drop for Vm {
    fn drop(&mut self) {
        let (allocator, data) = self.shared.allocator;
        // SAFETY: The state is still open, and gets back the allocator that `mlua` expects.
        unsafe {
            ffi::lua_sethook(self.shared.main, None, 0, 0);
            ffi::lua_setallocf(self.shared.main, allocator, data);
        }
        // CVE-2024-46981: a state must not be closed in the middle of a collection.
        let _ = self.lua.gc_collect();
    }
}

/// The collector scans the whole `__mode` string of every table, and cannot be interrupted, so one
/// long string shared by many tables would stall it for hours. A metatable can gain that field at
/// any time. This therefore renames the interned key that the collector looks up.
unsafe fn disable_weak_tables(thread: *mut lua_State) {
    // SAFETY: The string is on Lua's heap and nothing borrows it. It keeps its stored hash, whose
    // lowest bit differs from the hash of the new text, so interning never finds it again.
    unsafe {
        *ffi::lua_pushstring(thread, c"__mode".as_ptr()).cast_mut() ^= 1;
        ffi::lua_pop(thread, 1);
    }
}

unsafe extern "C" fn allocate(
    shared: *mut c_void,
    block: *mut c_void,
    old: usize,
    new: usize,
) -> *mut c_void {
    // SAFETY: Lua passes the pointer that `Vm::new` gave it.
    let shared = unsafe { &*shared.cast::<VmState>() };
    if new > old && shared.meter.before_growth(new - old) {
        shared.interrupt();
        if shared.meter.is_aborted() && shared.may_raise.get() && new >= REFUSED_BYTES_MIN {
            return ptr::null_mut();
        }
    }
    shared.meter.resized(old, new);
    let (allocator, data) = shared.allocator;
    // SAFETY: All blocks come from this allocator.
    unsafe { allocator(data, block, old, new) }
}

/// Calls are hooked too, because library functions such as `table.sort` loop over native callbacks
/// without running any instruction.
unsafe fn set_hook(thread: *mut lua_State, instructions: usize) {
    let mask = ffi::LUA_MASKCOUNT | ffi::LUA_MASKCALL;
    // SAFETY: This only stores its arguments, and is allowed at any point of execution.
    unsafe { ffi::lua_sethook(thread, Some(hook), mask, instructions as c_int) };
}

unsafe extern "C-unwind" fn hook(thread: *mut lua_State, record: *mut ffi::lua_Debug) {
    // SAFETY: Lua passes valid pointers. Hooks may collect and raise errors, and this frame has
    // nothing to drop.
    unsafe {
        let shared = VmState::of(thread);
        let meter = &*shared.meter;
        shared.may_raise.set(true);
        let mut steps = 1;
        if thread != shared.main {
            // The allocator cannot tell which coroutine to interrupt.
            set_hook(thread, 1);
        } else if (*record).event == ffi::LUA_HOOKCOUNT {
            steps = ffi::lua_gethookcount(thread) as usize;
            set_hook(thread, meter.poll_interval());
        }
        // mlua raises the panic of a library function as an error that `pcall` can catch.
        if panics::is_pending() {
            meter.abort(Aborted(NOT_EXECUTED));
        }
        if meter.spend(steps) {
            raise_abort(thread, shared);
        }
        if meter.needs_collection() {
            ffi::lua_gc(thread, ffi::LUA_GCCOLLECT, 0);
            meter.collected(meter.heap_bytes());
        }
    }
}

/// Raises a memory error by requesting a block that the allocator refuses.
///
/// # Safety
///
/// The run must be aborted, and the Rust frames up to the caller in Lua must have nothing to drop.
pub(super) unsafe fn raise_abort(thread: *mut lua_State, shared: &VmState) -> ! {
    shared.may_raise.set(true);
    // SAFETY: See above. The error comes before anything is pushed.
    unsafe { ffi::lua_newuserdata(thread, REFUSED_BYTES_MIN) };
    unreachable!("the allocator refuses blocks after an abort")
}
