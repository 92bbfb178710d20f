//! Builds core/v1 Events for pods.
//!
//! Identical events for a pod, or for one of its containers, become one Event with a growing count. Both the number of
//! remembered events and the send rate are limited (upstream: client-go's record.EventCorrelator).

use std::collections::BTreeMap;
use std::time::Duration;

use kactor_json::{Value, json};
use kactor_protocol::fnv;
use kactor_protocol::time::Timestamp;

use self::resizes::ResizeTracker;
use crate::kubelet_event::kubelet_event;
use crate::spec::{Container, Pod};
use crate::state_machine::{
    AttemptState, LifecycleStage, ObservedPod, SetupState, lifecycle_stage, should_restart,
};

mod resizes;

/// Maximum number of distinct events remembered per pod for deduplication.
const RECORDED_EVENTS_MAX: usize = 32;
/// An event that repeats within this time is counted but not sent.
const RESEND_INTERVAL_MS: u64 = 10_000;

/// Deduplicates and rate-limits one pod's events.
#[derive(Debug, Default)]
pub struct PodEventCorrelator {
    /// Oldest first.
    recorded: Vec<RecordedEvent>,
    n_created: u64,
    /// The last backoff that was reported, by container.
    last_back_offs: BTreeMap<String, String>,
    resizes: ResizeTracker,
}

/// Holds no text, because every running pod has several of these.
#[derive(Debug, Clone)]
struct RecordedEvent {
    fingerprint: u64,
    name_suffix: u64,
    count: u64,
    first_seen: Timestamp,
    last_sent: Timestamp,
}

impl RecordedEvent {
    fn name(&self, pod: &Pod) -> String {
        format!("{}.{:x}{:04x}", pod.metadata.name, self.first_seen.0, self.name_suffix)
    }
}

/// The API request to send for an event.
#[derive(Debug, Clone, PartialEq)]
pub enum EventRequest {
    Create(Value),
    /// A merge patch for the named Event, and the whole Event in case it does not exist.
    Patch {
        name: String,
        patch: Value,
        event: Value,
    },
    /// The event was sent recently and is only counted.
    Suppressed,
}

impl PodEventCorrelator {
    /// Records an event. `name_suffix` makes a new Event's name unique. Names sort in creation order, which clients
    /// rely on because timestamps have only second resolution.
    pub fn record(
        &mut self,
        pod: &Pod,
        node: &str,
        event: &PodEvent,
        now: Timestamp,
        name_suffix: u64,
    ) -> EventRequest {
        let fingerprint = event.fingerprint();
        if let Some(recorded) = self.recorded.iter_mut().find(|it| it.fingerprint == fingerprint) {
            recorded.count += 1;
            if now.0.saturating_sub(recorded.last_sent.0) < RESEND_INTERVAL_MS {
                return EventRequest::Suppressed;
            }
            recorded.last_sent = now;
            let patch = json!({ "count": recorded.count, "lastTimestamp": now.to_string() });
            let name = recorded.name(pod);
            let mut event = build_event(pod, node, event, now, &name);
            event["count"] = json!(recorded.count);
            event["firstTimestamp"] = json!(recorded.first_seen.to_string());
            return EventRequest::Patch { name, patch, event };
        }
        if self.recorded.len() >= RECORDED_EVENTS_MAX {
            self.recorded.remove(0);
        }
        let name_suffix = (self.n_created & 0xff) << 8 | (name_suffix & 0xff);
        self.n_created += 1;
        let recorded =
            RecordedEvent { fingerprint, name_suffix, count: 1, first_seen: now, last_sent: now };
        let name = recorded.name(pod);
        self.recorded.reserve_exact(1); // Most pods never have more than three.
        self.recorded.push(recorded);
        EventRequest::Create(build_event(pod, node, event, now, &name))
    }
}

impl PodEventCorrelator {
    /// Returns the events implied by the pod's observed state, as opposed to those caused by actions.
    pub fn state_events(&mut self, pod: &Pod, observed: &ObservedPod) -> Vec<PodEvent> {
        let mut events = self.back_off_events(pod, observed);
        events.extend(self.resizes.new_events(pod, observed));
        events
    }

