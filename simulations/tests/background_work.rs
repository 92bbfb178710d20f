//! A cluster's work goes on after any actor panics, and background work that keeps failing is reported.

#![allow(clippy::unwrap_used, reason = "tests report failures by panicking")]

use std::sync::Arc;
use std::time::Duration;

use http::Method;
use kactor_cluster::failure_reports_actor::remote_failures;
use kactor_controllers::load_balancer::{FIELD_MANAGER, OWNER_ANNOTATION, POOL_ANNOTATION};
use kactor_json::json;
use kactor_protocol::ActorName;
use kactor_protocol::inspection::{ActorReport, InspectionQuery, InspectionReply, ROWS_MAX};
use kactor_runtime::ActorSystem;
use kactor_simulations::cluster::{BucketFault, Consensus, SimInstruments, SimManifestDir};
use kactor_simulations::faults::FaultInjectable;
use kactor_simulations::{SimCluster, SimClusterSpec, SimWorld};
use kactor_snapshots::settings::BackupSetting;
use kactor_volume_ops::settings::SETTINGS_ANNOTATION;

use crate::full_cluster::{deployment, n_available, request_leader};

async fn inspect(system: &ActorSystem, actor: &ActorName) -> ActorReport {
    match system.query(InspectionQuery::Inspect { actor: actor.clone() }).await {
        InspectionReply::Inspect { report } => *report,
        other => panic!("{other:?}"),
    }
}

/// Takes the actors from the registry, so that a new one cannot be left out.
async fn panic_each_actor(world: &SimWorld, system: &ActorSystem) {
    let query = InspectionQuery::Actors { prefix: String::new(), limit: ROWS_MAX };
    let InspectionReply::Actors { mut actors } = system.query(query).await else { panic!() };
    actors.sort_by_key(|it| it.parent.is_none()); // A parent's panic replaces its children.
    for actor in &actors {
        // A request actor is not restarted by itself, but through its owner.
        let name = actor
            .parent
            .as_ref()
            .filter(|_| actor.kind == "Requests")
            .unwrap_or(&actor.address.name);
        let before = inspect(system, name).await.row;
        system.inject_panic(&actor.address.name);
        world.sleep(Duration::from_millis(300)).await;
        let after = inspect(system, name).await;
        assert!(after.row.restarts == before.restarts + 1 && after.state.is_some(), "{after:?}");
        assert!(
            before.kind != "Task" || after.row.handled > before.handled,
            "{name} was not activated"
        );
    }
}

#[test]
fn work_goes_on_after_each_actor_has_panicked() {
    SimWorld::run(1, |world| async move {
        let manifests = Arc::new(SimManifestDir::default());
        manifests.write("web.yaml", deployment(1));
        let instruments =
            SimInstruments { manifests: Some(manifests.clone()), ..Default::default() };
        let (bucket, spec) = (instruments.bucket.clone(), SimClusterSpec::new(1, 1));
        let cluster = SimCluster::start_with(world.clone(), &spec, instruments).await.unwrap();
        cluster.wait_until("the manifest is applied", || n_available(&cluster) == 1).await.unwrap();
        let leader = cluster.leader().unwrap();
        let systems = [cluster.worker_hosts()[0].system().unwrap(), leader.system().unwrap()];
        for system in &systems {
            panic_each_actor(&world, system).await;
        }

        bucket.lock().objects.clear();
        manifests.write("web.yaml", deployment(3));
        cluster
            .wait_until("the change is rolled out", || n_available(&cluster) == 3)
            .await
            .unwrap();
        manifests.remove("web.yaml");
        cluster
            .wait_until("the pods are gone", || leader.objects("", "pods").is_empty())
            .await
            .unwrap();
        world.sleep(Duration::from_secs(70)).await;
        assert!(!bucket.lock().objects.is_empty());
        assert_eq!(systems.map(|it| it.failing_actors()), [[], []]);
    });
}

