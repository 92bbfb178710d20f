//! Cooperative yielding between the tasks of one executor.

use std::task::Poll;

/// Moves the current task to the back of its executor's run queue.
///
/// Unlike tokio's function of this name, it does not wait for the executor to poll for I/O, so it costs no system call.
pub async fn yield_now() {
    let mut has_yielded = false;
    std::future::poll_fn(|context| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
