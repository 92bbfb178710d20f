//! Runs many futures concurrently inside one actor.
//!
//! actix polls all futures of a context whenever one of them is woken, and its list of them never shrinks. A
//! `LocalTaskSet` is a single future of the context, which polls only the tasks that were woken.

use std::cell::RefCell;
use std::rc::Rc;
use std::task::{Poll, Waker};

use futures::StreamExt;
use futures::stream::FuturesUnordered;

use crate::env::LocalFuture;

/// The tasks are dropped with the actor. They cannot access the actor, and so cannot add further tasks.
#[derive(Default)]
pub struct LocalTaskSet(Rc<RefCell<LocalTaskSetState>>);

#[derive(Default)]
struct LocalTaskSetState {
    tasks: FuturesUnordered<LocalFuture>,
    /// Wakes the driver, which adding to `tasks` does not do.
    driver: Option<Waker>,
}

impl LocalTaskSet {
    /// Tasks are first polled in the order in which they were added.
    pub fn spawn(&mut self, task: impl Future<Output = ()> + 'static) {
        let state = self.0.borrow();
        state.tasks.push(Box::pin(task));
        state.driver.iter().for_each(Waker::wake_by_ref);
    }

    pub fn n_running(&self) -> usize {
        self.0.borrow().tasks.len()
    }

    /// Returns the future that polls the tasks, and never completes. The actor spawns it on its context once.
    pub fn driver(&self) -> impl Future<Output = ()> + use<> {
        let state = self.0.clone();
        std::future::poll_fn(move |context| {
            let mut state = state.borrow_mut();
            state.driver = Some(context.waker().clone());
            while state.tasks.poll_next_unpin(context) == Poll::Ready(Some(())) {}
            Poll::Pending
        })
    }
}

#[cfg(test)]
mod tests {
    use futures::channel::oneshot;
    use futures::executor::LocalPool;
    use futures::task::LocalSpawnExt;

    use super::*;

    #[test]
    fn runs_tasks_that_are_added_while_the_driver_waits() {
        let (mut pool, mut tasks) = (LocalPool::new(), LocalTaskSet::default());
        pool.spawner().spawn_local(tasks.driver()).unwrap();
        pool.run_until_stalled();
        let (sender, receiver) = oneshot::channel();
        tasks.spawn(async { receiver.await.unwrap() });
        tasks.spawn(async {});
        pool.run_until_stalled();
        assert_eq!(tasks.n_running(), 1);
        sender.send(()).unwrap();
        pool.run_until_stalled();
        assert_eq!(tasks.n_running(), 0);
    }
}
