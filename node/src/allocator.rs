//! The memory allocator, and the return of unused memory to the kernel.
//!
//! mimalloc releases freed pages only during later allocations, so an idle daemon would stay at the size of its last
//! burst of work.

#![expect(unsafe_code, reason = "the mimalloc crate does not wrap mi_collect")]

use std::cell::Cell;
use std::time::Instant;

use crate::limits::MEMORY_RELEASE_INTERVAL;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

// SAFETY: this is the signature in mimalloc.h, and any thread may call the function at any time.
unsafe extern "C" {
    safe fn mi_collect(force: bool);
}

thread_local! {
    static RELEASED_AT: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Releases this thread's empty pages and the process's free ones, at most once per interval. Runtimes call it when a
/// thread runs out of work.
pub(crate) fn release_unused_memory() {
    if RELEASED_AT.get().is_none_or(|at| at.elapsed() >= MEMORY_RELEASE_INTERVAL) {
        mi_collect(true);
        RELEASED_AT.set(Some(Instant::now()));
    }
}
