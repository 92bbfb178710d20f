//! Installs mimalloc as the global allocator of the program that links this crate.
//!
//! The allocator's entry points are compiled in the crate that declares it. Unlike the binary's crate, this one is
//! optimized for speed in every profile.
//!
//! mimalloc disables transparent huge pages for the process, because each huge page would add 2 MiB to every container
//! shim; they are enabled again for containers (`shim/execute.rs`).

use std::alloc::{GlobalAlloc, Layout};
use std::ffi::c_long;

use mimalloc::MiMalloc;
pub use mimalloc::collect;
use mimalloc::sys::{
    mi_option_allow_large_os_pages, mi_option_purge_delay, mi_option_reserve_huge_os_pages,
};

/// The kernel zeroes blocks of this size or more, as their pages are first used. Each new sled database allocates 6 MiB
/// of page tables and touches little of them, but mimalloc would write to all of a reused block.
const LAZILY_ZEROED_BYTES_MIN: usize = 2 << 20;
/// A multiple of every supported page size.
const PAGE_BYTES_MAX: usize = 64 << 10;

struct Allocator;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

// SAFETY: all blocks come from mimalloc and go back to it.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller meets the same requirements.
        unsafe { MiMalloc.alloc(layout) }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        if layout.size() < LAZILY_ZEROED_BYTES_MIN || may_use_hugetlb() {
            // SAFETY: the caller meets the same requirements.
            return unsafe { MiMalloc.alloc_zeroed(layout) };
        }
        // SAFETY: the caller meets the same requirements, and mimalloc's memory is private and anonymous.
        unsafe {
            let block = MiMalloc.alloc(layout);
            if !block.is_null() {
                zero_lazily(block, layout.size());
            }
            block
        }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller meets the same requirements.
        unsafe { MiMalloc.dealloc(block, layout) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        // SAFETY: the caller meets the same requirements.
        unsafe { MiMalloc.realloc(block, layout, new_size) }
    }
}

/// Whether mimalloc's environment variables allow hugetlb pages. The kernel does not discard a part of such a page, yet
/// can report success.
fn may_use_hugetlb() -> bool {
    let options = [mi_option_allow_large_os_pages, mi_option_reserve_huge_os_pages];
    options.into_iter().any(|it| mimalloc::option_get(it) != 0)
}

/// Zeroes a block by discarding its whole pages.
///
/// # Safety
/// The caller owns the block, which is private anonymous memory and longer than `PAGE_BYTES_MAX`.
unsafe fn zero_lazily(block: *mut u8, len: usize) {
    let head_len = block.addr().next_multiple_of(PAGE_BYTES_MAX) - block.addr();
    let pages_len = (len - head_len) / PAGE_BYTES_MAX * PAGE_BYTES_MAX;
    // SAFETY: all three parts are within the block. Discarded pages of such memory read as zeros.
    unsafe {
        let pages = block.add(head_len);
        block.write_bytes(0, head_len);
        if libc::madvise(pages.cast(), pages_len, libc::MADV_DONTNEED) != 0 {
            pages.write_bytes(0, pages_len); // The memory is locked.
        }
        pages.add(pages_len).write_bytes(0, len - head_len - pages_len);
    }
}

/// How long an empty page stays resident for reuse before it is returned to the kernel.
#[derive(Debug, Clone, Copy)]
pub struct PurgeDelay(c_long);

impl PurgeDelay {
    pub const NONE: Self = Self(0);

    pub fn current() -> Self {
        Self(mimalloc::option_get(mi_option_purge_delay))
    }

    /// Applies to all threads.
    pub fn set(self) {
        mimalloc::option_set(mi_option_purge_delay, self.0);
    }
}
