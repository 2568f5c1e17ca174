//! The global allocator: mimalloc, called through its C API.
//!
//! The `mimalloc` crate always uses the aligned entry points. When no block of the exact size is
//! free, those take a slower path and may use the next size class. Every mimalloc block is aligned
//! to eight bytes, which suits nearly all allocations, so those use the plain entry points here.
//! With the crate, a node with a million 16-byte keys and 64-byte values used 8% more memory.
//!
//! Very large blocks, such as the reply to `KEYS *`, come from the system allocator, which maps and
//! unmaps each one. mimalloc would add arenas for them that it never unmaps, and `RLIMIT_DATA` and
//! `RLIMIT_AS` count those.

use std::alloc::{GlobalAlloc, Layout, System};

use libmimalloc_sys::{
    mi_collect, mi_free, mi_malloc, mi_malloc_aligned, mi_option_arena_purge_min_size,
    mi_option_arena_purge_mult, mi_option_set_default, mi_realloc, mi_realloc_aligned, mi_zalloc,
    mi_zalloc_aligned,
};

/// The alignment of every mimalloc block, in bytes.
const ALIGNED: usize = 8;
/// Blocks of at least this size belong to the system allocator. glibc always maps them.
const MAPPED_BYTES_MIN: usize = 32 << 20;

/// The mimalloc allocator. Allocations are small and short-lived, and the system allocator took 15%
/// of a leader's event loop.
#[derive(Clone, Copy, Debug)]
pub struct Allocator;

// SAFETY: Each method calls a mimalloc function that provides the layout's alignment. `mi_free` and
// `mi_realloc` accept blocks from all of them. A block's size, which the caller passes back in its
// layout, tells which of the two allocators owns it.
#[allow(unsafe_code)]
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: Any size will do, and an alignment of a layout is a power of two.
        let block = unsafe {
            match layout.align() {
                _ if layout.size() >= MAPPED_BYTES_MIN => return System.alloc(layout),
                ..=ALIGNED => mi_malloc(layout.size()),
                align => mi_malloc_aligned(layout.size(), align),
            }
        };
        block.cast()
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: As above.
        let block = unsafe {
            match layout.align() {
                _ if layout.size() >= MAPPED_BYTES_MIN => return System.alloc_zeroed(layout),
                ..=ALIGNED => mi_zalloc(layout.size()),
                align => mi_zalloc_aligned(layout.size(), align),
            }
        };
        block.cast()
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: The caller guarantees that the block was allocated here, with this layout.
        unsafe {
            match layout.size() {
                MAPPED_BYTES_MIN.. => System.dealloc(block, layout),
                _ => mi_free(block.cast()),
            }
        }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        if (layout.size() >= MAPPED_BYTES_MIN) != (size >= MAPPED_BYTES_MIN) {
            // SAFETY: The caller guarantees that the new size makes a valid layout. The two blocks
            // are distinct, and both hold the bytes that are copied.
            return unsafe {
                let new = self.alloc(Layout::from_size_align_unchecked(size, layout.align()));
                if !new.is_null() {
                    new.copy_from_nonoverlapping(block, layout.size().min(size));
                    self.dealloc(block, layout);
                }
                new
            };
        }
        // SAFETY: As for `dealloc`. Both sizes belong to the same allocator.
        let block = unsafe {
            match layout.align() {
                _ if size >= MAPPED_BYTES_MIN => return System.realloc(block, layout, size),
                ..=ALIGNED => mi_realloc(block.cast(), size),
                align => mi_realloc_aligned(block.cast(), size, align),
            }
        };
        block.cast()
    }
}

/// Returns to the OS the memory that this thread allocated and other threads freed. mimalloc does
/// so during allocation, so an idle thread would otherwise keep it.
#[allow(unsafe_code)]
pub fn release_free_memory() {
    // SAFETY: It may be called at any time, also where this is not the allocator.
    unsafe { mi_collect(false) };
}

/// Returns all free memory to the OS without the usual delay. Use it after freeing many megabytes.
#[allow(unsafe_code)]
pub fn purge() {
    // SAFETY: It may be called at any time, also where this is not the allocator.
    unsafe { mi_collect(true) };
}

/// Makes mimalloc return free memory after one second, and in pieces of 64 KiB. By default it waits
/// four seconds, and returns only whole huge pages, which keeps much more of a fragmented heap
/// resident. Call it before starting threads.
#[allow(unsafe_code)]
pub fn purge_promptly() {
    // SAFETY: Both options take any positive number.
    unsafe {
        mi_option_set_default(mi_option_arena_purge_mult, 1);
        mi_option_set_default(mi_option_arena_purge_min_size, 64);
    }
}

/// Keeps glibc to one malloc arena. It would reserve 64 MiB of address space for each thread, which
/// `RLIMIT_AS` counts, although only libc itself allocates there. Call it before starting threads.
pub fn limit_libc_arenas() {
    super::process().limit_libc_arenas();
}
