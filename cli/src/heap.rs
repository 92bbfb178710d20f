//! Memory that a burst of work has left free goes back to the kernel.
//!
//! glibc gives back only the top of a heap, and one object that lives on keeps all below it.

use std::time::Duration;

use kactor_runtime::env::Env;

/// Seldom, because whoever allocates meanwhile waits for the heap that is gone through.
const TRIM_EVERY: Duration = Duration::from_secs(30);

/// Runs until it is dropped; it blocks.
pub async fn keep_trimmed(env: Env) {
    loop {
        env.sleep(TRIM_EVERY).await;
        trim();
    }
}

fn trim() {
    #[cfg(target_env = "gnu")]
    // SAFETY: it takes no pointer, and the allocator's own locks.
    unsafe {
        libc::malloc_trim(0);
    }
}

#[cfg(all(test, target_env = "gnu"))]
mod tests {
    use super::*;

    const PAGE: usize = 4096;

    fn is_resident(address: usize) -> bool {
        let (page, mut state) = (address / PAGE * PAGE, 0_u8);
        // SAFETY: the kernel reads nothing there, and writes one byte for the one page.
        let failed = unsafe { libc::mincore(page as *mut libc::c_void, 1, &raw mut state) };
        failed == 0 && state & 1 == 1
    }

    #[test]
    fn what_was_freed_between_objects_that_live_on_is_given_back() {
        // Below the size from which each has a mapping of its own.
        let mut blocks: Vec<Vec<u8>> = (0..1000).map(|_| vec![1; 16 * PAGE]).collect();
        let mut freed = Vec::with_capacity(blocks.len());
        for (_, block) in blocks.iter_mut().enumerate().filter(|it| it.0 % 10 != 9) {
            freed.push(block.as_ptr() as usize + 8 * PAGE);
            *block = Vec::new();
        }
        trim();
        let n_resident = freed.iter().filter(|it| is_resident(**it)).count();
        assert!(n_resident < freed.len() / 2, "{n_resident} of {}", freed.len());
    }
}
