//! String interning for Lua 5.1.5, with a hash of the whole string.
//!
//! Stock Lua samples at most 32 bytes. Long keys that differ elsewhere then share one bucket, and
//! creating them takes quadratic time. Lua has no hook for the hash, so this file defines all three
//! symbols of its `lstring.c`. The linker finds them here first, and leaves that member of the
//! static library out. If it needed that member for another symbol, these three would be defined
//! twice, and the link would fail.
//!
//! An allocation may raise a Lua error, so no function here has anything to drop.

#![allow(unsafe_code)]

use std::ffi::{c_int, c_uint, c_void};
use std::{ptr, slice};

use mlua::ffi;

use super::layout::{Global, SWEEPING_STRINGS, Text, Thread, Userdata, WHITE_BITS};

/// Up to this length the hash is that of Redis, so `pairs` visits such keys in the same order.
/// Longer strings get one that is ten times as fast.
const BYTEWISE_HASH_BYTES_MAX: usize = 1024;

unsafe extern "C-unwind" {
    /// Counts the change towards the next collection. Raises an error if it is refused.
    fn luaM_realloc_(
        thread: *mut Thread,
        block: *mut c_void,
        old: usize,
        new: usize,
    ) -> *mut c_void;
}

fn hash_of(bytes: &[u8]) -> c_uint {
    if bytes.len() > BYTEWISE_HASH_BYTES_MAX {
        return crc32fast::hash(bytes);
    }
    bytes.iter().rev().fold(bytes.len() as c_uint, |hash, byte| {
        hash ^ (hash << 5).wrapping_add(hash >> 2).wrapping_add((*byte).into())
    })
}

/// Allocates a `T` with `extra` bytes behind it. A size that overflows is refused like any other.
unsafe fn allocate<T>(thread: *mut Thread, extra: usize) -> *mut T {
    // SAFETY: The caller passes a live thread.
    unsafe {
        luaM_realloc_(thread, ptr::null_mut(), 0, extra.saturating_add(size_of::<T>())).cast()
    }
}

unsafe fn bucket(global: *mut Global, hash: c_uint) -> *mut *mut Text {
    // SAFETY: The mask keeps the index below the number of buckets.
    unsafe { (*global).buckets.add(hash as usize & ((*global).bucket_count as usize - 1)) }
}

unsafe fn link(global: *mut Global, text: *mut Text) {
    // SAFETY: The caller passes a string that is in no bucket.
    unsafe { (*text).next = bucket(global, (*text).hash).replace(text) };
}

/// Moves all strings to a table with so many buckets, unless the collector is walking the old one.
#[unsafe(export_name = "luaS_resize")]
unsafe extern "C-unwind" fn resize(thread: *mut Thread, bucket_count: c_int) {
    const BUCKET_BYTES: usize = size_of::<*mut Text>();
    // SAFETY: Lua passes a live thread and a power of two. Nothing changes before the allocation
    // has succeeded. The first call finds no buckets and a null table.
    unsafe {
        let global = (*thread).global;
        if (*global).collector_phase == SWEEPING_STRINGS {
            return;
        }
        let new = allocate::<()>(thread, bucket_count as usize * BUCKET_BYTES).cast::<*mut Text>();
        new.write_bytes(0, bucket_count as usize);
        let (old, old_count) = ((*global).buckets, (*global).bucket_count as usize);
        ((*global).buckets, (*global).bucket_count) = (new, bucket_count);
        for index in 0..old_count {
            let mut text = *old.add(index);
            while !text.is_null() {
                let next = (*text).next;
                link(global, text);
                text = next;
            }
        }
        luaM_realloc_(thread, old.cast(), old_count * BUCKET_BYTES, 0);
    }
}

/// Returns the one string with these bytes, and creates it if necessary.
#[unsafe(export_name = "luaS_newlstr")]
unsafe extern "C-unwind" fn intern(thread: *mut Thread, start: *const u8, len: usize) -> *mut Text {
    // SAFETY: Lua passes a live thread and `len` readable bytes. Each bucket is a list of live
    // allocations, and allocating runs no collection.
    unsafe {
        let bytes = if len == 0 { &[][..] } else { slice::from_raw_parts(start, len) };
        let (global, hash) = ((*thread).global, hash_of(bytes));
        let white = (*global).current_white & WHITE_BITS;
        let mut text = *bucket(global, hash);
        while !text.is_null() {
            if (*text).hash == hash
                && slice::from_raw_parts(text.add(1).cast::<u8>(), (*text).len) == bytes
            {
                // Garbage that has not been swept yet is in use again.
                if (*text).marks & (white ^ WHITE_BITS) != 0 {
                    (*text).marks ^= WHITE_BITS;
                }
                return text;
            }
            text = (*text).next;
        }
        let (text, tag) = (allocate::<Text>(thread, len + 1), ffi::LUA_TSTRING as u8);
        text.write(Text { next: ptr::null_mut(), tag, marks: white, reserved_word: 0, hash, len });
        let content = text.add(1).cast::<u8>();
        content.copy_from_nonoverlapping(bytes.as_ptr(), len);
        content.add(len).write(0);
        link(global, text);
        (*global).strings += 1;
        if (*global).strings > (*global).bucket_count as u32
            && let Some(doubled) = (*global).bucket_count.checked_mul(2)
        {
            resize(thread, doubled);
        }
        text
    }
}

/// Creates a userdata. The collector expects them behind the main thread in its list of objects.
#[unsafe(export_name = "luaS_newudata")]
unsafe extern "C-unwind" fn new_userdata(
    thread: *mut Thread,
    len: usize,
    environment: *mut c_void,
) -> *mut Userdata {
    // SAFETY: Lua passes a live thread, and the block has room for the header.
    unsafe {
        let (global, userdata) = ((*thread).global, allocate::<Userdata>(thread, len));
        let next = (&raw mut (*(*global).main_thread).next).replace(userdata.cast());
        let (tag, marks) = (ffi::LUA_TUSERDATA as u8, (*global).current_white & WHITE_BITS);
        userdata.write(Userdata { next, tag, marks, metatable: ptr::null_mut(), environment, len });
        userdata
    }
}
