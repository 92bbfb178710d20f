//! Tracks the stage of each API request in flight.
//!
//! The current request is a thread-local value while its future is polled. So the code that waits, such as the store or
//! a webhook client, names its stage without being passed the request.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::thread::LocalKey;
use std::time::Duration;

use kactor_protocol::store::Key;
use kactor_protocol::work::{RequestRow, RequestStage, StageWait};
use kactor_protocol::{ActorName, HostId, TraceId};
use parking_lot::Mutex;

use super::{WorkRecords, clip};
use crate::clock::Clock;
use crate::message::{current_scope, current_trace};

/// A shorter wait does not explain why a step or a decision was slow.
const SLOW_WAIT_MIN: Duration = Duration::from_millis(250);

thread_local! {
    static REQUEST: RefCell<Option<Arc<RequestRecord>>> = const { RefCell::new(None) };
    static ITEM: RefCell<Option<Arc<RunningItem>>> = const { RefCell::new(None) };
}

/// Describes a request for `WorkRecords::track_request`.
#[derive(Default)]
pub struct RequestFacts<'a> {
    pub user: &'a str,
    pub user_agent: &'a str,
    pub is_internal: bool,
    pub verb: &'static str,
    /// The group, resource, namespace, name and subresource.
    pub target: [&'a str; 5],
    pub trace: TraceId,
}

/// The item of a work queue for which requests are sent.
struct RunningItem {
    actor: &'static str,
    key: Key,
    slow_wait: Mutex<Option<StageWait>>,
}

pub(super) struct RequestRecord {
    clock: Arc<dyn Clock>,
    pub started_at: Duration,
    pub is_internal: bool,
    verb: &'static str,
    trace: TraceId,
    /// The user, the user agent and the parts of the target, in one allocation.
    text: String,
    text_ends: [u16; 7],
    sender: Option<ActorName>,
    item: Option<Arc<RunningItem>>,
    pub progress: Mutex<RequestProgress>,
}

#[derive(Default)]
pub(super) struct RequestProgress {
    /// Oldest first. Validating webhooks are called concurrently.
    open: Vec<OpenStage>,
    n_stages: u32,
    pub longest: Option<(RequestStage, String, Duration)>,
    pub error: Option<String>,
    pub ended_at: Option<Duration>,
}

struct OpenStage {
    id: u32,
    stage: RequestStage,
    name: String,
    since: Duration,
}

impl RequestProgress {
    fn longest_wait(&self, min: Duration) -> Option<StageWait> {
        let (stage, name, time) = self.longest.as_ref().filter(|it| it.2 >= min)?;
        Some(StageWait { stage: *stage, name: name.clone(), for_ms: time.as_millis() as u64 })
    }
}

impl RequestRecord {
    pub fn user(&self) -> &str {
        self.part(0)
    }

    fn part(&self, index: usize) -> &str {
        let start = index.checked_sub(1).map_or(0, |it| self.text_ends[it]);
        &self.text[usize::from(start)..usize::from(self.text_ends[index])]
    }

    pub fn row(&self, host: &HostId) -> RequestRow {
        let (progress, now) = (self.progress.lock(), self.clock.monotonic());
        let elapsed_ms = |since: Duration| {
            progress.ended_at.unwrap_or(now).saturating_sub(since).as_millis() as u64
        };
        let waits_for = match progress.ended_at {
            Some(_) => progress.longest_wait(Duration::ZERO),
            None => progress.open.first().map(|it| StageWait {
                stage: it.stage,
                name: it.name.clone(),
                for_ms: elapsed_ms(it.since),
            }),
        };
        let [user, client, group, resource, namespace, name, subresource] =
            std::array::from_fn(|it| self.part(it).to_owned());
        let sender = self.sender.as_ref().map(ActorName::as_str);
        RequestRow {
            host: host.clone(),
            at: self.clock.wall().minus(now.saturating_sub(self.started_at)),
            user,
            client,
            verb: self.verb.to_owned(),
            key: format!("/{group}/{resource}/{namespace}/{name}"),
            subresource,
            trace: self.trace,
            age_ms: elapsed_ms(self.started_at),
            waits_for,
            actor: self.item.as_ref().map(|it| it.actor).or(sender).map(str::to_owned),
            item: self.item.as_ref().map(|it| it.key.clone()),
        }
    }
}

/// Lists a request as in flight until it is dropped. The default lists nothing.
#[derive(Default)]
pub struct TrackedRequest(Option<(Arc<RequestRecord>, WorkRecords, u64)>);

impl WorkRecords {
    /// Starts to track a request. One that is sent while another is handled counts as a part of that one.
    pub fn track_request(&self, facts: &RequestFacts<'_>) -> TrackedRequest {
        if REQUEST.with_borrow(Option::is_some) {
            return TrackedRequest::default();
        }
        let [group, resource, namespace, name, subresource] = facts.target;
        let parts =
            [facts.user, facts.user_agent, group, resource, namespace, name, subresource].map(clip);
        let mut text = String::with_capacity(parts.iter().map(|it| it.len()).sum());
        let text_ends = parts.map(|part| {
            text.push_str(part);
            text.len() as u16
        });
        let record = Arc::new(RequestRecord {
            clock: self.0.clock.clone(),
            started_at: self.0.clock.monotonic(),
            is_internal: facts.is_internal,
            verb: facts.verb,
            trace: facts.trace,
            text,
            text_ends,
            sender: current_scope().and_then(|it| it.actor),
            item: ITEM.with_borrow(Clone::clone),
            progress: Mutex::default(),
        });
        let id = self.0.requests.lock().begin(record.clone());
        TrackedRequest(Some((record, self.clone(), id)))
    }

