//! Per-user limits on this server's resources: memory for bodies in flight, watches, and other streams.
//!
//! Memory is reserved by estimate before the work, and released when the last response byte is written. A user at the
//! limit waits and then gets 429; other users are not affected. `accounting` makes the decisions; this module
//! implements the waiting and the RAII guards.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt, stream};
use kactor_api::Status;
use kactor_metrics::{MetricType, MetricsPage};
use kactor_protocol::time::Deadline;
use kactor_runtime::env::Env;
use parking_lot::{Mutex, MutexGuard};

mod accounting;

pub(crate) use accounting::LimitedResource;
use accounting::UsageAccounts;
pub use accounting::UserLimits;

/// Bodies up to this size never wait for memory, so leases, health checks and deletes always go through.
pub(crate) const SMALL_BODY_BYTES: usize = 16 * 1024;
/// Waiters poll with a backoff: waking thousands of stalled watches at every release would cost more.
const RETRY_MIN: Duration = Duration::from_millis(2);
const RETRY_MAX: Duration = Duration::from_millis(250);

pub(crate) struct PerUserLimiter {
    env: Env,
    accounts: Mutex<UsageAccounts>,
}

impl PerUserLimiter {
    pub fn new(env: &Env, limits: UserLimits) -> Arc<Self> {
        Arc::new(Self { env: env.clone(), accounts: Mutex::new(UsageAccounts::new(limits)) })
    }

    /// Creates an empty reservation for the user.
    pub fn new_reservation(self: &Arc<Self>, user: &str) -> UserReservation {
        UserReservation::new(Arc::clone(self), user.into())
    }

    fn lock_accounts(&self) -> MutexGuard<'_, UsageAccounts> {
        self.accounts.lock()
    }

    async fn back_off(&self, delay: &mut Duration) {
        self.env.sleep(*delay).await;
        *delay = (*delay * 2).min(RETRY_MAX);
    }

    /// Adds the reserved memory gauge to a metrics page.
    pub fn render(&self, page: &mut MetricsPage) {
        let help = "Memory reserved for request and response bodies.";
        let n_bytes = self.lock_accounts().total_bytes() as f64;
        page.add_unlabeled("kactor_api_in_flight_bytes", MetricType::Gauge, help, n_bytes);
    }
}

/// The part of a user's limits (memory, and optionally one watch or stream) that one request or watch event holds.
/// Released on drop.
pub(crate) struct UserReservation {
    limiter: Arc<PerUserLimiter>,
    user: Arc<str>,
    /// Changed only under the lock of the accounts.
    n_bytes: AtomicUsize,
    counted_resource: Option<LimitedResource>,
}

impl UserReservation {
    fn new(limiter: Arc<PerUserLimiter>, user: Arc<str>) -> Self {
        Self { limiter, user, n_bytes: AtomicUsize::new(0), counted_resource: None }
    }

    fn new_for_same_user(&self) -> Self {
        Self::new(Arc::clone(&self.limiter), Arc::clone(&self.user))
    }

    /// Also counts the reservation against one of the user's count limits, such as watches. Fails at the limit.
    pub fn counted_as(mut self, counted_resource: LimitedResource) -> Result<Self, Status> {
        self.limiter.lock_accounts().increment(&self.user, counted_resource)?;
        self.counted_resource = Some(counted_resource);
        Ok(self)
    }

    /// Sets the reserved size unconditionally, for memory that is already in use.
    pub fn set_bytes(&self, n_bytes: usize) {
        let mut accounts = self.limiter.lock_accounts();
        let new = accounts.capped(n_bytes);
        accounts.replace_bytes(&self.user, self.n_bytes.swap(new, Ordering::Relaxed), new);
    }

    /// Sets the reserved size, unless that would exceed the memory limits.
    pub fn try_set_bytes(&self, n_bytes: usize) -> Result<(), Status> {
        let mut accounts = self.limiter.lock_accounts();
        let (old, new) = (self.n_bytes.load(Ordering::Relaxed), accounts.capped(n_bytes));
        if n_bytes > SMALL_BODY_BYTES && new > old && !accounts.fits(&self.user, new - old) {
            return Err(accounts.out_of_memory(&self.user));
        }
        self.n_bytes.store(new, Ordering::Relaxed);
        accounts.replace_bytes(&self.user, old, new);
        Ok(())
    }

    /// Adds to the reserved size. Waits for up to a quarter of the time left until `deadline`, as a request does for
    /// its API Priority and Fairness seat.
    pub async fn reserve(&self, n_bytes: usize, deadline: Deadline) -> Result<(), Status> {
        let target_bytes = self.n_bytes.load(Ordering::Relaxed).saturating_add(n_bytes);
        if self.try_set_bytes(target_bytes).is_ok() {
            return Ok(());
        }
        let _waiting = self.new_for_same_user().counted_as(LimitedResource::Waiter)?;
        let now = self.limiter.env.monotonic();
        let (wait_deadline, mut delay) = (now + deadline.remaining(now) / 4, RETRY_MIN);
        loop {
            self.limiter.back_off(&mut delay).await;
            let outcome = self.try_set_bytes(target_bytes);
            if outcome.is_ok() || self.limiter.env.monotonic() >= wait_deadline {
                return outcome;
            }
        }
    }

    /// Whether the user is over the memory limit that applies to watches.
    pub fn is_exhausted(&self) -> bool {
        self.limiter.lock_accounts().is_exhausted(&self.user)
    }

    /// Reserves memory for each frame of a watch until the frame is dropped. No frames are produced while the user is
    /// over the memory limit.
    pub fn limit_frames(
        &self,
        frames: impl Stream<Item = Bytes> + Send + 'static,
    ) -> BoxStream<'static, Bytes> {
        stream::unfold(
            (self.new_for_same_user(), frames.boxed()),
            |(reservation, mut frames)| async move {
                let mut delay = RETRY_MIN;
                let bytes = loop {
                    // Check at every poll, because the poll that finds an event also encodes it.
                    let polled = poll_fn(|cx| match reservation.is_exhausted() {
                        true => Poll::Ready(None),
                        false => frames.poll_next_unpin(cx).map(Some),
                    });
                    match polled.await {
                        Some(next) => break next?,
                        None => reservation.limiter.back_off(&mut delay).await,
                    }
                };
                let frame = ReservedFrame { reservation: reservation.new_for_same_user(), bytes };
                frame.reservation.set_bytes(frame.bytes.len());
                Some((Bytes::from_owner(frame), (reservation, frames)))
            },
        )
        .boxed()
    }
}

impl Drop for UserReservation {
    fn drop(&mut self) {
        let n_bytes = *self.n_bytes.get_mut();
        self.limiter.lock_accounts().release(&self.user, n_bytes, self.counted_resource);
    }
}

struct ReservedFrame {
    reservation: UserReservation,
    bytes: Bytes,
}

impl AsRef<[u8]> for ReservedFrame {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
