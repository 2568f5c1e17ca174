//! The global allocator (mimalloc), and process-wide memory tuning.

use std::alloc::{GlobalAlloc, Layout};

use mimalloc::MiMalloc;

#[allow(unsafe_code)]
unsafe extern "C" {
    /// Releases memory that this thread has not used recently, or with `force` all free memory.
    fn mi_collect(force: bool);
}

/// The mimalloc allocator. Allocations are small and short-lived, and the system allocator took 15%
/// of a leader's event loop.
#[derive(Clone, Copy, Debug)]
pub struct Allocator;

// SAFETY: Every method forwards its arguments to `MiMalloc`, which has the same contract.
#[allow(unsafe_code)]
unsafe impl GlobalAlloc for Allocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: The caller upholds the contract of `alloc`.
        unsafe { MiMalloc.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: The caller upholds the contract of `alloc_zeroed`.
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: The caller upholds the contract of `dealloc`.
        unsafe { MiMalloc.dealloc(block, layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: The caller upholds the contract of `realloc`.
        unsafe { MiMalloc.realloc(block, layout, size) }
    }
}

/// Returns to the OS the memory that this thread allocated and other threads freed. mimalloc does
/// so during allocation, so an idle thread would otherwise keep it.
#[allow(unsafe_code)]
pub fn give_back() {
    // SAFETY: It may be called at any time, also where this is not the allocator.
    unsafe { mi_collect(false) };
}

/// Keeps glibc to one malloc arena. It would reserve 64 MiB of address space for each thread, which
/// `RLIMIT_AS` counts, although only libc itself allocates there. Call it before starting threads.
#[allow(unsafe_code)]
pub fn limit_libc_arenas() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    {
        use std::ffi::c_int;

        const M_ARENA_MAX: c_int = -8;
        unsafe extern "C" {
            fn mallopt(parameter: c_int, value: c_int) -> c_int;
        }
        // SAFETY: The call takes two integers and only sets a tuning parameter.
        unsafe { mallopt(M_ARENA_MAX, 1) };
    }
}