    /// Tracks a call to an outside server, as a stage of the current request or else on its own. Only the host of the
    /// URL is recorded, because the rest may hold a credential.
    pub fn track_call(&self, stage: RequestStage, url: &str) -> (StageGuard, TrackedRequest) {
        let tracked = self.track_request(&RequestFacts {
            user: "system:apiserver",
            is_internal: true,
            verb: "call",
            trace: current_trace().0,
            ..RequestFacts::default()
        });
        let uri = url.parse::<hyper::Uri>().unwrap_or_default();
        let _current = tracked.enter();
        (enter_stage(stage, uri.host().unwrap_or_default()), tracked)
    }
}

impl TrackedRequest {
    /// Makes this the current request while `work` is polled.
    pub fn run<F: Future + Unpin>(&self, mut work: F) -> impl Future<Output = F::Output> {
        poll_fn(move |context| {
            let _current = self.enter();
            Pin::new(&mut work).poll(context)
        })
    }

    /// Counts the request as failed, unless `record_failure` has already given a message.
    pub fn record_failure(&self, code: u16, message: &str) {
        let _current = self.enter();
        record_failure(code, message);
    }

    fn enter(&self) -> Option<CurrentGuard<RequestRecord>> {
        self.0.as_ref().map(|it| CurrentGuard::enter(&REQUEST, &it.0))
    }
}

impl Drop for TrackedRequest {
    fn drop(&mut self) {
        let Some((record, records, id)) = self.0.take() else { return };
        let now = record.clock.monotonic();
        let wait = {
            let mut progress = record.progress.lock();
            progress.ended_at = Some(now);
            progress.longest_wait(SLOW_WAIT_MIN)
        };
        if let (Some(item), Some(wait)) = (&record.item, wait) {
            let mut longest = item.slow_wait.lock();
            if longest.as_ref().is_none_or(|it| it.for_ms < wait.for_ms) {
                *longest = Some(wait);
            }
        }
        records.0.requests.lock().finish(id, &record, now);
    }
}

/// Attributes the waits of `work` to the current API request, even when it runs on another executor.
pub fn inherit_request<F: Future + Unpin>(mut work: F) -> impl Future<Output = F::Output> {
    let record = REQUEST.with_borrow(Clone::clone);
    poll_fn(move |context| {
        let _current = record.as_ref().map(|it| CurrentGuard::enter(&REQUEST, it));
        Pin::new(&mut work).poll(context)
    })
}

/// Attributes the requests that `work` sends to an item of `actor`'s queue. Also returns their longest slow wait.
pub fn for_queue_item<F: Future + Unpin>(
    actor: &'static str,
    key: Key,
    mut work: F,
) -> impl Future<Output = (F::Output, Option<StageWait>)> {
    let item = Arc::new(RunningItem { actor, key, slow_wait: Mutex::default() });
    poll_fn(move |context| {
        let _current = CurrentGuard::enter(&ITEM, &item);
        Pin::new(&mut work).poll(context).map(|it| (it, item.slow_wait.lock().take()))
    })
}

/// The longest wait of the current request so far, if it was slow.
pub fn slow_wait() -> Option<StageWait> {
    REQUEST.with_borrow(|it| it.as_ref()?.progress.lock().longest_wait(SLOW_WAIT_MIN))
}

/// Counts the current request as failed, unless its status code is routine. The caller must redact the message.
pub fn record_failure(code: u16, message: &str) {
    if let Some(record) = REQUEST.with_borrow(Clone::clone).filter(|_| !matches!(code, 404 | 409)) {
        record.progress.lock().error.get_or_insert_with(|| format!("{code} {}", clip(message)));
    }
}

/// Shows the current request, if there is one, as waiting in `stage` until the guard is dropped.
pub fn enter_stage(stage: RequestStage, name: &str) -> StageGuard {
    StageGuard(REQUEST.with_borrow(Clone::clone).map(|record| {
        let (name, since) = (clip(name).to_owned(), record.clock.monotonic());
        let mut progress = record.progress.lock();
        progress.n_stages += 1;
        let id = progress.n_stages;
        progress.open.push(OpenStage { id, stage, name, since });
        drop(progress);
        (record, id)
    }))
}

#[must_use = "dropping it ends the stage"]
pub struct StageGuard(Option<(Arc<RequestRecord>, u32)>);

impl Drop for StageGuard {
    fn drop(&mut self) {
        let Some((record, id)) = &self.0 else { return };
        let mut progress = record.progress.lock();
        let Some(index) = progress.open.iter().position(|it| it.id == *id) else { return };
        let OpenStage { stage, name, since, .. } = progress.open.remove(index);
        let elapsed = record.clock.monotonic().saturating_sub(since);
        if progress.longest.as_ref().is_none_or(|it| it.2 <= elapsed) {
            progress.longest = Some((stage, name, elapsed));
        }
    }
}

type CurrentSlot<T> = LocalKey<RefCell<Option<Arc<T>>>>;

/// Restores a thread-local value on drop, even after a panic.
struct CurrentGuard<T: 'static> {
    slot: &'static CurrentSlot<T>,
    previous: Option<Arc<T>>,
}

impl<T> CurrentGuard<T> {
    fn enter(slot: &'static CurrentSlot<T>, value: &Arc<T>) -> Self {
        Self { slot, previous: slot.replace(Some(value.clone())) }
    }
}

impl<T> Drop for CurrentGuard<T> {
    fn drop(&mut self) {
        self.slot.set(self.previous.take());
    }
}