#[test]
fn failing_bucket_is_reported_to_other_hosts_and_loses_no_snapshot() {
    SimWorld::run(2, |world| async move {
        let instruments = SimInstruments::default();
        let bucket = instruments.bucket.clone();
        let spec = SimClusterSpec { consensus: Consensus::Model, ..SimClusterSpec::new(3, 0) };
        let cluster = SimCluster::start_with(world.clone(), &spec, instruments).await.unwrap();
        let system = cluster.control_host("c1").unwrap().system().unwrap();
        for fault in [None, Some(BucketFault::DamagesUploads), Some(BucketFault::Unreachable), None]
        {
            bucket.lock().fault = fault;
            world.sleep(Duration::from_secs(140)).await;
            let reports = remote_failures(&system).await;
            assert_eq!(reports.len(), fault.map_or(0, |_| 2), "{reports:?}");
            assert!(
                reports.iter().all(|it| it.message.contains("actor snapshots has been failing"))
            );
            let n_intact = bucket.lock().objects.values().flatten().count();
            assert_eq!(n_intact, 3 * 2, "{fault:?}");
        }
    });
}

#[test]
fn hosts_follow_the_backup_flags_of_another_until_a_restore() {
    const RECIPIENT: &str = "age1x7v8gvxy50wg3s4qh7hpsq0f9t43ck69edhvmyhh0gw0ycr26uzqss92n0";
    SimWorld::run(3, |world| async move {
        let instruments = SimInstruments::default();
        let (bucket, flags) = (instruments.bucket.clone(), instruments.backup_flags.clone());
        flags.lock().extend(["c1", "c2", "c3"].map(|it| (it.to_owned(), Vec::new())));
        let spec = SimClusterSpec::new(3, 1);
        let cluster = SimCluster::start_with(world.clone(), &spec, instruments).await.unwrap();
        let (c1, c2) = (cluster.control_host("c1").unwrap(), cluster.control_host("c2").unwrap());
        let given = [
            BackupSetting::Bucket(Box::default()),
            BackupSetting::SnapshotSchedule("@every 5s".to_owned()),
            BackupSetting::Recipients(vec![RECIPIENT.to_owned()]),
        ];
        // The second start withdraws the recipients.
        for n_flags in [3, 2] {
            flags.lock().insert("c2".to_owned(), given[..n_flags].to_vec());
            c2.kill().await;
            c2.host().env().task_supervisor.arm_panic("backup-settings");
            c2.restart().await;
            bucket.lock().objects.clear();
            let suffix = if n_flags == 3 { ".age" } else { ".snapshot" };
            let has_uploaded = |host: &str| {
                bucket.lock().objects.keys().any(|it| it.contains(host) && it.ends_with(suffix))
            };
            let uploads =
                cluster.wait_until("both upload", || has_uploaded("-c1-") && has_uploaded("-c2-"));
            uploads.await.unwrap();
            assert!(!c2.host().env().task_supervisor.disarm_panic("backup-settings"));
            assert!(n_flags == 2 || bucket.lock().objects.keys().all(|it| it.ends_with(suffix)));
        }
        assert!(c1.objects("", "nodes")[0].to_string().contains(SETTINGS_ANNOTATION));

        cluster.save_snapshot();
        c2.crash().await;
        cluster.lose_power("c3").await;
        cluster.restore_snapshot("c1").await;
        let before = bucket.lock().objects.clone();
        c1.restart().await;
        cluster.wait_until("the restored host is ready", || c1.is_ready()).await.unwrap();
        world.sleep(Duration::from_secs(20)).await;
        assert_eq!(bucket.lock().objects, before);
    });
}

#[test]
fn worker_without_a_session_is_failing_until_the_control_host_returns() {
    SimWorld::run(4, |world| async move {
        let cluster = SimCluster::start(world.clone(), &SimClusterSpec::new(1, 1)).await.unwrap();
        let (leader, worker) =
            (cluster.leader().unwrap(), cluster.worker_hosts()[0].system().unwrap());
        leader.kill().await;
        let is_failing = || worker.failing_actors().iter().any(|it| it.actor.as_str() == "uplink");
        world.sleep(Duration::from_secs(50)).await;
        assert!(!is_failing());
        world.sleep(Duration::from_secs(60)).await;
        assert!(is_failing());
        leader.restart().await;
        cluster.wait_until("nothing fails", || worker.failing_actors().is_empty()).await.unwrap();
    });
}

