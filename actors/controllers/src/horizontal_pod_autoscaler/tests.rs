//! HPA tests with simulated metrics.
//!
//! Test clusters use the text format of `kactor_cache::fixture`; `<- subject` marks the object to reconcile.

use std::sync::Arc;
use std::time::Duration;

use kactor_cache::Selector;
use kactor_cache::fixture::{self, ClusterFixture, key_of};
use kactor_protocol::Timestamp;
use serde_json::{Value, json};

use super::behavior::{self, ScaleHistory};
use super::replicas::{MetricTarget, PodMetricSample, ReplicaCalculator};
use super::{HpaController, HpaState};
use crate::controller::{Controller, ReconcileContext};
use crate::merge_patch::merge;
use crate::plan::{Observations, PlanOperation, PlannedRequestOutcome, RequestFailure};
use crate::query::PlanQuery;

/// A long-running, ready pod that requests 100m CPU.
const STABLE_POD: &str = r#"app=web ready=20 cpu=100m .status.startTime="1970-01-01T00:00:10Z""#;

/// An HPA for the Deployment `web`, with a fake API.
struct Harness {
    fixture: ClusterFixture,
    state: HpaState,
    now: u64,
    /// The CPU usage of each pod, in millicores, and the value of every object or external metric.
    usage: i64,
    rejects_updates: bool,
}

impl Harness {
    fn new(hpa: &str, n_pods: usize) -> Self {
        let mut fixture =
            fixture::parse(&format!("deploy/web replicas={n_pods}\nhpa/web {hpa} <- subject"));
        for index in 0..n_pods {
            fixture.apply_line(&format!("pod/web-{index} {STABLE_POD}"));
        }
        Self { fixture, state: HpaState::default(), now: 1000, usage: 50, rejects_updates: false }
    }

    /// Runs one sync to completion, and returns its Events.
    fn sync(&mut self) -> Vec<String> {
        let (mut observations, mut events) = (Observations::default(), Vec::new());
        for _ in 0..8 {
            let now = Timestamp::from_seconds(self.now);
            let ctx = ReconcileContext {
                cache: self.fixture.cache(),
                key: self.fixture.subject(),
                observations: &observations,
                now,
            };
            let plan = HpaController.reconcile(&ctx, &mut self.state);
            events.extend(plan.events.iter().map(|it| format!("{}: {}", it.reason, it.message)));
            let mut next = Observations::default();
            for request in &plan.requests {
                match &request.operation {
                    PlanOperation::Query(query) => {
                        next.query_results.insert(query.clone(), self.response(query));
                    }
                    PlanOperation::Update { subresource: "scale", body } => {
                        let result = match self.rejects_updates {
                            true => Err(failure(409, "the object has been modified")),
                            false => Ok(None),
                        };
                        if body["spec"]["replicas"] == 0 {
                            assert!(self.is_scaled_to_zero(), "the condition is stored first");
                        }
                        if result.is_ok() {
                            let replicas = json!({"spec": {"replicas": body["spec"]["replicas"]}});
                            self.merge("deploy/web", &replicas);
                        }
                        let event = if result.is_ok() {
                            &request.success_event
                        } else {
                            &request.failure_event
                        };
                        let event = event.as_ref().unwrap();
                        events.push(format!("{}: {}", event.reason, event.message));
                        let (key, verb) = (request.key.clone(), request.operation.verb());
                        next.outcomes.push(PlannedRequestOutcome { key, verb, result });
                    }
                    PlanOperation::Patch { subresource: Some("status"), patch } => {
                        self.merge("hpa/web", &json!({"status": patch["status"]}));
                    }
                    other => panic!("unexpected request: {other:?}"),
                }
            }
            if plan.requeue_at == Some(now.plus(super::SYNC_PERIOD)) {
                return events;
            }
            observations = next;
        }
        panic!("the sync did not finish: {events:?}");
    }

    fn merge(&mut self, object: &str, patch: &Value) {
        let key = key_of(object);
        let mut body = self.fixture.body(&key).unwrap().clone();
        merge(&mut body, patch);
        self.fixture.put(&key, body);
    }

