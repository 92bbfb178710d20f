//! Tracks the requests in flight on one connection, and decides when to close it because the client sends no request,
//! is idle or reads too slowly.
//!
//! A request is in flight until its last response byte is written to the socket. An overdue HTTP/2 response has its
//! stream reset; if that frees nothing, or on HTTP/1.1, the connection is closed. [`ActivityState::check`] makes the
//! decision and does no I/O.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use kactor_protocol::time::Deadline;
use kactor_runtime::env::{BoxFuture, Env, TaskHandle};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::ConnectionTimeouts;

/// An unauthenticated client can leave thousands of error responses unread on one HTTP/2 connection. While a listener
/// has more unsent responses than this, any connection with more than `UNSENT_RESPONSES_SHARE` of them is closed.
const UNSENT_RESPONSES_MAX: usize = 20_000;
const UNSENT_RESPONSES_SHARE: usize = 16;
/// A response that has made no progress for this long is considered unread.
const UNREAD_AFTER: Duration = Duration::from_secs(2);

/// How long a client may take to read a response.
#[derive(Debug, Clone, Copy)]
pub(crate) enum SendLimit {
    /// The complete response must be sent by this deadline.
    Until(Deadline),
    /// For a stream: pending data must make progress within this time.
    Stall(Duration),
    None,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum ConnectionAction {
    Keep,
    /// Shut down gracefully: the client must send no further requests.
    ShutDown,
    Close(&'static str),
}

pub(super) struct ConnectionActivity {
    env: Env,
    timeouts: ConnectionTimeouts,
    state: Mutex<ActivityState>,
    eviction: Notify,
    /// Number of unsent non-streaming responses on all connections of the listener.
    n_unsent_on_listener: Arc<AtomicUsize>,
}

#[derive(Default)]
struct ActivityState {
    requests: BTreeMap<u64, RequestState>,
    n_requests_started: u64,
    n_unsent_responses: usize,
    /// When the connection was accepted, or its last request finished.
    idle_since: Duration,
    is_shutting_down: bool,
    /// Set once the connection has been evicted or upgraded, after which it cannot be evicted.
    is_evicted_or_upgraded: bool,
}

struct RequestState {
    limit: SendLimit,
    /// Number of response chunks that hyper has taken but not written.
    n_unsent: usize,
    progress_at: Duration,
    /// On HTTP/2, the task of its stream.
    task: Option<TaskHandle>,
}

impl RequestState {
    fn is_overdue(&self, now: Duration) -> bool {
        match self.limit {
            SendLimit::Until(deadline) => now >= deadline.at(),
            SendLimit::Stall(time) => self.n_unsent > 0 && now >= self.progress_at + time,
            SendLimit::None => false,
        }
    }
}

impl ActivityState {
    /// A connection that only has unread responses counts as idle, because anyone can open one without credentials.
    fn evictable_since(&self, now: Duration) -> Option<Duration> {
        if self.is_evicted_or_upgraded || self.requests.len() > self.n_unsent_responses {
            return None;
        }
        match self.requests.values().map(|it| it.progress_at).max() {
            Some(progress_at) => Some(progress_at).filter(|it| now >= *it + UNREAD_AFTER),
            None => Some(self.idle_since),
        }
    }

    /// Decides what to do with the connection, and returns the tasks of the HTTP/2 streams to reset.
    fn check(
        &mut self,
        now: Duration,
        timeouts: &ConnectionTimeouts,
    ) -> (ConnectionAction, Vec<TaskHandle>) {
        let mut resets = Vec::new();
        for request in self.requests.values_mut().filter(|it| it.is_overdue(now)) {
            match request.task.take() {
                Some(task) => resets.push(task),
                None => {
                    return (ConnectionAction::Close("the client did not read a response"), resets);
                }
            }
        }
        let idle = now.saturating_sub(self.idle_since);
        let action = match () {
            () if !self.requests.is_empty() => ConnectionAction::Keep,
            () if self.n_requests_started == 0 && idle >= timeouts.first_request => {
                ConnectionAction::Close("the client sent no request")
            }
            () if idle < timeouts.idle => ConnectionAction::Keep,
            () if self.is_shutting_down => ConnectionAction::Close("idle"),
            () => ConnectionAction::ShutDown,
        };
        self.is_shutting_down |= action == ConnectionAction::ShutDown;
        (action, resets)
    }
}

impl ConnectionActivity {
    pub fn new(
        env: &Env,
        timeouts: ConnectionTimeouts,
        n_unsent_on_listener: Arc<AtomicUsize>,
    ) -> Arc<Self> {
        let state =
            Mutex::new(ActivityState { idle_since: env.monotonic(), ..ActivityState::default() });
        Arc::new(Self {
            env: env.clone(),
            timeouts,
            state,
            eviction: Notify::new(),
            n_unsent_on_listener,
        })
    }

    fn state(&self) -> MutexGuard<'_, ActivityState> {
        self.state.lock()
    }

    pub fn begin_request(self: &Arc<Self>) -> RequestGuard {
        let mut state = self.state();
        state.n_requests_started += 1;
        let id = state.n_requests_started;
        let (limit, progress_at) = (SendLimit::None, Duration::ZERO);
        state.requests.insert(id, RequestState { limit, n_unsent: 0, progress_at, task: None });
        RequestGuard { activity: Arc::clone(self), id, is_unsent_response: false }
    }

    /// Records the task of the newest request. hyper spawns the task of an HTTP/2 stream right after it has called the
    /// service for that stream.
    pub fn set_task_of_newest(&self, task: TaskHandle) {
        let mut state = self.state();
        let id = state.n_requests_started;
        if let Some(request) = state.requests.get_mut(&id) {
            request.task.get_or_insert(task);
        }
    }

    pub fn next_check(&self) -> BoxFuture<()> {
        self.env.sleep(self.timeouts.check_interval)
    }

    pub fn check(&self) -> ConnectionAction {
        let (action, resets) = self.state().check(self.env.monotonic(), &self.timeouts);
        resets.iter().for_each(TaskHandle::abort);
        action
    }

    /// Returns `None` if the connection is in use or closed.
    pub fn idle_since(&self) -> Option<Duration> {
        self.state().evictable_since(self.env.monotonic())
    }

    /// Closes the connection to make room for another.
    pub fn evict(&self) {
        self.end_http();
        self.eviction.notify_one();
    }

    pub async fn evicted(&self) {
        self.eviction.notified().await;
    }

    pub fn end_http(&self) {
        self.state().is_evicted_or_upgraded = true;
    }
}

/// Marks a request as in flight until it is dropped.
pub(super) struct RequestGuard {
    activity: Arc<ConnectionActivity>,
    id: u64,
    is_unsent_response: bool,
}

impl RequestGuard {
    fn update(&self, change: impl FnOnce(&mut RequestState, Duration)) {
        let now = self.activity.env.monotonic();
        if let Some(request) = self.activity.state().requests.get_mut(&self.id) {
            change(request, now);
        }
    }

