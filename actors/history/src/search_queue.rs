//! Runs one search of the object change history at a time, which bounds the memory and the disk reads that users can
//! cause. Users are served round-robin.

use std::collections::BTreeMap;
use std::sync::Arc;

use kactor_api::{Caller, Status};
use kactor_protocol::Deadline;
use kactor_runtime::env::Env;
use parking_lot::Mutex;
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};

#[derive(Default)]
pub(crate) struct SearchQueue {
    /// A search takes its user's lock before it queues for `running`, so each user has one place in that queue.
    users: Mutex<BTreeMap<String, Arc<AsyncMutex<()>>>>,
    running: Arc<AsyncMutex<()>>,
}

pub(crate) struct SearchPermit {
    _guards: [OwnedMutexGuard<()>; 2],
}

impl SearchQueue {
    /// Waits for the caller's turn, at most until the deadline.
    pub async fn acquire(
        &self,
        env: &Env,
        caller: &Caller,
        deadline: Deadline,
    ) -> Result<SearchPermit, Status> {
        let user_lock = {
            let mut users = self.users.lock();
            users.retain(|_, it| Arc::strong_count(it) > 1);
            let user = caller.impersonator.as_ref().unwrap_or(&caller.user);
            users.entry(user.name.clone()).or_default().clone()
        };
        let guards =
            async { [user_lock.lock_owned().await, self.running.clone().lock_owned().await] };
        tokio::select! {
            biased;
            guards = guards => Ok(SearchPermit { _guards: guards }),
            () = env.clock.sleep_until(deadline.at()) => {
                Err(Status::timeout("other searches of this host's history are still running; try again", 1))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use kactor_api::{StatusReason, User};
    use kactor_protocol::ids::TraceId;

    use super::*;

    #[tokio::test]
    async fn searches_are_queued_fairly_per_user_and_time_out() {
        let (env, queue, order) = (Env::host(), SearchQueue::default(), Mutex::new(Vec::new()));
        let acquire = async |name: &'static str, seconds: u64| {
            let caller = Caller::internal(User::authenticated(name, &[]), "test", TraceId::NONE);
            let deadline = Deadline::after(env.monotonic(), Duration::from_secs(seconds));
            queue.acquire(&env, &caller, deadline).await
        };
        let search = async |name: &'static str| {
            let _permit = acquire(name, 600).await.unwrap();
            order.lock().push(name);
        };
        let running = acquire("busy", 600).await.unwrap();
        assert_eq!(acquire("jane", 0).await.err().unwrap().reason, StatusReason::Timeout);
        tokio::join!(search("busy"), search("busy"), search("jane"), async { drop(running) });
        assert_eq!(*order.lock(), ["jane", "busy", "busy"]);
    }
}