    fn response(&self, query: &PlanQuery) -> Result<Arc<Value>, RequestFailure> {
        let replicas = self.replicas();
        let response = match (query.group.as_str(), query.subresource.as_str()) {
            ("apps", "scale") => json!({
                "metadata": {"name": query.name},
                "spec": {"replicas": replicas},
                "status": {"replicas": replicas, "selector": "app=web"},
            }),
            ("metrics.k8s.io", "") => {
                assert_eq!(query.label_selector, "app=web");
                let pods = self.fixture.cache().pods().iter().map(|it| {
                    let used = json!({"cpu": format!("{}m", self.usage), "memory": "1Mi"});
                    let timestamp = Timestamp::from_seconds(self.now - 1).to_string();
                    json!({"metadata": {"name": it.name()}, "timestamp": timestamp, "window": "15s",
                        "containers": [{"name": "main", "usage": used}]})
                });
                json!({"items": pods.collect::<Vec<_>>()})
            }
            ("external.metrics.k8s.io", _) => json!({"items": [{"value": self.usage.to_string()}]}),
            ("custom.metrics.k8s.io", _) if query.resource != "pods" => {
                json!({"items": [{"value": self.usage.to_string()}]})
            }
            _ => return Err(failure(404, "the server could not find the requested resource")),
        };
        Ok(Arc::new(response))
    }

    fn replicas(&self) -> i64 {
        self.fixture.cache().deployments().get(&key_of("deploy/web")).unwrap().replicas
    }

    fn status(&self) -> Value {
        self.fixture.body(&key_of("hpa/web")).unwrap()["status"].clone()
    }

    fn is_scaled_to_zero(&self) -> bool {
        self.conditions().iter().any(|it| it == "ScaledToZero=True ScaledToZero")
    }

    /// Returns the HPA's conditions, each in the form `AbleToScale=True ReadyForNewScale`.
    fn conditions(&self) -> Vec<String> {
        let status = self.status();
        let text = |it: &Value, field: &str| it[field].as_str().unwrap().to_owned();
        let conditions = status["conditions"].as_array().unwrap().iter();
        conditions
            .map(|it| format!("{}={} {}", text(it, "type"), text(it, "status"), text(it, "reason")))
            .collect()
    }
}

fn failure(code: u16, message: &str) -> RequestFailure {
    RequestFailure { code, reason: "TestFailure".to_owned(), message: message.to_owned() }
}

#[test]
fn scales_up_immediately() {
    let mut harness = Harness::new("cpu=50", 2);
    harness.usage = 100;
    let metric_name = "cpu resource utilization (percentage of request)";
    assert_eq!(
        harness.sync(),
        [format!("SuccessfulRescale: New size: 4; reason: {metric_name} above target")]
    );
    assert_eq!(harness.replicas(), 4);
    let status = harness.status();
    assert_eq!((&status["currentReplicas"], &status["desiredReplicas"]), (&json!(2), &json!(4)));
    assert_eq!(status["lastScaleTime"], "1970-01-01T00:16:40Z");
    let current = json!({"averageUtilization": 100, "averageValue": "100m"});
    let metric = json!({"type": "Resource", "resource": {"name": "cpu", "current": current}});
    assert_eq!(status["currentMetrics"], json!([metric]));
    assert_eq!(
        harness.conditions(),
        [
            "AbleToScale=True SucceededRescale",
            "ScalingActive=True ValidMetricFound",
            "ScalingLimited=False DesiredWithinRange",
            "ScaledToZero=False NotScaledToZero",
        ]
    );
    assert_eq!(status["observedGeneration"], 1);
    assert_eq!(status["conditions"][0]["observedGeneration"], 1);
}

const EXTERNAL_METRIC: &str = r#"{"type":"External","external":{"metric":{"name":"jobs"},"target":{"type":"AverageValue","averageValue":"10"}}}"#;
const OBJECT_METRIC: &str = r#"{"type":"Object","object":{"describedObject":{"apiVersion":"v1","kind":"Service","name":"web"},"metric":{"name":"hits"},"target":{"type":"Value","value":"10"}}}"#;

/// An HPA that has scaled its idle target to zero.
fn scaled_to_zero(metric: &str) -> Harness {
    let mut harness = Harness::new(&format!("min-replicas=0 .spec.metrics=[{metric}]"), 2);
    harness.usage = 0;
    assert!(harness.sync().is_empty());
    harness.now += 301;
    assert_eq!(
        harness.sync(),
        ["SuccessfulRescale: New size: 0; reason: All metrics below target"]
    );
    assert!(harness.is_scaled_to_zero());
    harness.now += 15;
    harness
}

#[test]
fn scales_from_zero_after_a_change_of_leader() {
    for metric in [EXTERNAL_METRIC, OBJECT_METRIC] {
        let mut harness = scaled_to_zero(metric);
        assert!(harness.sync().is_empty());
        (harness.state, harness.usage) = (HpaState::default(), 25);
        harness.sync();
        assert_eq!((harness.replicas(), harness.is_scaled_to_zero()), (3, false), "{metric}");
    }
}

