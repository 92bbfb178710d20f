//! The time at which a stopping container is killed, which can still be moved earlier.

use std::sync::Arc;
use std::time::Duration;

use kactor_runtime::env::Env;
use kactor_runtime::watch;

/// The deadline value that means that the container is killed immediately, without a hook or stop signal.
pub(crate) const KILL_IMMEDIATELY: Duration = Duration::ZERO;

/// The monotonic time at which a stopping container is killed. Clones share the value.
#[derive(Debug, Clone)]
pub struct KillDeadline(Arc<watch::Sender<Duration>>);

impl KillDeadline {
    pub fn after(now: Duration, grace: Duration) -> Self {
        Self(Arc::new(watch::Sender::new(deadline_after(now, grace))))
    }

    /// Moves the deadline earlier, never later.
    pub fn shorten(&self, now: Duration, grace: Duration) {
        let deadline = deadline_after(now, grace);
        self.0.send_if_modified(|it| {
            let is_sooner = deadline < *it;
            *it = deadline.min(*it);
            is_sooner
        });
    }

    pub(crate) fn get(&self) -> Duration {
        *self.0.borrow()
    }

    /// Returns when the deadline has passed, even if it is shortened meanwhile.
    pub(crate) async fn expired(&self, env: &Env) {
        let mut receiver = self.0.subscribe();
        loop {
            let deadline = *receiver.borrow_and_update();
            tokio::select! {
                biased;
                () = env.clock.sleep_until(deadline) => return,
                _ = receiver.changed() => {}
            }
        }
    }

    /// Returns when a deadline earlier than `original` has been set and has passed. Never returns otherwise.
    pub(crate) async fn expired_before(&self, original: Duration, env: &Env) {
        // `self` holds the sender, so the channel cannot close.
        let _ = self.0.subscribe().wait_for(|it| *it < original).await;
        self.expired(env).await;
    }
}

fn deadline_after(now: Duration, grace: Duration) -> Duration {
    if grace.is_zero() { KILL_IMMEDIATELY } else { now + grace }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn deadline_only_moves_earlier() {
        let kill_at = KillDeadline::after(SECOND * 100, SECOND * 600);
        kill_at.shorten(SECOND * 110, SECOND * 30);
        assert_eq!(kill_at.get(), SECOND * 140);
        kill_at.shorten(SECOND * 120, SECOND * 30);
        assert_eq!(kill_at.get(), SECOND * 140);
        kill_at.shorten(SECOND * 130, Duration::ZERO);
        assert_eq!(kill_at.get(), KILL_IMMEDIATELY);
    }
}
