//! Lets a simulation hold back the tasks of a host, including those that a library spawns without `Env`.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Poll, Waker};

/// Returns whether a task may be polled now. If not, it wakes the task later.
pub type TaskGate = Arc<dyn Fn(&Waker) -> bool + Send + Sync>;

thread_local! {
    static CURRENT: RefCell<Option<TaskGate>> = const { RefCell::new(None) };
}

/// The gate of the task that is being polled, for the tasks that it spawns. A real host has none.
pub fn current() -> Option<TaskGate> {
    CURRENT.with_borrow(Clone::clone)
}

/// Polls the task only while the gate is open.
pub async fn run_behind<T>(gate: TaskGate, task: impl Future<Output = T>) -> T {
    let mut task = pin!(task);
    poll_fn(|context| {
        if !gate(context.waker()) {
            return Poll::Pending;
        }
        let _outer = OuterGate(CURRENT.replace(Some(gate.clone())));
        task.as_mut().poll(context)
    })
    .await
}

/// Is put back also after a panic.
struct OuterGate(Option<TaskGate>);

impl Drop for OuterGate {
    fn drop(&mut self) {
        CURRENT.set(self.0.take());
    }
}
