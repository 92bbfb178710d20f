//! Tests of the write limits, with a manual clock and manual polling.

use std::cell::Cell;
use std::future::{pending, poll_fn, ready};
use std::task::Poll;

use futures::FutureExt;
use futures::future::LocalBoxFuture;
use kactor_protocol::Timestamp;
use kactor_protocol::node::ApiTarget;
use kactor_runtime::env::BoxFuture;
use parking_lot::Mutex;

use super::*;

#[derive(Default)]
struct Fixture {
    clock: ManualClock,
    limits: HostWriteLimits,
    n_started: Cell<usize>,
}

#[derive(Default, Clone)]
struct ManualClock(Arc<Mutex<Duration>>);

impl Clock for ManualClock {
    fn wall(&self) -> Timestamp {
        Timestamp::EPOCH.plus(self.monotonic())
    }

    fn monotonic(&self) -> Duration {
        *self.0.lock()
    }

    fn sleep_until(&self, at: Duration) -> BoxFuture<()> {
        let clock = self.clone();
        poll_fn(move |_| if clock.monotonic() < at { Poll::Pending } else { Poll::Ready(()) })
            .boxed()
    }
}

type PendingWrite<'a> = LocalBoxFuture<'a, Option<()>>;

fn deadline() -> Deadline {
    Deadline::after(Duration::ZERO, Duration::from_secs(30))
}

impl Fixture {
    /// Adds a node and has it send pod writes that never finish.
    fn send_stalled_writes(&self, n_writes: usize) -> Vec<PendingWrite<'_>> {
        let limiters = vec![NodeWriteLimiters::new(&self.limits).pods; n_writes];
        let send = |limiter: WriteLimiter| async move {
            let write = async {
                self.n_started.set(self.n_started.get() + 1);
                pending().await
            };
            limiter.run(&self.clock, deadline(), write).await
        };
        let mut writes: Vec<_> = limiters.into_iter().map(|it| send(it).boxed_local()).collect();
        assert_pending(&mut writes);
        writes
    }

    fn limiter(&self, verb: ApiVerb, resource: &str) -> Option<WriteLimiter> {
        let target = ApiTarget {
            group: String::new(),
            version: "v1".to_owned(),
            resource: resource.to_owned(),
            subresource: None,
            namespace: None,
            name: None,
        };
        let call = CallApi { verb, target, options: vec![], body: "{}".into() };
        NodeWriteLimiters::new(&self.limits).for_call(&call)
    }

    fn runs_at_once(&self, verb: ApiVerb, resource: &str) -> bool {
        self.limiter(verb, resource).is_none_or(|it| {
            it.run(&self.clock, deadline(), ready(7)).now_or_never() == Some(Some(7))
        })
    }
}

fn assert_pending(writes: &mut [PendingWrite<'_>]) {
    assert!(writes.iter_mut().all(|it| it.now_or_never().is_none()));
}

#[test]
fn one_node_does_not_delay_the_others() {
    let fixture = Fixture::default();
    let _writes = fixture.send_stalled_writes(2 * HOST_WRITES_MAX);
    assert_eq!(fixture.n_started.get(), NODE_WRITES_MAX);
    assert!((0..HOST_WRITES_MAX).all(|_| fixture.runs_at_once(ApiVerb::Delete, "pods")));
}

#[test]
fn pod_writes_delay_only_pod_writes() {
    let fixture = Fixture::default();
    let writes: Vec<_> = (0..HOST_WRITES_MAX).map(|_| fixture.send_stalled_writes(2)).collect();
    assert_eq!(fixture.n_started.get(), HOST_WRITES_MAX);
    assert!(!fixture.runs_at_once(ApiVerb::StrategicPatch, "pods"));
    assert!(fixture.runs_at_once(ApiVerb::Get, "pods"));
    for resource in ["nodes", "leases", "serviceaccounts", "events"] {
        assert!(fixture.runs_at_once(ApiVerb::Create, resource), "{resource}");
    }
    drop(writes);
    assert_eq!(fixture.limits.pods.available_permits(), HOST_WRITES_MAX);
}

#[test]
fn slow_writes_continue_without_their_permits() {
    let fixture = Fixture::default();
    let mut writes = fixture.send_stalled_writes(3 * NODE_WRITES_MAX);
    *fixture.clock.0.lock() = PERMIT_TIME_MAX;
    assert_pending(&mut writes);
    assert_eq!(fixture.n_started.get(), 2 * NODE_WRITES_MAX);
}

#[test]
fn long_wait_rejects_a_deletion_but_starts_a_status_write() {
    for (verb, expected) in [(ApiVerb::Delete, None), (ApiVerb::StrategicPatch, Some(7))] {
        let fixture = Fixture::default();
        fixture.limits.pods.forget_permits(HOST_WRITES_MAX);
        let limiter = fixture.limiter(verb, "pods").unwrap();
        let mut write = pin!(limiter.run(&fixture.clock, deadline(), ready(7)));
        assert_eq!(write.as_mut().now_or_never(), None);
        *fixture.clock.0.lock() = Duration::from_secs(25);
        assert_eq!(write.now_or_never(), Some(expected));
    }
}

#[test]
fn write_that_bypasses_the_limits_holds_no_permits() {
    let fixture = Fixture::default();
    let limiter =
        WriteLimiter { may_reject: false, ..NodeWriteLimiters::new(&fixture.limits).pods };
    let other_writes = limiter.host.try_acquire_many(HOST_WRITES_MAX as u32).unwrap();
    let mut writes = vec![limiter.run(&fixture.clock, deadline(), pending()).boxed_local()];
    assert_pending(&mut writes);
    *fixture.clock.0.lock() = Duration::from_secs(26);
    assert_pending(&mut writes);
    drop(other_writes);
    assert_eq!(limiter.host.available_permits(), HOST_WRITES_MAX);
    assert_eq!(limiter.node.available_permits(), NODE_WRITES_MAX);
}