#[test]
fn takes_over_a_target_that_an_old_leader_scaled_to_zero() {
    for (status, reason, expected) in
        [("True", "ValidMetricFound", 3), ("False", "ScalingDisabled", 0)]
    {
        let mut harness = scaled_to_zero(EXTERNAL_METRIC);
        let conditions = json!([{"type": "ScalingActive", "status": status, "reason": reason}]);
        harness.merge("hpa/web", &json!({"status": {"conditions": conditions}}));
        for usage in [0, 25] {
            (harness.state, harness.usage) = (HpaState::default(), usage);
            harness.sync();
        }
        assert_eq!(harness.replicas(), expected, "{reason}");
    }
}

#[test]
fn raised_minimum_scales_from_zero() {
    let mut harness = scaled_to_zero(EXTERNAL_METRIC);
    harness.merge("hpa/web", &json!({"spec": {"minReplicas": 2}}));
    harness.sync();
    assert_eq!(harness.replicas(), 2);
}

#[test]
fn manual_scale_to_zero_pauses() {
    let mut harness = scaled_to_zero(EXTERNAL_METRIC);
    harness.usage = 10;
    for replicas in [1, 0] {
        harness.merge("deploy/web", &json!({"spec": {"replicas": replicas}}));
        assert!(harness.sync().is_empty());
        assert_eq!(harness.replicas(), replicas);
        harness.now += 15;
    }
    assert_eq!(harness.conditions()[1], "ScalingActive=False ScalingDisabled");
}

#[test]
fn scales_down_after_stabilization_window() {
    let mut harness = Harness::new("cpu=50", 4);
    harness.usage = 10;
    assert!(harness.sync().is_empty());
    assert_eq!(harness.replicas(), 4);
    assert_eq!(harness.conditions()[0], "AbleToScale=True ScaleDownStabilized");
    harness.now += 301;
    assert_eq!(
        harness.sync(),
        ["SuccessfulRescale: New size: 1; reason: All metrics below target"]
    );
}

#[test]
fn limits_and_zero_replicas_need_no_metrics() {
    let mut above = Harness::new("max-replicas=2", 3);
    let message = "Current number of replicas above Spec.MaxReplicas";
    assert_eq!(above.sync(), [format!("SuccessfulRescale: New size: 2; reason: {message}")]);
    let mut empty = Harness::new("min-replicas=1", 0);
    assert!(empty.sync().is_empty());
    assert_eq!(empty.conditions()[1], "ScalingActive=False ScalingDisabled");
}

#[test]
fn reports_and_retries_failed_rescale() {
    let mut harness = Harness::new("cpu=50", 2);
    (harness.usage, harness.rejects_updates) = (100, true);
    assert!(harness.sync()[0].starts_with("FailedRescale: New size: 4; reason: cpu"));
    assert_eq!(harness.conditions()[0], "AbleToScale=False FailedUpdateScale");
    (harness.now, harness.rejects_updates) = (harness.now + 15, false);
    harness.sync();
    assert_eq!(harness.replicas(), 4);
}

#[test]
fn reports_unavailable_metrics_api() {
    let metric = r#".spec.metrics=[{"type":"Pods","pods":{"metric":{"name":"hits"},"target":{"averageValue":"10"}}}]"#;
    let mut harness = Harness::new(metric, 2);
    let message = "unable to get metric hits: unable to fetch metrics from custom metrics API: no custom metrics API (custom.metrics.k8s.io) registered";
    let first =
        "invalid metrics (1 invalid out of 1), first error is: failed to get pods metric value";
    assert_eq!(
        harness.sync(),
        [
            format!("FailedGetPodsMetric: {message}"),
            format!("FailedComputeMetricsReplicas: {first}: {message}"),
        ]
    );
    assert_eq!(harness.conditions()[1], "ScalingActive=False FailedGetPodsMetric");
}

#[test]
fn does_not_scale_pods_selected_by_two_hpas() {
    let mut harness = Harness::new("cpu=50", 2);
    let target = r#".spec.scaleTargetRef.name="web""#;
    harness.fixture.apply_line(&format!("hpa/other {target}"));
    harness.usage = 100;
    let message =
        "pods by selector app=web are controlled by multiple HPAs: [default/other default/web]";
    assert!(harness.sync().contains(&format!("AmbiguousSelector: {message}")));
    assert_eq!(harness.replicas(), 2);
}

