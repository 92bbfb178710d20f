//! Tasks that return free memory to the kernel: after bursts of work, and during steady light work.
//!
//! mimalloc releases memory only while a thread keeps allocating, so an idle thread never does. A working thread reuses
//! empty pages before they are released, and such a page stays fully resident however little of it is used again.

use std::convert::Infallible;
use std::ops::Range;
use std::time::Duration;

use kactor_allocator::PurgeDelay;
use kactor_runtime::env::{Env, Executor};
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;

const TRIM_INTERVAL: Duration = Duration::from_secs(30);
/// `Executor::Blocking` passes tasks to its four threads in turn. A thread that is missed is trimmed in a later round.
const BLOCKING_EXECUTORS: [Executor; 4] = [Executor::Blocking; 4];

/// The range of CPU use, in cores, in which empty pages are released at once. Above it, the page faults would cost
/// throughput. Below it, trimming is enough, and the load is checked less often.
const LIGHT_LOAD: Range<f64> = 0.005..0.4;
const LOAD_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const IDLE_LOAD_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Must run on the main thread, whose heap no executor can trim.
pub async fn release_free_memory(env: &Env) -> Infallible {
    tokio::select! {
        biased;
        never = trim_periodically(env) => never,
        never = adapt_purge_delay(env) => never,
    }
}

async fn adapt_purge_delay(env: &Env) -> Infallible {
    let (default_delay, mut interval) = (PurgeDelay::current(), IDLE_LOAD_CHECK_INTERVAL);
    loop {
        let before = cpu_seconds();
        env.sleep(interval).await;
        let load = (cpu_seconds() - before) / interval.as_secs_f64();
        let delay = if LIGHT_LOAD.contains(&load) { PurgeDelay::NONE } else { default_delay };
        delay.set();
        interval =
            if load < LIGHT_LOAD.start { IDLE_LOAD_CHECK_INTERVAL } else { LOAD_CHECK_INTERVAL };
    }
}

/// Returns the CPU time that the process has used.
fn cpu_seconds() -> f64 {
    let usage = getrusage(UsageWho::RUSAGE_SELF);
    usage.map_or(0.0, |it| (it.user_time() + it.system_time()).num_microseconds() as f64 / 1e6)
}

async fn trim_periodically(env: &Env) -> Infallible {
    loop {
        env.sleep(TRIM_INTERVAL).await;
        trim_all_heaps(env).await;
    }
}

async fn trim_all_heaps(env: &Env) {
    let executors = [
        Executor::Control,
        Executor::Api,
        Executor::Raft,
        Executor::Journal,
        Executor::Links,
        Executor::Node,
    ];
    let http_executors =
        (0..env.http_executors).map(Executor::Http).chain(kactor_apiserver::bulk_executors(env));
    let executors: Vec<Executor> =
        executors.into_iter().chain(BLOCKING_EXECUTORS).chain(http_executors).collect();
    // Each thread has its own heap. Only a forced collection releases the empty pages that a heap keeps for reuse, but
    // it also returns the whole process's free memory to the kernel. That is slow, so the first pass forces a
    // collection only on the blocking executor. The second pass forces one on every executor, when little is left to
    // return.
    for force in [false, true] {
        kactor_allocator::collect(force);
        for executor in &executors {
            env.run_on(*executor, async move { kactor_allocator::collect(force) }).await;
        }
        env.run_on(Executor::Blocking, async { trim() }).await;
    }
}

/// Releases to the kernel the free memory that is outside all per-thread heaps. This is slow, so it must not run on a
/// busy executor.
pub fn trim() {
    kactor_allocator::collect(true);
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: usize = 4096;

    fn is_resident(address: usize) -> bool {
        let (page, mut state) = (address / PAGE * PAGE, 0_u8);
        // SAFETY: mincore does not read the page, and writes one byte for the one page.
        let result = unsafe { libc::mincore(page as *mut libc::c_void, 1, &raw mut state) };
        result == 0 && state & 1 == 1
    }

    #[test]
    fn large_zeroed_block_is_not_resident_even_if_it_is_reused() {
        for len in [2 << 20, (4 << 20) + 12_345] {
            drop(std::hint::black_box(vec![1_u8; len]));
            let block = std::hint::black_box(vec![0_u8; len]);
            assert!(!is_resident(block.as_ptr() as usize + len / 2));
            assert!(block.iter().all(|it| *it == 0));
        }
    }

    #[test]
    fn trim_releases_memory_freed_between_live_objects() {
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