    /// `None` selects the listener's default limit for non-streaming responses.
    pub fn set_limit(&self, limit: Option<SendLimit>) {
        let time = self.activity.timeouts.response;
        self.update(|request, now| {
            request.progress_at = now;
            request.limit = limit.unwrap_or(SendLimit::Until(Deadline::after(now, time)));
        });
    }

    /// Counts a non-streaming response until it is sent.
    pub fn count_as_unsent(&mut self) {
        self.is_unsent_response = true;
        let n_on_listener = self.activity.n_unsent_on_listener.fetch_add(1, Ordering::Relaxed);
        let n_on_connection = {
            let mut state = self.activity.state();
            state.n_unsent_responses += 1;
            state.n_unsent_responses
        };
        if n_on_listener >= UNSENT_RESPONSES_MAX && n_on_connection > UNSENT_RESPONSES_SHARE {
            self.activity.evict();
        }
    }

    pub fn chunk_queued(&self) {
        self.update(|request, now| {
            if request.n_unsent == 0 {
                request.progress_at = now;
            }
            request.n_unsent += 1;
        });
    }

    pub fn chunk_sent(&self) {
        self.update(|request, now| {
            request.n_unsent -= 1;
            request.progress_at = now;
        });
    }
}

impl Drop for RequestGuard {
    fn drop(&mut self) {
        let mut state = self.activity.state();
        state.requests.remove(&self.id);
        if self.is_unsent_response {
            state.n_unsent_responses -= 1;
            self.activity.n_unsent_on_listener.fetch_sub(1, Ordering::Relaxed);
        }
        state.idle_since = self.activity.env.monotonic();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn secs(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn action_at(state: &mut ActivityState, seconds: u64) -> ConnectionAction {
        state.check(secs(seconds), &ConnectionTimeouts::default()).0
    }

    fn with_request(limit: SendLimit, n_unsent: usize, task: Option<TaskHandle>) -> ActivityState {
        let request = RequestState { limit, n_unsent, progress_at: secs(10), task };
        ActivityState {
            requests: [(1, request)].into(),
            n_requests_started: 1,
            ..ActivityState::default()
        }
    }

    #[test]
    fn closes_silent_connection_after_32s_and_idle_one_after_90s() {
        let mut silent = ActivityState::default();
        assert_eq!(action_at(&mut silent, 31), ConnectionAction::Keep);
        assert!(matches!(action_at(&mut silent, 32), ConnectionAction::Close(_)));
        let mut idle = ActivityState {
            n_requests_started: 1,
            idle_since: secs(10),
            ..ActivityState::default()
        };
        assert_eq!(action_at(&mut idle, 99), ConnectionAction::Keep);
        assert_eq!(action_at(&mut idle, 100), ConnectionAction::ShutDown);
        assert!(matches!(action_at(&mut idle, 102), ConnectionAction::Close(_)));
    }

    #[test]
    fn connection_in_use_is_closed_only_for_overdue_response() {
        let (until, stall) = (Deadline::after(secs(0), secs(60)), SendLimit::Stall(secs(60)));
        for (limit, n_unsent, seconds, is_kept) in [
            (SendLimit::Until(until), 1, 59, true),
            (SendLimit::Until(until), 1, 60, false),
            (stall, 1, 69, true),
            (stall, 1, 70, false),
            (stall, 0, 9999, true),
            (SendLimit::None, 1, 9999, true),
        ] {
            let action = action_at(&mut with_request(limit, n_unsent, None), seconds);
            assert_eq!(action == ConnectionAction::Keep, is_kept, "{limit:?} {n_unsent} {seconds}");
        }
    }

    #[test]
    fn full_listener_evicts_only_connections_with_many_unread_responses() {
        let (env, n_unsent) = (Env::host(), Arc::new(AtomicUsize::new(0)));
        let respond = |n_responses: usize| {
            let activity =
                ConnectionActivity::new(&env, ConnectionTimeouts::default(), Arc::clone(&n_unsent));
            let mut unsent: Vec<_> = (0..n_responses).map(|_| activity.begin_request()).collect();
            unsent.iter_mut().for_each(RequestGuard::count_as_unsent);
            let is_evicted = activity.state().is_evicted_or_upgraded;
            (is_evicted, unsent)
        };
        let (is_evicted, filling) = respond(UNSENT_RESPONSES_MAX);
        assert!(!is_evicted);
        assert!(!respond(UNSENT_RESPONSES_SHARE).0);
        assert!(respond(UNSENT_RESPONSES_SHARE + 1).0);
        drop(filling);
        assert_eq!(n_unsent.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn connection_with_only_unread_responses_is_evictable() {
        let mut state = with_request(SendLimit::None, 1, None);
        assert_eq!(
            state.evictable_since(secs(99)),
            None,
            "the request is a stream or is still being handled"
        );
        state.n_unsent_responses = 1;
        assert_eq!(state.evictable_since(secs(11)), None);
        assert_eq!(state.evictable_since(secs(12)), Some(secs(10)));
    }

    #[test]
    fn overdue_http2_stream_is_reset_before_closing_connection() {
        let mut state = with_request(SendLimit::Stall(secs(60)), 1, Some(TaskHandle::new(|| ())));
        let (first, resets) = state.check(secs(70), &ConnectionTimeouts::default());
        assert_eq!((first, resets.len()), (ConnectionAction::Keep, 1));
        assert!(matches!(action_at(&mut state, 72), ConnectionAction::Close(_)));
    }
}