/// Checks the proposed replica count for a 50% utilization target with three current replicas.
#[track_caller]
fn assert_proposal(pods: [&str; 3], used: &[(&str, i64)], expected: Result<i64, &str>) {
    let [a, b, c] = pods;
    let fixture = fixture::parse(&format!("pod/a {a}\npod/b {b}\npod/c {c}"));
    let select_all = Selector::parse(Some(&json!({})));
    let calculator = ReplicaCalculator {
        pods: fixture.cache().pods().selected("default", &select_all),
        spec_replicas: 3,
        status_replicas: 3,
        tolerance: behavior::tolerance(&Value::Null),
        now: Timestamp::from_seconds(1000),
    };
    let (timestamp, window) = (Timestamp::from_seconds(990), Duration::from_secs(15));
    let sample = |(pod, value): &(&str, i64)| {
        ((*pod).to_owned(), PodMetricSample { value: *value, timestamp, window })
    };
    let samples = used.iter().map(sample).collect();
    let target = MetricTarget::Utilization { percent: 50, container: None };
    let proposal = calculator.for_pod_samples(&samples, "cpu", target).map(|it| it.replicas);
    assert_eq!(proposal, expected.map_err(str::to_owned), "{pods:?} {used:?}");
}

#[test]
fn missing_and_starting_pods_dampen_scaling() {
    let starting = r#"ready=985 cpu=100m .status.startTime="1970-01-01T00:15:00Z""#;
    let stable_pods = [STABLE_POD; 3];
    assert_proposal(stable_pods, &[("a", 100), ("b", 100), ("c", 100)], Ok(6));
    assert_proposal(stable_pods, &[("a", 54), ("b", 54), ("c", 54)], Ok(3));
    assert_proposal(stable_pods, &[("a", 56), ("b", 56), ("c", 56)], Ok(4));
    assert_proposal(stable_pods, &[("a", 100), ("b", 100)], Ok(4));
    assert_proposal(stable_pods, &[("a", 10), ("b", 10)], Ok(3));
    assert_proposal(stable_pods, &[("a", 60)], Ok(3));
    assert_proposal([STABLE_POD, STABLE_POD, "cpu=100m"], &[("a", 100), ("b", 100)], Ok(4));
    assert_proposal(
        [STABLE_POD, STABLE_POD, starting],
        &[("a", 100), ("b", 100), ("c", 900)],
        Ok(4),
    );
    let unready = "did not receive metrics for targeted pods (pods might be unready)";
    assert_proposal(["cpu=100m"; 3], &[("a", 100)], Err(unready));
    let no_request = STABLE_POD.replace("cpu=100m", "");
    let missing = "missing request for cpu in container main of Pod a";
    assert_proposal([&no_request, STABLE_POD, STABLE_POD], &[("a", 100)], Err(missing));
}

#[test]
fn policies_count_scale_events_in_period() {
    let behavior = json!({
        "scaleUp": {"stabilizationWindowSeconds": 0, "selectPolicy": "Max",
            "policies": [{"type": "Pods", "value": 2, "periodSeconds": 60}]},
        "scaleDown": {"selectPolicy": "Disabled",
            "policies": [{"type": "Percent", "value": 100, "periodSeconds": 15}]},
    });
    let fixture =
        fixture::parse(&format!("hpa/web max-replicas=10 .spec.behavior={behavior}\nhpa/plain"));
    let hpa = |name| fixture.cache().autoscalers().get(&key_of(name)).unwrap().clone();
    let (with_behavior, plain) = (hpa("hpa/web"), hpa("hpa/plain"));
    let mut history = ScaleHistory::default();
    let mut normalize = |current, desired, seconds| {
        let result =
            history.normalize(&with_behavior, current, desired, Timestamp::from_seconds(seconds));
        if result.replicas != current {
            history.record_scale_event(result.replicas - current, Timestamp::from_seconds(seconds));
        }
        (result.replicas, result.able_to_scale.0, result.limit_reason.0)
    };
    assert_eq!(normalize(3, 9, 1000), (5, "ReadyForNewScale", "ScaleUpLimit"));
    assert_eq!(normalize(5, 9, 1030), (5, "ReadyForNewScale", "ScaleUpLimit"));
    assert_eq!(normalize(5, 9, 1060), (7, "ReadyForNewScale", "ScaleUpLimit"));
    assert_eq!(normalize(7, 1, 1075), (7, "ScaleDownStabilized", "DesiredWithinRange"));
    assert_eq!(normalize(7, 1, 1400), (7, "ReadyForNewScale", "ScaleDownLimit"));

    let normalize = |current, desired| {
        let result = ScaleHistory::default().normalize(
            &plain,
            current,
            desired,
            Timestamp::from_seconds(1000),
        );
        (result.replicas, result.limit_reason.0)
    };
    assert_eq!(normalize(3, 20), (6, "ScaleUpLimit"));
    assert_eq!(normalize(1, 4), (4, "DesiredWithinRange"));
    assert_eq!(normalize(8, 20), (10, "TooManyReplicas"));
    assert_eq!(normalize(2, 0), (1, "TooFewReplicas"));
}
