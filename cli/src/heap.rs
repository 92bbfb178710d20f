//! The allocator, and that memory which a burst of work has left free goes back to the kernel.
//!
//! mimalloc gives memory back as a thread goes on allocating, which one that has fallen idle does not. It switches huge pages off
//! for the process, since each would count with 2 MiB in every shim; containers get them back (`shim/execute.rs`).

use std::time::Duration;

use kactor_runtime::env::{Env, Lane};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const TRIM_EVERY: Duration = Duration::from_secs(30);

/// Runs until it is dropped; it blocks.
pub async fn keep_trimmed(env: Env) {
    let lanes = [Lane::Control, Lane::Api, Lane::Raft, Lane::Journal, Lane::Links, Lane::Node];
    loop {
        env.sleep(TRIM_EVERY).await;
        for lane in lanes.into_iter().chain((0..env.gateway_lanes).map(Lane::Gateway)) {
            // Each has a heap of its own.
            env.on(lane, async { mimalloc::collect(false) }).await;
        }
        trim();
    }
}

/// The slow part, so no lane's that has work: what no thread's heap holds goes to the kernel.
fn trim() {
    mimalloc::collect(true);
}

#[cfg(test)]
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
        let mut blocks: Vec<Vec<u8>> = (0..1000).map(|_| vec![1; 16 * PAGE]).collect();
        let mut freed = Vec::with_capacity(blocks.len());
        for (_, block) in blocks.iter_mut().enumerate().filter(|it| it.0 % 500 != 499) {
            freed.push(block.as_ptr() as usize + 8 * PAGE);
            *block = Vec::new();
        }
        trim();
        let n_resident = freed.iter().filter(|it| is_resident(**it)).count();
        assert!(n_resident < freed.len() / 2, "{n_resident} of {}", freed.len());
    }
}
