//! Relays a move with the real API, and hosts that fail at a chosen step.

use async_trait::async_trait;
use bytes::Bytes;
use kactor_json::{Value, json};
use kactor_model::volume_transfer::{
    HOLD_FOR_MOVE, MOVE_ERROR_ANNOTATION, TransferPhase, TransferSource, VolumeTransfer,
    node_affinity, volume_path,
};
use kactor_model::well_known::{
    HOLD_ANNOTATION, PROVISIONED_BY_ANNOTATION, RESTORE_ANNOTATION, TRANSFER_ANNOTATION,
};
use kactor_model::{json, meta};
use kactor_protocol::node::{LOCAL_PV_NODE_LABEL, LOCAL_PV_PROVISIONER, LOCAL_PV_ROOT_ANNOTATION};
use kactor_protocol::standby::StandbyOutcome;
use kactor_runtime::env::{Env, HostRuntime};
use kactor_volume_model::identity::CopyIdentity;
use kactor_volume_model::requests::{HostReply, HostRequest};
use kactor_volume_model::transfer::{TransferReply, TransferStep};
use parking_lot::Mutex;

use super::state::core;
use super::*;

#[derive(Debug, Clone, Copy)]
enum Fault {
    None,
    /// The first request whose `HOST STEP` starts like this gets this status.
    Status(&'static str, u16),
    /// The leader dies during that request.
    LeaderLost(&'static str),
    DamagedCopy,
    /// The source grows after the estimate.
    Growth,
    RestoreOrdered,
    /// The transfer is a clone to a host that has left.
    CloneTargetLeft,
    /// The user cancels after the switch, and the data came from this host.
    Reverting(&'static str),
    /// A finished pod keeps the volume mounted until the source host has answered this many `Status` requests.
    LateUnmount(u32),
}

#[derive(Clone)]
struct FakeHosts {
    fault: Arc<Mutex<Fault>>,
    requests: Arc<Mutex<Vec<String>>>,
    leader_lost: Arc<tokio::sync::Notify>,
    finished_pod_uid: Arc<Mutex<String>>,
}

#[async_trait]
impl HostConnector for FakeHosts {
    async fn call(&self, host: &str, request: &HostRequest) -> Result<HostReply, HostError> {
        let request = match request {
            HostRequest::Transfer { request, .. } => request,
            HostRequest::Standby(_) => {
                let cause = "the hosts do not reach each other".to_owned();
                return Ok(HostReply::Standby(StandbyOutcome::Unsuitable { cause }));
            }
            _ => panic!("{request:?}"),
        };
        let line = format!("{host} {:?}", request.step);
        self.requests.lock().push(line.clone());
        let fault = *self.fault.lock();
        let mut reply = TransferReply { is_done: true, digest: "1".into(), ..Default::default() };
        reply.identity = Some(CopyIdentity::first(None, "pvc-1"));
        match fault {
            Fault::Status(step, code) if line.starts_with(step) => {
                *self.fault.lock() = Fault::None;
                let (host, message) = (host.to_owned(), "No space left on device".to_owned());
                return Err(match code {
                    404 => HostError::Unsupported { host },
                    _ => HostError::Failed { host, message },
                });
            }
            Fault::LeaderLost(step) if line.starts_with(step) => {
                *self.fault.lock() = Fault::None;
                self.leader_lost.notify_one();
                return std::future::pending().await;
            }
            Fault::LateUnmount(n_requests @ 1..) if line == "a Status" => {
                *self.fault.lock() = Fault::LateUnmount(n_requests - 1);
                reply.pod_uids = vec![self.finished_pod_uid.lock().clone()];
            }
            Fault::LateUnmount(1..) if line.starts_with("a Depart") => {
                let (host, message) = (host.to_owned(), "1 pods still use the volume".to_owned());
                return Err(HostError::Failed { host, message });
            }
            Fault::Growth => reply.bytes = u64::from(request.identities.is_some()),
            Fault::DamagedCopy if request.step == TransferStep::Verify => reply.digest = "2".into(),
            _ => {}
        }
        Ok(match (&request.step, request.sequence) {
            (TransferStep::Read, 0) => HostReply::Data(Bytes::from_static(b"data")),
            (TransferStep::Read, _) => HostReply::Data(Bytes::new()),
            _ => HostReply::Step(Box::new(reply)),
        })
    }
}

/// Returns its UID.
async fn create_finished_pod(coordinator: &Coordinator) -> String {
    let client = &coordinator.client;
    let named_default = json!({ "metadata": { "name": "default" } });
    client.create(core("namespaces"), named_default.clone()).await.unwrap();
    client.create(core("serviceaccounts").in_namespace("default"), named_default).await.unwrap();
    let pods = || core("pods").in_namespace("default");
    let pod = json!({
        "metadata": { "name": "db-0" },
        "spec": {
            "nodeName": "a",
            "containers": [{ "name": "main", "image": "db" }],
            "volumes": [{ "name": "data", "persistentVolumeClaim": { "claimName": "db" } }],
        },
    });
    client.create(pods(), pod).await.unwrap();
    let status = json!({ "status": { "phase": "Failed" } });
    client.merge_patch(pods().named("db-0").subresource("status"), status).await.unwrap();
    meta::uid(&client.get(pods().named("db-0")).await.unwrap().unwrap()).to_owned()
}

/// Moves `pvc-1` from `a` to `b`, and returns the PV and the hosts' requests.
async fn run_move(env: Env, fault: Fault) -> (Value, Vec<String>) {
    let hosts = FakeHosts {
        fault: Arc::new(Mutex::new(fault)),
        requests: Arc::default(),
        leader_lost: Arc::default(),
        finished_pod_uid: Arc::default(),
    };
    let coordinator =
        Coordinator::new(kactor_test_support::api::in_memory(&env), Arc::new(hosts.clone()), None);
    for name in ["a", "b"] {
        let annotations = json!({ LOCAL_PV_ROOT_ANNOTATION: format!("/{name}") });
        let node = json!({
            "metadata": { "name": name, "annotations": annotations },
            "status": { "nodeInfo": { "kubeletVersion": "v1.36.0+kactor" } },
        });
        coordinator.client.create(core("nodes"), node).await.unwrap();
    }
    let record = VolumeTransfer::new_move("b", false).to_annotation();
    let affinity = node_affinity(&json!({ "metadata": { "name": "a" } }));
    let mut volume = json!({
        "metadata": {
            "name": "pvc-1",
            "labels": { LOCAL_PV_NODE_LABEL: "a" },
            "annotations": { PROVISIONED_BY_ANNOTATION: LOCAL_PV_PROVISIONER, TRANSFER_ANNOTATION: record },
        },
        "spec": {
            "capacity": { "storage": "1Gi" },
            "accessModes": ["ReadWriteOnce"],
            "claimRef": { "namespace": "default", "name": "db", "uid": "u" },
            "local": { "path": "/a/pvc-1" },
            "nodeAffinity": affinity,
        },
    });
    match fault {
        Fault::RestoreOrdered => meta::set_annotation(&mut volume, RESTORE_ANNOTATION, "{}"),
        Fault::LateUnmount(_) => {
            *hosts.finished_pod_uid.lock() = create_finished_pod(&coordinator).await;
        }
        Fault::CloneTargetLeft => {
            let record = VolumeTransfer::new_clone("gone", "source").to_annotation();
            meta::set_annotation(&mut volume, TRANSFER_ANNOTATION, &record);
            json::set(&mut volume, "metadata.finalizers", json!([LOCAL_PV_PROVISIONER]));
        }
        Fault::Reverting(host) => {
            let mut record =
                VolumeTransfer::new_move("b", false).in_phase(TransferPhase::Reverting);
            record.source = Some(TransferSource {
                host: host.to_owned(),
                path: volume_path(&volume).to_owned(),
                node_affinity: json::get(&volume, "spec.nodeAffinity").clone(),
                inode: 1,
                bytes: 4,
            });
            meta::set_annotation(&mut volume, TRANSFER_ANNOTATION, &record.to_annotation());
            meta::set_annotation(&mut volume, HOLD_ANNOTATION, HOLD_FOR_MOVE);
            meta::set_label(&mut volume, LOCAL_PV_NODE_LABEL, "b");
            json::set(&mut volume, "spec.local.path", "/b/pvc-1");
            let affinity = node_affinity(&json!({ "metadata": { "name": "b" } }));
            json::set(&mut volume, "spec.nodeAffinity", affinity);
        }
        _ => {}
    }
    coordinator.client.create(core("persistentvolumes"), volume).await.unwrap();
    let mut memory = VolumeMemory::new(env.monotonic());
    for n_steps in 0.. {
        assert!(n_steps < 20, "the move does not end: {fault:?}");
        let outcome = tokio::select! {
            biased;
            () = hosts.leader_lost.notified() => continue,
            outcome = coordinator.advance("pvc-1", &mut memory) => outcome,
        };
        if outcome == StepOutcome::Idle {
            break;
        }
    }
    let volume = coordinator.client.get(core("persistentvolumes").named("pvc-1")).await.unwrap();
    let requests = hosts.requests.lock().clone();
    (volume.unwrap(), requests)
}

#[test]
fn a_failure_at_any_step_leaves_the_volume_on_one_host() {
    let runtime = HostRuntime::start();
    for (fault, host, error) in [
        (Fault::None, "b", ""),
        (Fault::Status("a Status", 404), "a", "upgrade it first"),
        (Fault::Status("b Status", 404), "a", "upgrade it first"),
        (Fault::Status("b Prepare", 500), "a", "No space"),
        (Fault::Status("a Read", 500), "a", "host a"),
        (Fault::Status("b Write", 500), "a", "No space"),
        (Fault::Status("b Seal", 500), "a", "No space"),
        (Fault::Status("a Depart", 500), "a", "host a"),
        (Fault::DamagedCopy, "a", "differs"),
        (Fault::RestoreOrdered, "a", "being restored"),
        (Fault::Reverting("a"), "a", ""),
        (Fault::LateUnmount(4), "b", ""),
        (Fault::Status("b Publish", 500), "b", ""),
        (Fault::LeaderLost("b Write"), "b", ""),
        (Fault::LeaderLost("b Seal"), "b", ""),
        (Fault::LeaderLost("b Publish"), "b", ""),
        (Fault::LeaderLost("a Retire"), "b", ""),
    ] {
        let (volume, requests) = runtime.block_on(run_move(runtime.env().clone(), fault)).unwrap();
        let context = format!("{fault:?}: {volume} {requests:?}");
        assert_eq!(meta::label(&volume, LOCAL_PV_NODE_LABEL), Some(host), "{context}");
        assert_eq!(volume_path(&volume), format!("/{host}/pvc-1"), "{context}");
        let affinity = node_affinity(&json!({ "metadata": { "name": host } }));
        assert_eq!(json::get(&volume, "spec.nodeAffinity"), &affinity, "{context}");
        assert_eq!(meta::annotation(&volume, HOLD_ANNOTATION), None, "{context}");
        assert!(!meta::finalizers(&volume).contains(&"kactor.dev/transfer"), "{context}");
        let reported = meta::annotation(&volume, MOVE_ERROR_ANNOTATION).unwrap_or_default();
        assert!(reported.contains(error) && reported.is_empty() == error.is_empty(), "{context}");
        let position = |step: &str| requests.iter().position(|it| it.starts_with(step));
        assert_eq!(position("a Retire").is_some(), host == "b", "{context}");
        assert!(position("b Publish") <= position("a Retire"), "{context}");
        let first = CopyIdentity::first(None, "pvc-1");
        assert_eq!(
            CopyIdentity::of(&volume).map(|it| it.outdates(&first)),
            (host == "b").then_some(true),
            "{context}"
        );
        assert!(position("b Discard").is_some(), "{context}");
    }
}

#[test]
fn the_volume_of_a_clone_is_deleted_if_its_host_has_left() {
    let runtime = HostRuntime::start();
    let run = run_move(runtime.env().clone(), Fault::CloneTargetLeft);
    let (volume, requests) = runtime.block_on(run).unwrap();
    assert!(meta::is_terminating(&volume) && requests.is_empty(), "{volume} {requests:?}");
    assert!(!meta::finalizers(&volume).contains(&"kactor.dev/transfer"), "{volume}");
}

#[test]
fn canceling_keeps_the_copy_if_the_old_host_has_left() {
    let runtime = HostRuntime::start();
    let run = run_move(runtime.env().clone(), Fault::Reverting("gone"));
    let (volume, requests) = runtime.block_on(run).unwrap();
    assert_eq!(meta::label(&volume, LOCAL_PV_NODE_LABEL), Some("b"), "{volume}");
    assert_eq!(meta::annotation(&volume, HOLD_ANNOTATION), None, "{volume}");
    assert_eq!(requests, ["b Publish", "b Discard"]);
}

#[test]
fn space_is_reserved_again_if_the_volume_has_grown() {
    let runtime = HostRuntime::start();
    for (fault, expected) in [(Fault::None, 1), (Fault::Growth, 2)] {
        let (_, requests) = runtime.block_on(run_move(runtime.env().clone(), fault)).unwrap();
        let early = requests.iter().take_while(|it| !it.starts_with("b Write"));
        assert_eq!(
            early.filter(|it| it.starts_with("b Prepare")).count(),
            expected,
            "{requests:?}"
        );
    }
}