    /// Returns an event for each container that has entered restart or image pull backoff since the last call.
    fn back_off_events(&mut self, pod: &Pod, observed: &ObservedPod) -> Vec<PodEvent> {
        let mut events = Vec::new();
        for container in pod.spec.all_containers() {
            let Some(it) = observed.containers.get(&container.name) else { continue };
            let meta = &pod.metadata;
            let (back_off_key, is_normal, message) = match (&it.attempt, &it.image) {
                _ if lifecycle_stage(pod, observed) != LifecycleStage::Active => continue,
                (_, SetupState::Failed { attempts, .. }) if it.image_failure_reason.is_none() => {
                    let message = format!("Back-off pulling image \"{}\"", container.image);
                    (format!("pull {attempts}"), true, message)
                }
                (AttemptState::Terminated(terminated), _)
                    if it.consecutive_exits >= 2 && should_restart(pod, container, terminated) =>
                {
                    let message = format!(
                        "Back-off restarting failed container {} in pod {}_{}({})",
                        container.name, meta.name, meta.namespace, meta.uid
                    );
                    (format!("run {}", terminated.id), false, message)
                }
                _ => continue,
            };
            if self.last_back_offs.insert(container.name.clone(), back_off_key.clone()).as_ref()
                != Some(&back_off_key)
            {
                let container = Some(container.name.clone());
                events.push(PodEvent { is_normal, reason: "BackOff", message, container });
            }
        }
        events
    }
}

fn build_event(pod: &Pod, node: &str, event: &PodEvent, now: Timestamp, name: &str) -> Value {
    let meta = &pod.metadata;
    let mut involved_object = json!({
        "apiVersion": "v1", "kind": "Pod",
        "namespace": meta.namespace, "name": meta.name, "uid": meta.uid,
    });
    if let Some(container) = &event.container {
        let is_in = |list: &[Container]| list.iter().any(|it| it.name == *container);
        let list = match &pod.spec {
            spec if is_in(&spec.init_containers) => "initContainers",
            spec if is_in(&spec.ephemeral_containers) => "ephemeralContainers",
            _ => "containers",
        };
        involved_object["fieldPath"] = json!(format!("spec.{list}{{{container}}}"));
    }
    let event_type = if event.is_normal { "Normal" } else { "Warning" };
    kubelet_event(node, name, involved_object, (event_type, event.reason), &event.message, now)
}

/// The content of a pod Event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodEvent {
    pub is_normal: bool,
    pub reason: &'static str,
    pub message: String,
    /// The container that it concerns, if any.
    pub container: Option<String>,
}

impl PodEvent {
    /// A collision would only count one of a pod's events as a repetition of another.
    fn fingerprint(&self) -> u64 {
        // A crash loop that pulls for each restart would otherwise create Events without end.
        let timed = self.message.split_once("\" in ").filter(|_| self.reason == "Pulled");
        let message = timed.map_or(self.message.as_str(), |it| it.0);
        let parts = [self.reason, self.container.as_deref().unwrap_or_default(), message];
        parts.iter().fold(fnv::hash_64(&[u8::from(self.is_normal)]), |hash, it| {
            fnv::extend_64(fnv::extend_64(hash, it.as_bytes()), &[0])
        })
    }
}

/// The Event for a successful pull, given its own duration and that with all waiting.
pub fn pulled(image: &str, (own, total): (Duration, Duration), size_bytes: u64) -> PodEvent {
    let (own, total) = (format_go_duration(own), format_go_duration(total));
    let message = format!(
        "Successfully pulled image \"{image}\" in {own} ({total} including waiting). Image size: {size_bytes} bytes."
    );
    normal("Pulled", message)
}

/// Formats a duration as Go does, truncated to milliseconds.
pub(crate) fn format_go_duration(duration: Duration) -> String {
    let ms = duration.as_millis();
    let seconds = (ms % 60_000) as f64 / 1000.0;
    match (ms / 3_600_000, ms / 60_000 % 60) {
        _ if (1..1000).contains(&ms) => format!("{ms}ms"),
        (0, 0) => format!("{seconds}s"),
        (0, minutes) => format!("{minutes}m{seconds}s"),
        (hours, minutes) => format!("{hours}h{minutes}m{seconds}s"),
    }
}

pub fn normal(reason: &'static str, message: String) -> PodEvent {
    PodEvent { is_normal: true, reason, message, container: None }
}

