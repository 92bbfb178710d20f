//! Tests of the measurement of availability, on a Deployment and a Service with the same two pods.

use kactor_json::json;

use super::*;
use crate::events::PodId;

const WORKLOAD: usize = 0;
const SERVICE: usize = 1;

fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn pod_id(uid: &str) -> PodId {
    PodId { uid: uid.into(), name: uid.into() }
}

fn emit(availability: &mut Availability, at: u64, event: SimEvent) {
    availability.on_event(&ObservedEvent::new(secs(at), "world", event));
}

fn started(uid: &str) -> SimEvent {
    SimEvent::ContainerStarted {
        node: uid.into(),
        pod: pod_id(uid),
        container: "c".into(),
        attempt: 0,
    }
}

fn exited(uid: &str) -> SimEvent {
    SimEvent::ContainerExited {
        node: uid.into(),
        pod: pod_id(uid),
        container: "c".into(),
        attempt: 0,
    }
}

fn ill(uid: &str, from: u64, until: u64) -> SimEvent {
    let health =
        HealthSchedule { unhealthy: Some((secs(from), secs(until))), ..Default::default() };
    SimEvent::ProbesScheduled { pod: pod_id(uid), container: "c".into(), health }
}

fn set_endpoints(availability: &mut Availability, at: u64, conditions: [Value; 2]) {
    let endpoints = ["w1", "w2"].into_iter().zip(conditions);
    let endpoints: Vec<Value> =
        endpoints.map(|(uid, it)| json!({"targetRef": {"uid": uid}, "conditions": it})).collect();
    let slice =
        json!({"metadata": {"labels": {SERVICE_NAME_LABEL: "web"}}, "endpoints": endpoints});
    let key = Key::new("discovery.k8s.io", "endpointslices", "a", "web-1").unwrap();
    availability.apply(&key, [&Value::Null, &slice], secs(at));
}

/// Each pod is named after its node. The stored status says Ready throughout.
fn running_pods() -> Availability {
    let mut availability = Availability::default();
    let deployment = Key::new("apps", "deployments", "a", "web").unwrap();
    availability.watch(deployment.clone(), 1);
    availability.watch(Key::new("", "services", "a", "web").unwrap(), 1);
    let selector = json!({"spec": {"selector": {"matchLabels": {"app": "web"}}}});
    availability.apply(&deployment, [&Value::Null, &selector], secs(0));
    for name in ["w1", "w2"] {
        let pod = json!({
            "metadata": {"namespace": "a", "uid": name, "labels": {"app": "web"}},
            "spec": {"nodeName": name, "containers": [{"name": "c", "readinessProbe": {}}]},
            "status": {"conditions": [{"type": "Ready", "status": "True"}]},
        });
        availability.apply(
            &Key::new("", "pods", "a", name).unwrap(),
            [&Value::Null, &pod],
            secs(0),
        );
        emit(&mut availability, 0, started(name));
    }
    set_endpoints(&mut availability, 0, [json!({"ready": true}), json!({"ready": true})]);
    availability
}

#[test]
fn stale_status_does_not_hide_an_outage() {
    let cut_off =
        |names: &[&str]| SimEvent::WorkersCutOff(names.iter().map(|it| (*it).into()).collect());
    for (events, down, degraded) in [
        (vec![], 0, 0),
        (vec![(10, exited("w1")), (20, exited("w2")), (50, started("w2"))], 30, 60),
        (vec![(10, cut_off(&["w1", "w2"])), (15, cut_off(&["w2"])), (17, cut_off(&[]))], 5, 2),
        (vec![(1, ill("w1", 10, 30)), (1, ill("w2", 25, 40))], 5, 25),
    ] {
        let mut availability = running_pods();
        events.into_iter().for_each(|(at, event)| emit(&mut availability, at, event));
        availability.advance(secs(100));
        for group in [WORKLOAD, SERVICE] {
            assert_eq!(availability.meter(group).down_time(secs(100)), secs(down));
        }
        assert_eq!(availability.meter(SERVICE).degraded_time(secs(100)), secs(degraded));
    }
}

#[test]
fn service_needs_an_endpoint_that_works() {
    let mut availability = running_pods();
    let (off, terminating) = (json!({"ready": false}), json!({"ready": false, "serving": true}));
    set_endpoints(&mut availability, 10, [off.clone(), terminating]);
    assert!(availability.meter(SERVICE).is_up());
    set_endpoints(&mut availability, 20, [off.clone(), off]);
    let dip = Dip { since: secs(20), until: None, lowest: 0 };
    assert_eq!(availability.meter(SERVICE).first_dip, Some(dip));
    assert!(availability.meter(WORKLOAD).is_up());
}
