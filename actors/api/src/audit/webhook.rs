//! Sends audit events to the audit webhook in order, one batch at a time.
//!
//! A request puts its event into a bounded buffer and continues. Events that overflow the buffer or are rejected
//! repeatedly are counted and reported in kactor's log. A batch whose response was lost is sent again, so the webhook
//! may receive an event twice.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::{Either, Shared, select};
use kactor_runtime::env::{BoxFuture, Env, Executor};
use kactor_runtime::report;
use kactor_runtime::task::TaskSpec;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use crate::egress::{Egress, SendError};
use crate::webhook_client::{PostError, WebhookEndpoint, post};

const PUMP: TaskSpec =
    TaskSpec::new("audit-webhook", Executor::Control, "sends audit events to the webhook");
const BUFFER_BYTES_MAX: usize = 64 << 20;
/// A batch is sent once it reaches this size, regardless of its event count.
const BATCH_BYTES_MAX: usize = 4 << 20;
const POST_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of attempts for a batch that a reachable webhook rejects. The batch is then dropped, because its
/// contents may be the cause and it would block all later batches.
const ATTEMPTS_MAX: u32 = 5;
/// Bounds of the retry backoff, which grows by a factor of 1.5.
const BACKOFF_MIN: Duration = Duration::from_millis(100);
const BACKOFF_MAX: Duration = Duration::from_secs(60);
/// Cap on configured durations, to avoid clock overflow.
const WAIT_MAX: Duration = Duration::from_secs(24 * 3600);
/// How long shutdown waits for the remaining events.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);
const LIST_PREFIX: &[u8] =
    br#"{"kind":"EventList","apiVersion":"audit.k8s.io/v1","metadata":{},"items":["#;

/// kube-apiserver's `--audit-webhook-batch-*` and `--audit-webhook-initial-backoff`.
#[derive(Debug, Clone, Copy)]
pub struct AuditBatchConfig {
    pub buffer_events_max: u32,
    pub batch_events_max: u32,
    /// How long the first event of a batch waits for more.
    pub wait_max: Duration,
    /// The backoff after the first failure.
    pub initial_backoff: Duration,
}

/// Completes when its sender is dropped.
type Signal = Shared<oneshot::Receiver<()>>;

pub struct AuditWebhook {
    events: mpsc::Sender<Vec<u8>>,
    counters: Arc<BufferCounters>,
    shutdown_trigger: Mutex<Option<oneshot::Sender<()>>>,
    sender_finished: Signal,
}

#[derive(Default)]
struct BufferCounters {
    /// Events in the buffer or in the batch in flight.
    pending_events: AtomicU64,
    pending_bytes: AtomicUsize,
    lost_events: AtomicU64,
}

impl AuditWebhook {
    pub fn start(
        env: &Env,
        egress: Arc<dyn Egress>,
        endpoint: WebhookEndpoint,
        batch_config: AuditBatchConfig,
    ) -> Self {
        let (events, receiver) = mpsc::channel(batch_config.buffer_events_max.max(1) as usize);
        let ((shutdown_trigger, shutdown), (finished_trigger, sender_finished)) =
            (oneshot::channel(), oneshot::channel::<()>());
        let counters = Arc::new(BufferCounters::default());
        let mut sender = BatchSender {
            env: env.clone(),
            egress,
            endpoint: Arc::new(endpoint),
            batch_config,
            receiver,
            shutdown: shutdown.shared(),
            counters: counters.clone(),
            n_reported_lost: 0,
            batch_size: (0, 0),
        };
        let mut finished_trigger = Some(finished_trigger);
        env.start_pump(PUMP, async move || {
            sender.run().await;
            drop(finished_trigger.take());
        });
        Self {
            events,
            counters,
            shutdown_trigger: Mutex::new(Some(shutdown_trigger)),
            sender_finished: sender_finished.shared(),
        }
    }