pub fn warning(reason: &'static str, message: String) -> PodEvent {
    PodEvent { is_normal: false, reason, message, container: None }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod() -> Pod {
        crate::spec::parse(
            br#"{"metadata":{"name":"web","namespace":"d","uid":"u"},"spec":{"containers":[]}}"#,
        )
        .unwrap()
    }

    fn warning(message: &str) -> PodEvent {
        PodEvent {
            is_normal: false,
            reason: "BackOff",
            message: message.to_owned(),
            container: Some("a".to_owned()),
        }
    }

    #[test]
    fn deduplicates_and_rate_limits_repeated_event() {
        let mut correlator = PodEventCorrelator::default();
        let mut record =
            |now_ms: u64| correlator.record(&pod(), "n", &warning("x"), Timestamp(now_ms), 7);
        let EventRequest::Create(event) = record(0) else { panic!("not created") };
        assert_eq!(event["involvedObject"]["fieldPath"], "spec.containers{a}");
        assert_eq!(event["type"], "Warning");
        assert_eq!(record(5_000), EventRequest::Suppressed);
        let EventRequest::Patch { name, patch, event: repeated } = record(10_000) else {
            panic!("not patched")
        };
        assert_eq!((name.as_str(), &patch["count"]), ("web.00007", &json!(3)));
        let mut patched = event;
        patched["count"] = patch["count"].clone();
        patched["lastTimestamp"] = patch["lastTimestamp"].clone();
        assert_eq!(repeated, patched);
    }

    #[test]
    fn identical_events_of_two_containers_stay_apart() {
        let mut correlator = PodEventCorrelator::default();
        for container in ["a", "b"] {
            let event = PodEvent { container: Some(container.to_owned()), ..warning("x") };
            let mut record = || correlator.record(&pod(), "n", &event, Timestamp(0), 7);
            let EventRequest::Create(created) = record() else { panic!("not created") };
            let expected = format!("spec.containers{{{container}}}");
            assert_eq!(created["involvedObject"]["fieldPath"], expected.as_str());
            assert_eq!(record(), EventRequest::Suppressed);
        }
    }

    #[test]
    fn event_names_sort_in_creation_order() {
        let mut correlator = PodEventCorrelator::default();
        let mut name = |message: &str, now_ms: u64, random: u64| {
            let EventRequest::Create(event) =
                correlator.record(&pod(), "n", &warning(message), Timestamp(now_ms), random)
            else {
                panic!("not created")
            };
            event["metadata"]["name"].as_str().unwrap().to_owned()
        };
        let now_ms = 1_795_276_325_000;
        let names = [
            name("pulled", now_ms, 900),
            name("created", now_ms, 5),
            name("started", now_ms + 1, 0),
        ];
        assert!(names.is_sorted(), "{names:?}");
    }

    #[test]
    fn reports_each_back_off_once() {
        let pod = crate::spec::parse(
            br#"{"metadata":{"name":"web","namespace":"d","uid":"u"},"spec":{"containers":[{"name":"a","image":"i:1"}]}}"#,
        )
        .unwrap();
        let (mut correlator, mut observed) =
            (PodEventCorrelator::default(), ObservedPod::default());
        let it = observed.containers.get_or_insert_default("a");
        let retry_at = Timestamp(9);
        it.image = SetupState::Failed { message: String::new(), retry_at, attempts: 1 };
        let events = correlator.back_off_events(&pod, &observed);
        assert_eq!(events[0].message, "Back-off pulling image \"i:1\"");
        assert!(correlator.back_off_events(&pod, &observed).is_empty());
        let it = observed.containers.get_mut("a").unwrap();
        it.image = SetupState::Failed { message: String::new(), retry_at, attempts: 2 };
        assert_eq!(correlator.back_off_events(&pod, &observed).len(), 1);
    }

    #[test]
    fn limits_recorded_events() {
        let mut correlator = PodEventCorrelator::default();
        for n in 0..100 {
            correlator.record(&pod(), "n", &warning(&n.to_string()), Timestamp(n), n);
        }
        assert_eq!(correlator.recorded.len(), RECORDED_EVENTS_MAX);
    }

    #[test]
    fn pulls_of_one_image_are_one_event_whatever_their_duration() {
        let event = |image, ms| pulled(image, (Duration::from_millis(ms), Duration::ZERO), 7);
        for (ms, text) in
            [(523, "523ms"), (1230, "1.23s"), (62_000, "1m2s"), (3_600_500, "1h0m0.5s")]
        {
            let expected = format!(
                "Successfully pulled image \"i\" in {text} (0s including waiting). Image size: 7 bytes."
            );
            assert_eq!(event("i", ms).message, expected);
            assert_eq!(event("i", ms).fingerprint(), event("i", 1).fingerprint());
            assert_ne!(event("i", ms).fingerprint(), event("j", ms).fingerprint());
        }
    }
}
