//! Tests of batched bindings, and of the plugin calls that end a reservation.

use parking_lot::Mutex;

use super::*;
use crate::plugin::profile::{DEFAULT_SCHEDULER, PluginConfig, PluginRegistry};
use crate::plugin::{Bind, Plugin, Reserve};

#[derive(Default)]
struct RecordingPlugin(Mutex<Vec<String>>);

impl RecordingPlugin {
    fn record(&self, call: &str, pod: &PendingPod, node: &str) {
        self.0.lock().push(format!("{call} {} {node}", pod.key.name()));
    }

    fn take_calls(&self) -> Vec<String> {
        std::mem::take(&mut self.0.lock())
    }
}

impl Plugin for RecordingPlugin {
    fn name(&self) -> &'static str {
        "Recording"
    }

    fn reserve(&self) -> Option<&dyn Reserve> {
        Some(self)
    }

    fn bind(&self) -> Option<&dyn Bind> {
        Some(self)
    }
}

impl Reserve for RecordingPlugin {
    fn reserve(&self, _: &PendingPod, _: &str) -> Verdict {
        Verdict::Fits
    }

    fn unreserve(&self, pod: &PendingPod, node: &str) {
        self.record("unreserve", pod, node);
    }
}

impl Bind for RecordingPlugin {
    fn bind(&self, _: &PendingPod, _: &str) -> Option<Value> {
        None
    }

    fn post_bind(&self, pod: &PendingPod, node: &str) {
        self.record("post_bind", pod, node);
    }
}

/// One node that has exactly enough capacity for the pending pods `p00`, `p01` and so on.
fn one_node(n_pods: usize) -> (Harness, Arc<RecordingPlugin>) {
    let plugin = Arc::new(RecordingPlugin::default());
    let (mut registry, mut config) = (PluginRegistry::default(), PluginConfig::default());
    registry.register(plugin.clone());
    config.everywhere.enabled.push((plugin.name().to_owned(), 0));
    let profile = Profile::new(DEFAULT_SCHEDULER, &registry, &config).unwrap();
    let mut lines = vec![format!("node/a cpu={n_pods}")];
    lines.extend((0..n_pods).map(|it| format!("pod/p{it:02} cpu=1")));
    (Harness::with_profile(&lines.join("\n"), profile), plugin)
}

impl Harness {
    fn bind_and_finish(&mut self, requests: &[BindRequest]) {
        for request in requests {
            let outcome = self.bind(request);
            self.scheduler.finish_binding(request, outcome);
        }
    }
}

#[test]
fn backlog_is_batched_and_rechecked_after_conflict() {
    let (mut harness, plugin) = one_node(70);
    let first = harness.step().binds;
    harness.bind_and_finish(&first);
    let batch = harness.step().binds;
    let allocation = harness.scheduler.node_cache().allocation("a");
    assert_eq!(batch.len(), 64);
    assert!(batch.iter().all(|it| it.allocation == allocation));

    // Another scheduler takes the capacity of one pod.
    harness.apply_line("pod/other cpu=1 .spec.schedulerName=other");
    harness.bind(&BindRequest { pod: key_of("pod/other"), ..batch[0].clone() });
    harness.bind_and_finish(&batch[..63]);
    assert!(harness.step().binds.is_empty(), "one result is missing");
    harness.bind_and_finish(&batch[63..]);
    let retried = harness.step().binds;
    assert!(retried.iter().map(|it| &it.pod).eq(batch[1..33].iter().map(|it| &it.pod)));
    assert_eq!(plugin.take_calls(), ["post_bind p00 a", "unreserve p01 a"]);
    harness.bind_and_finish(&retried);
    harness.settle();
    assert_eq!(harness.fixture.cache().pods().on_node("a").count(), 70);
}

#[test]
fn recreated_pod_is_in_batch_once() {
    let (mut harness, _) = one_node(10);
    let first = harness.step().binds;
    harness.delete("pod/p01");
    harness.apply_line("pod/p01 cpu=1 uid=next");
    harness.step();
    harness.bind_and_finish(&first);
    let batch = harness.step().binds;
    assert_eq!((batch.len(), batch[8].uid.as_str()), (9, "next"));
}

#[test]
fn unreserves_each_pod_that_is_not_bound() {
    let (mut harness, plugin) = one_node(3);
    let first = harness.step().binds;
    harness.delete("pod/p01");
    harness.scheduler.finish_binding(&first[0], BindOutcome::Failed);
    assert_eq!(plugin.take_calls(), ["unreserve p01 a", "unreserve p00 a"]);
    harness.step();
    harness.scheduler.shut_down();
    assert_eq!(plugin.take_calls(), ["unreserve p00 a", "unreserve p02 a"]);
}

#[test]
fn only_real_binding_calls_post_bind() {
    for (is_sandbox, expected) in [(false, "post_bind p00 a"), (true, "unreserve p00 a")] {
        let (mut harness, plugin) = one_node(1);
        harness.scheduler.is_sandbox = is_sandbox;
        harness.settle();
        harness.scheduler.shut_down();
        assert_eq!(plugin.take_calls(), [expected]);
    }
}