    /// Queues a JSON-encoded event without blocking.
    pub fn send(&self, event: Vec<u8>) {
        let (counters, len) = (&self.counters, event.len());
        counters.pending_events.fetch_add(1, Ordering::Relaxed);
        let pending_bytes = counters.pending_bytes.fetch_add(len, Ordering::Relaxed) + len;
        if pending_bytes > BUFFER_BYTES_MAX || self.events.try_send(event).is_err() {
            counters.remove(1, len);
            counters.lost_events.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Flushes the buffered events, with a timeout. Returns the total number of lost events.
    pub async fn finish(&self, env: &Env) -> u64 {
        drop(self.shutdown_trigger.lock().take());
        select(self.sender_finished.clone(), env.sleep(FLUSH_TIMEOUT)).await;
        let unsent = self.counters.pending_events.load(Ordering::Relaxed);
        let lost_total = self.counters.lost_events.load(Ordering::Relaxed) + unsent;
        if lost_total > 0 {
            tracing::error!(
                unsent,
                lost_total,
                "failed to deliver all audit events to the webhook before shutdown"
            );
        }
        lost_total
    }
}

impl BufferCounters {
    fn remove(&self, n_events: usize, len_bytes: usize) {
        self.pending_events.fetch_sub(n_events as u64, Ordering::Relaxed);
        self.pending_bytes.fetch_sub(len_bytes, Ordering::Relaxed);
    }
}

struct BatchSender {
    env: Env,
    egress: Arc<dyn Egress>,
    endpoint: Arc<WebhookEndpoint>,
    batch_config: AuditBatchConfig,
    receiver: mpsc::Receiver<Vec<u8>>,
    shutdown: Signal,
    counters: Arc<BufferCounters>,
    /// The number of lost events that has already been logged.
    n_reported_lost: u64,
    /// The events and bytes that have left the buffer and still count as pending.
    batch_size: (usize, usize),
}

impl BatchSender {
    async fn run(&mut self) {
        self.finish_batch(false); // A panic loses the batch.
        loop {
            let events = self.next_batch().await;
            if events.is_empty() {
                return;
            }
            let list = Bytes::from([LIST_PREFIX, &events.join(&b','), b"]}"].concat());
            drop(events);
            let is_delivered = self.deliver(list).await;
            self.finish_batch(is_delivered);
        }
    }

    fn finish_batch(&mut self, is_delivered: bool) {
        let (n_events, len_bytes) = std::mem::take(&mut self.batch_size);
        self.counters.remove(n_events, len_bytes);
        if !is_delivered {
            self.counters.lost_events.fetch_add(n_events as u64, Ordering::Relaxed);
        }
        self.log_lost_events();
    }

    /// Returns the next batch. It is empty at shutdown once the buffer is drained.
    async fn next_batch(&mut self) -> Vec<Vec<u8>> {
        let (mut events, mut len_bytes) = (Vec::new(), 0);
        let mut batch_timeout: BoxFuture<()> = Box::pin(std::future::pending());
        loop {
            let flush = select(self.shutdown.clone(), &mut batch_timeout);
            let event = match select(pin!(self.receiver.recv()), flush).await {
                Either::Left((event, _)) => event,
                Either::Right(_) => None,
            };
            // tokio's cooperative scheduling can suspend a busy receiver even though an event is ready.
            let Some(event) = event.or_else(|| self.receiver.try_recv().ok()) else {
                return events;
            };
            len_bytes += event.len();
            events.push(event);
            self.batch_size = (events.len(), len_bytes);
            if events.len() >= self.batch_config.batch_events_max as usize
                || len_bytes >= BATCH_BYTES_MAX
            {
                return events;
            }
            if events.len() == 1 {
                batch_timeout = self.env.sleep(self.batch_config.wait_max.min(WAIT_MAX));
            }
        }
    }

    /// Sends a batch and returns whether it was delivered. Retries until shutdown while the webhook is unreachable.
    async fn deliver(&mut self, list: Bytes) -> bool {
        let (mut backoff, mut n_failed) = (self.batch_config.initial_backoff.min(WAIT_MAX), 0);
        loop {
            let client = (&self.env, &*self.egress);
            let Err(error) = post(client, &self.endpoint, list.clone(), POST_TIMEOUT).await else {
                report::success();
                return true;
            };
            if !matches!(error, PostError::Send(SendError::Unreachable(_))) {
                n_failed += 1;
            }
            report::failure(describe_failure(&self.endpoint.url, &error));
            if n_failed == ATTEMPTS_MAX || self.shutdown.clone().now_or_never().is_some() {
                return false;
            }
            self.log_lost_events();
            select(self.shutdown.clone(), self.env.sleep(backoff)).await;
            backoff = backoff.max((backoff * 3 / 2).clamp(BACKOFF_MIN, BACKOFF_MAX));
        }
    }

    fn log_lost_events(&mut self) {
        report::show("pendingEvents", self.counters.pending_events.load(Ordering::Relaxed));
        report::show("lostEvents", self.counters.lost_events.load(Ordering::Relaxed));
        let lost_total = self.counters.lost_events.load(Ordering::Relaxed);
        let lost = lost_total - std::mem::replace(&mut self.n_reported_lost, lost_total);
        if lost > 0 {
            tracing::error!(
                lost,
                lost_total,
                "dropped audit events that could not be delivered to the webhook"
            );
        }
    }
}

/// Names only the host, because the rest of the URL may hold a token.
fn describe_failure(url: &str, error: &PostError) -> String {
    let rest = url.split_once("://").map_or(url, |it| it.1);
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    let host = authority.rsplit_once('@').map_or(authority, |it| it.1);
    let cause = error.to_string().replace(url, host);
    format!("failed to send a batch to the audit webhook at {host}: {cause}")
}

#[cfg(test)]
mod tests {
    use kactor_json::{Value, json};

    use super::*;
    use crate::egress::{EgressError, MockEgress};

    const URL: &str = "https://audit.example.com/events";
    const ONE_HOUR: Duration = Duration::from_secs(3600);
    const DEFAULT_CONFIG: AuditBatchConfig = AuditBatchConfig {
        buffer_events_max: 100,
        batch_events_max: 3,
        wait_max: ONE_HOUR,
        initial_backoff: Duration::from_millis(1),
    };

    type MockReply = Option<Result<Value, EgressError>>;

    struct Fixture {
        env: Env,
        webhook: AuditWebhook,
        received: mpsc::Receiver<Value>,
    }

    impl Fixture {
        /// `reply` is called with the number of earlier requests and returns the webhook's response.
        fn new(batch_config: AuditBatchConfig, reply: fn(usize) -> MockReply) -> Self {
            let (env, egress, n_posts) = (Env::host(), MockEgress::default(), AtomicUsize::new(0));
            let (sender, received) = mpsc::channel(1000);
            let handler = move |list: &Value| {
                assert_eq!(list["kind"], "EventList");
                let _ = sender.try_send(list["items"].clone());
                reply(n_posts.fetch_add(1, Ordering::Relaxed))
            };
            egress.register(URL, Arc::new(handler));
            let endpoint = WebhookEndpoint { url: URL.to_owned(), ..WebhookEndpoint::default() };
            let webhook = AuditWebhook::start(&env, Arc::new(egress), endpoint, batch_config);
            Self { env, webhook, received }
        }

        fn send(&self, numbers: std::ops::Range<u32>) {
            numbers.for_each(|it| self.webhook.send(it.to_string().into_bytes()));
        }

        async fn expect_batch(&mut self, expected: Value) {
            let received =
                tokio::time::timeout(Duration::from_secs(20), self.received.recv()).await;
            assert_eq!(received, Ok(Some(expected)));
        }

        async fn finish(&self) -> u64 {
            self.webhook.finish(&self.env).await
        }
    }

    fn accept(_: usize) -> MockReply {
        Some(Ok(json!({})))
    }

    #[test]
    fn failure_names_only_the_host() {
        for url in ["https://h:1/TOKEN", "https://h:1?a@TOKEN", "http://u:TOKEN@h:1"] {
            let text = describe_failure(url, &SendError::Unreachable(url.to_owned()).into());
            assert!(text.contains("at h:1: ") && !text.contains("TOKEN"), "{text}");
        }
    }

    #[tokio::test]
    async fn sends_batch_when_full_on_timeout_or_at_shutdown() {
        let mut fixture = Fixture::new(DEFAULT_CONFIG, accept);
        fixture.send(0..7);
        fixture.expect_batch(json!([0, 1, 2])).await;
        fixture.expect_batch(json!([3, 4, 5])).await;
        assert_eq!(fixture.finish().await, 0);
        fixture.expect_batch(json!([6])).await;

        let mut fixture = Fixture::new(
            AuditBatchConfig { wait_max: Duration::from_millis(1), ..DEFAULT_CONFIG },
            accept,
        );
        fixture.send(0..1);
        fixture.expect_batch(json!([0])).await;
    }

    #[tokio::test]
    async fn drops_repeatedly_rejected_batch_and_continues() {
        let rejecting = |nth| match nth < ATTEMPTS_MAX as usize {
            true => Some(Ok(json!({"kind": "Status", "code": 413}))),
            false => accept(nth),
        };
        let mut fixture = Fixture::new(DEFAULT_CONFIG, rejecting);
        fixture.send(0..6);
        for _ in 0..ATTEMPTS_MAX {
            fixture.expect_batch(json!([0, 1, 2])).await;
        }
        fixture.expect_batch(json!([3, 4, 5])).await;
        assert_eq!(fixture.finish().await, 3);
    }

    #[tokio::test]
    async fn retries_until_webhook_is_reachable() {
        let unreachable = |nth| match nth <= ATTEMPTS_MAX as usize {
            true => Some(Err(EgressError("connection refused".to_owned()))),
            false => accept(nth),
        };
        let mut fixture = Fixture::new(DEFAULT_CONFIG, unreachable);
        fixture.send(0..6);
        for _ in 0..ATTEMPTS_MAX + 2 {
            fixture.expect_batch(json!([0, 1, 2])).await;
        }
        fixture.expect_batch(json!([3, 4, 5])).await;
        assert_eq!(fixture.finish().await, 0);
    }

    #[tokio::test]
    async fn counts_overflow_while_webhook_hangs() {
        let mut fixture = Fixture::new(DEFAULT_CONFIG, |_| None);
        fixture.send(0..3);
        fixture.expect_batch(json!([0, 1, 2])).await;
        fixture.webhook.send(vec![b'1'; BUFFER_BYTES_MAX]);
        fixture.send(3..110);
        let counters = &fixture.webhook.counters;
        let pending_and_lost =
            [&counters.pending_events, &counters.lost_events].map(|it| it.load(Ordering::Relaxed));
        assert_eq!(pending_and_lost, [103, 8]);
        assert_eq!(fixture.finish().await, 111);
    }
}
