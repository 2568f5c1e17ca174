//! The leading fields of Lua 5.1.5's private structs, as in its `lstate.h` and `lobject.h`.
//!
//! `build.rs` checks these definitions against a running Lua, and fails the build if they differ.

use std::ffi::{c_int, c_uint, c_void};

/// The collector's two colours for unmarked objects. They swap roles in each cycle.
pub(super) const WHITE_BITS: u8 = 0b11;
/// `GCSsweepstring`: the collector is walking the buckets.
pub(super) const SWEEPING_STRINGS: u8 = 2;

/// `TString`. Its bytes and a NUL follow.
#[repr(C, align(8))]
pub(super) struct Text {
    pub(super) next: *mut Text,
    pub(super) tag: u8,
    pub(super) marks: u8,
    pub(super) reserved_word: u8,
    pub(super) hash: c_uint,
    pub(super) len: usize,
}

/// `Udata`. Its bytes follow.
#[repr(C, align(8))]
pub(super) struct Userdata {
    pub(super) next: *mut c_void,
    pub(super) tag: u8,
    pub(super) marks: u8,
    pub(super) metatable: *mut c_void,
    pub(super) environment: *mut c_void,
    pub(super) len: usize,
}

/// `lua_State`.
#[repr(C)]
pub(super) struct Thread {
    pub(super) next: *mut c_void,
    _tag_marks_status: [u8; 3],
    /// The first free slot of the stack, and the first slot of the current frame.
    pub(super) top: *mut TaggedValue,
    pub(super) base: *mut TaggedValue,
    pub(super) global: *mut Global,
}

/// `global_State`.
#[repr(C)]
pub(super) struct Global {
    pub(super) buckets: *mut *mut Text,
    pub(super) strings: u32,
    /// A power of two.
    pub(super) bucket_count: c_int,
    _allocator: [*mut c_void; 2],
    pub(super) current_white: u8,
    pub(super) collector_phase: u8,
    _sweep_position: c_int,
    _object_lists: [*mut c_void; 6],
    _concat_buffer: [usize; 3],
    _heap_sizes: [usize; 4],
    _collector_settings: [c_int; 2],
    _panic: *mut c_void,
    _registry: TaggedValue,
    pub(super) main_thread: *mut Thread,
}

/// `TValue`.
#[repr(C)]
pub(super) struct TaggedValue {
    _value: f64,
    pub(super) tag: c_int,
}
