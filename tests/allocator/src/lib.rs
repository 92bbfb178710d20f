//! Installs mimalloc as the global allocator of a test program, and counts its use by each thread.
//!
//! A simulation runs on one thread and is deterministic, so its counts are the same on every machine and are not
//! affected by tests that run at the same time.

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;

use mimalloc::MiMalloc;

/// The heap use of one thread since it started. Only differences are meaningful.
#[derive(Debug, Clone, Copy)]
pub struct HeapUsage {
    /// The number of allocations, including reallocations.
    pub n_allocations: i64,
    /// The bytes that the thread allocated, less those that it freed.
    pub live_bytes: i64,
}

thread_local! {
    // Has no destructor and needs no initialization, so accessing it never allocates or fails.
    static USAGE: Cell<HeapUsage> = const { Cell::new(HeapUsage { n_allocations: 0, live_bytes: 0 }) };
    static PEAK_BYTES: Cell<i64> = const { Cell::new(0) };
}

impl HeapUsage {
    pub fn of_this_thread() -> Self {
        USAGE.get()
    }
}

/// Returns the result of `work`, and the most bytes that it had allocated at one time.
pub fn measure_peak<T>(work: impl FnOnce() -> T) -> (T, i64) {
    let before = USAGE.get().live_bytes;
    PEAK_BYTES.set(before);
    (work(), PEAK_BYTES.get() - before)
}

#[inline(always)]
fn count(n_allocations: i64, allocated: usize, freed: usize) {
    let usage = USAGE.get();
    USAGE.set(HeapUsage {
        n_allocations: usage.n_allocations.wrapping_add(n_allocations),
        live_bytes: usage.live_bytes.wrapping_add((allocated as i64).wrapping_sub(freed as i64)),
    });
    PEAK_BYTES.set(PEAK_BYTES.get().max(USAGE.get().live_bytes));
}

struct CountingAllocator;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

// SAFETY: every call is forwarded unchanged to mimalloc.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(1, layout.size(), 0);
        // SAFETY: the caller meets the same requirements.
        unsafe { MiMalloc.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(1, layout.size(), 0);
        // SAFETY: the caller meets the same requirements.
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        count(1, new_size, layout.size());
        // SAFETY: the caller meets the same requirements.
        unsafe { MiMalloc.realloc(block, layout, new_size) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        count(0, 0, layout.size());
        // SAFETY: the caller meets the same requirements.
        unsafe { MiMalloc.dealloc(block, layout) }
    }
}
