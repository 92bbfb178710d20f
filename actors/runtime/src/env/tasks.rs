//! `TaskSet` owns the tasks that an actor or a connection spawns, and aborts them when it is dropped.
//!
//! Work that belongs to an actor but runs on another executor (such as a mount on `Executor::Blocking`) must not
//! outlive the actor, or it would run concurrently with the restarted actor's work. The set is bounded.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::{Env, Executor, TaskHandle};

/// A bounded set of tasks. Dropping it aborts those that are still running.
pub struct TaskSet {
    tasks: Vec<(Arc<AtomicBool>, TaskHandle)>,
    len_max: usize,
}

/// The set is full; the future was dropped without being started.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("too many tasks: the limit is {len_max}")]
pub struct TooManyTasks {
    pub len_max: usize,
}

/// Sets its flag when the task's future is dropped, whether it completed or was aborted.
struct CompletionGuard(Arc<AtomicBool>);

impl Drop for CompletionGuard {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Release);
    }
}

impl TaskSet {
    pub fn new(len_max: usize) -> Self {
        Self { tasks: Vec::new(), len_max }
    }

    /// Runs `future` on `executor` until it completes or the set is dropped.
    pub fn spawn<F>(&mut self, env: &Env, executor: Executor, future: F) -> Result<(), TooManyTasks>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        if self.len() == self.len_max {
            return Err(TooManyTasks { len_max: self.len_max });
        }
        let is_finished = Arc::new(AtomicBool::new(false));
        let guard = CompletionGuard(is_finished.clone());
        let task = env.spawn(executor, async move {
            let _guard = guard;
            future.await;
        });
        self.tasks.push((is_finished, task));
        Ok(())
    }

    /// Returns the number of tasks that are still running.
    pub fn len(&mut self) -> usize {
        self.tasks.retain(|(is_finished, _)| !is_finished.load(Ordering::Acquire));
        self.tasks.len()
    }

    pub fn is_empty(&mut self) -> bool {
        self.len() == 0
    }
}

impl Drop for TaskSet {
    fn drop(&mut self) {
        self.tasks.iter().for_each(|(_, task)| task.abort());
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::sync_channel;
    use std::time::Duration;

    use super::{TaskSet, TooManyTasks};
    use crate::env::{Executor, HostRuntime};

    #[test]
    fn drop_aborts_tasks_and_finished_tasks_free_capacity() {
        let runtime = HostRuntime::start();
        let (sender, receiver) = sync_channel::<()>(1);
        let mut tasks = TaskSet::new(1);
        let pending_task = async move {
            let _sender = sender; // Dropped with the task, which disconnects `receiver`.
            std::future::pending::<()>().await;
        };
        tasks.spawn(runtime.env(), Executor::Node, pending_task).unwrap();
        let rejected = tasks.spawn(runtime.env(), Executor::Node, async {});
        assert_eq!(rejected, Err(TooManyTasks { len_max: 1 }));
        drop(tasks);
        assert!(
            receiver
                .recv_timeout(Duration::from_secs(20))
                .is_err_and(|it| { it == std::sync::mpsc::RecvTimeoutError::Disconnected })
        );

        let (sender, receiver) = sync_channel::<()>(1);
        let mut tasks = TaskSet::new(1);
        tasks.spawn(runtime.env(), Executor::Node, async move { drop(sender) }).unwrap();
        assert!(receiver.recv().is_err());
        while !tasks.is_empty() {
            std::thread::yield_now();
        }
    }
}