/// Restarts the only control host, whose `task` must panic and then do its work.
async fn restart_with_panic(cluster: &SimCluster, task: &str, is_done: impl Fn() -> bool) {
    let host = cluster.control_host("c1").unwrap();
    cluster.world.sleep(Duration::from_secs(5)).await;
    assert!(!is_done(), "{task} has nothing to do");
    host.kill().await;
    host.host().env().task_supervisor.arm_panic(task);
    host.restart().await;
    cluster.wait_until("the work is done", || host.is_ready() && is_done()).await.unwrap();
    assert!(!host.host().env().task_supervisor.disarm_panic(task));
}

#[test]
fn load_balancer_tasks_do_their_work_after_a_panic() {
    const FINALIZER: &str = "service.kubernetes.io/load-balancer-cleanup";
    SimWorld::run(5, |world| async move {
        let instruments = SimInstruments {
            load_balancer_pool: Some("elsewhere".to_owned()),
            ..Default::default()
        };
        let cluster =
            SimCluster::start_with(world.clone(), &SimClusterSpec::new(1, 0), instruments)
                .await
                .unwrap();
        let host = cluster.control_host("c1").unwrap();
        let namespace = || host.object("", "namespaces", "", "kube-system");
        let has_pool = || {
            namespace()
                .is_some_and(|it| it["metadata"]["annotations"][POOL_ANNOTATION] == "elsewhere")
        };
        cluster.wait_until("the pool is stored", has_pool).await.unwrap();
        let mut cleared = namespace().unwrap();
        cleared["metadata"]["annotations"] = json!({});
        let path = "/api/v1/namespaces/kube-system";
        assert_eq!(request_leader(&cluster, Method::PUT, path, Some(&cleared)).await.code, 200);
        restart_with_panic(&cluster, "load-balancer-pool", has_pool).await;

        world.sleep(Duration::from_secs(5)).await;
        let service = json!({
            "metadata": {"name": "web", "finalizers": [FINALIZER]},
            "spec": {"type": "LoadBalancer", "ports": [{"port": 80}]},
        });
        let path = format!("/api/v1/namespaces/default/services?fieldManager={FIELD_MANAGER}");
        assert_eq!(request_leader(&cluster, Method::POST, &path, Some(&service)).await.code, 201);
        // The controller releases a Service that has the record.
        let is_recorded = || {
            let service = host.object("", "services", "default", "web").map(|it| it.to_string());
            service.is_some_and(|it| it.contains(OWNER_ANNOTATION) || !it.contains(FINALIZER))
        };
        restart_with_panic(&cluster, "load-balancer-owners", is_recorded).await;
    });
}

#[test]
fn event_expires_after_store_maintenance_has_panicked() {
    SimWorld::run(6, |world| async move {
        let spec = SimClusterSpec { consensus: Consensus::Model, ..SimClusterSpec::new(1, 0) };
        let cluster = SimCluster::start(world.clone(), &spec).await.unwrap();
        let leader = cluster.leader().unwrap();
        leader.host().env().panic_actors("store-maintenance").await;
        let event = json!({"metadata": {"name": "e"}, "involvedObject": {"namespace": "default"}});
        let path = "/api/v1/namespaces/default/events";
        assert_eq!(request_leader(&cluster, Method::POST, path, Some(&event)).await.code, 201);
        assert!(leader.object("", "events", "default", "e").is_some());
        world.sleep(Duration::from_secs(3700)).await;
        assert!(leader.object("", "events", "default", "e").is_none());
    });
}

#[test]
fn resolver_has_old_and_new_policies_after_a_panic() {
    SimWorld::run(7, |world| async move {
        let cluster = SimCluster::start(world.clone(), &SimClusterSpec::new(1, 0)).await.unwrap();
        let system = cluster.leader().unwrap().system().unwrap();
        let actor = ActorName::new("policy-resolver").unwrap();
        let path = "/apis/networking.k8s.io/v1/namespaces/default/networkpolicies";
        for nth in 1..=2_u64 {
            system.env().panic_actors(actor.as_str()).await;
            let name = format!("p{nth}");
            let policy = json!({"metadata": {"name": name}, "spec": {"podSelector": {}}});
            assert_eq!(request_leader(&cluster, Method::POST, path, Some(&policy)).await.code, 201);
            world.sleep(Duration::from_secs(2)).await;
            let state = inspect(&system, &actor).await.state.unwrap();
            let state: serde_json::Value = serde_json::from_str(&state).unwrap();
            assert_eq!(state["state"]["policies"].as_u64(), Some(nth));
        }
    });
}
