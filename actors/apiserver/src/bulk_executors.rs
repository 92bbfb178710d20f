//! The threads that run expensive requests, such as large lists, so that these never block an executor that serves
//! connections.
//!
//! There are twice as many of them as connection executors, and each user's requests use half of them: one user can
//! keep every core busy, but not every executor. Each thread starts on first use.

use std::sync::atomic::{AtomicUsize, Ordering};

use kactor_runtime::env::{Env, Executor};

use crate::fairness::hash;

/// Returns the bulk executors: the `Executor::Http` indexes after those that serve connections.
pub fn bulk_executors(env: &Env) -> impl Iterator<Item = Executor> + use<> {
    (env.http_executors..env.http_executors.saturating_mul(3)).map(Executor::Http)
}

pub(crate) struct BulkExecutors {
    env: Env,
    /// Each executor with its number of running requests.
    executors: Vec<(Executor, AtomicUsize)>,
}

struct LoadGuard<'a>(&'a AtomicUsize);

impl Drop for LoadGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl BulkExecutors {
    pub fn new(env: &Env) -> Self {
        let executors = bulk_executors(env).map(|it| (it, AtomicUsize::new(0))).collect();
        Self { env: env.clone(), executors }
    }

    /// Runs `work` on the least loaded of the user's executors.
    pub async fn run<T: Send + 'static>(
        &self,
        user: &str,
        work: impl Future<Output = T> + Send + 'static,
    ) -> T {
        let n_executors = self.executors.len();
        let first = (hash("", user) % n_executors as u64) as usize;
        let candidates =
            (first..first + n_executors / 2).map(|it| &self.executors[it % n_executors]);
        let least_loaded = candidates.min_by_key(|(_, load)| load.load(Ordering::Relaxed));
        let (executor, load) = least_loaded.unwrap_or(&self.executors[first]);
        load.fetch_add(1, Ordering::Relaxed);
        let _load = LoadGuard(load);
        self.env.run_on(*executor, work).await
    }
}
