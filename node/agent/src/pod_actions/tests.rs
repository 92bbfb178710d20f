//! Tests of pod actions against a hollow node.

use std::sync::Arc;

use async_trait::async_trait;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use futures::StreamExt;
use kactor_devices::{NodeDevices, PluginTimeouts};
use kactor_drivers::hollow::HollowDriver;
use kactor_drivers::{Image, ImageConfig};
use kactor_images::PullKeyring;
use kactor_interfaces::{ControlPlaneClient, NoResponseError};
use kactor_json::Value;
use kactor_mounts::volume_spec::VolumeSource;
use kactor_pod::event::PodEvent;
use kactor_pod::references::FetchedObjects;
use kactor_pod::state_machine::{ActionTarget, ObservedPod};
use kactor_protocol::node::ApiReply;
use kactor_runtime::env::HostRuntime;
use parking_lot::Mutex;

use super::*;
use crate::images::ImageContext;
use crate::images::access::may_use_image;
use crate::node::host_addresses::HostAddresses;
use crate::node::node_config::NodeConfig;
use crate::start::NodeBackends;
use crate::volumes::host_volumes::HostVolumes;
use crate::volumes::setup::refresh_volumes;

/// Returns 404 for every object and records the requested names.
#[derive(Default)]
struct EmptyApi(Mutex<Vec<Option<String>>>);

#[async_trait]
impl ControlPlaneClient for EmptyApi {
    async fn call(&self, call: CallApi) -> Result<ApiReply, NoResponseError> {
        self.0.lock().push(call.target.name);
        Ok(ApiReply { code: 404, body: bytes::Bytes::new() })
    }
}

/// An unreachable control plane.
struct UnreachableApi;

#[async_trait]
impl ControlPlaneClient for UnreachableApi {
    async fn call(&self, _: CallApi) -> Result<ApiReply, NoResponseError> {
        Err(NoResponseError { message: "connection refused".to_owned() })
    }
}

/// Returns a pull secret for any name, each with a different password.
struct PullSecretApi;

fn pull_secret(name: &str) -> Value {
    let config = json!({"auths": {"r.io": {"username": "u", "password": name}}}).to_string();
    json!({
        "metadata": {"namespace": "d", "name": name, "uid": name},
        "type": "kubernetes.io/dockerconfigjson",
        "data": {".dockerconfigjson": BASE64.encode(config)},
    })
}

#[async_trait]
impl ControlPlaneClient for PullSecretApi {
    async fn call(&self, call: CallApi) -> Result<ApiReply, NoResponseError> {
        let secret = pull_secret(&call.target.name.unwrap_or_default());
        Ok(ApiReply { code: 200, body: secret.to_string().into() })
    }
}

pub(crate) fn test_dependencies(
    runtime: &HostRuntime,
    api: Arc<dyn ControlPlaneClient>,
) -> AgentDependencies {
    let config = NodeConfig {
        node_name: "n".to_owned(),
        cluster_domain: "cluster.local".to_owned(),
        pod_logs_dir: PathBuf::new(),
        host_resolver: ResolvConf::default(),
        node_values: NodeValues::default(),
        memory_bytes: 0,
    };
    let driver = Arc::new(HollowDriver::new(runtime.env().clone()));
    NodeBackends::with_hollow_driver(driver).agent_dependencies(runtime.env(), api, config)
}

#[test]
fn downward_api_reports_pod_and_host_addresses() {
    let runtime = HostRuntime::start();
    let mut deps = test_dependencies(&runtime, Arc::new(EmptyApi::default()));
    deps.addresses = HostAddresses::fixed(vec!["192.0.2.1".to_owned()]);
    let sandbox =
        ObservedSandbox::Ready { id: "s".to_owned(), addresses: vec!["10.0.0.9".to_owned()] };
    let observed = ObservedPod { sandbox, ..ObservedPod::default() };
    for (spec, expected) in [("", "10.0.0.9"), (r#","hostNetwork":true"#, "192.0.2.1")] {
        let text = format!(r#"{{"metadata":{{"uid":"u"}},"spec":{{"containers":[]{spec}}}}}"#);
        let pod = kactor_pod::spec::parse(text.as_bytes()).unwrap();
        let values = node_values(&deps.config, &deps.addresses, &pod, &observed);
        assert_eq!(
            (values.pod_addresses, values.host_addresses),
            (vec![expected.to_owned()], vec!["192.0.2.1".to_owned()])
        );
    }
}

#[test]
fn missing_config_map_does_not_block_other_volumes() {
    let runtime = HostRuntime::start();
    let deps = test_dependencies(&runtime, Arc::new(EmptyApi::default()));
    let pod = kactor_pod::spec::parse(
        br#"{"metadata":{"name":"web","namespace":"d","uid":"u"},"spec":{"containers":[{"name":"c",
        "volumeMounts":[{"name":"a","mountPath":"/a"},{"name":"b","mountPath":"/b"}]}],
        "volumes":[{"name":"a","configMap":{"name":"missing"}},{"name":"b","emptyDir":{}}]}}"#,
    )
    .unwrap();
    let work = async move {
        let observed = ObservedPod::default();
        let resync = sync_volumes(&deps.volume_context(), &pod, None, &observed).await;
        (resync, mount_all(&deps.volume_context(), &pod, &observed).await)
    };
    let (resync, first_mount) = runtime.block_on(work).unwrap();
    let reason = "MountVolume.SetUp failed for volume \"a\" : configmap \"missing\" not found";
    let (paths, first_error) = resync.unwrap();
    assert_eq!(paths.into_keys().collect::<Vec<_>>(), ["a", "b"]);
    assert_eq!(first_error.unwrap().to_string(), reason);
    assert_eq!(first_mount.unwrap_err().to_string(), reason);
}

/// Volume `a` is a PVC, and `b` is an optional Secret.
fn pod_with_pvc() -> Pod {
    kactor_pod::spec::parse(
        br#"{"metadata":{"name":"web","namespace":"d","uid":"u"},"spec":{"containers":[{"name":"c",
        "volumeMounts":[{"name":"a","mountPath":"/a"},{"name":"b","mountPath":"/b"}]}],
        "volumes":[{"name":"a","persistentVolumeClaim":{"claimName":"claim"}},
        {"name":"b","secret":{"secretName":"optional-secret","optional":true}}]}}"#,
    )
    .unwrap()
}

#[test]
fn refresh_does_not_read_pvc() {
    let runtime = HostRuntime::start();
    let api = Arc::new(EmptyApi::default());
    let deps = test_dependencies(&runtime, api.clone());
    let work = async move {
        refresh_volumes(&deps.volume_context(), &pod_with_pvc(), &ObservedPod::default()).await
    };
    runtime.block_on(work).unwrap().unwrap();
    assert_eq!(*api.0.lock(), [Some("optional-secret".to_owned())]);
}

#[test]
fn restart_reuses_volumes_while_api_is_unreachable() {
    let runtime = HostRuntime::start();
    let deps = test_dependencies(&runtime, Arc::new(UnreachableApi));
    let local_dir =
        VolumeSource::LocalDir { volume: kactor_mounts::local_dir::LocalVolume::named("pvc-1") };
    let claims = [("a".to_owned(), local_dir)].into();
    let observed = ObservedPod { pvc_sources: claims, ..ObservedPod::default() };
    let work =
        async move { sync_volumes(&deps.volume_context(), &pod_with_pvc(), None, &observed).await };
    let (paths, first_error) = runtime.block_on(work).unwrap().unwrap();
    assert_eq!(paths.into_keys().collect::<Vec<_>>(), ["a", "b"]);
    assert!(first_error.is_some());
}

#[test]
fn pulls_image_volume_with_container_image() {
    let runtime = HostRuntime::start();
    let api = Arc::new(EmptyApi::default());
    let deps = test_dependencies(&runtime, api.clone());
    let pod = kactor_pod::spec::parse(
        br#"{"metadata":{"name":"web","namespace":"d","uid":"u"},"spec":{
        "imagePullSecrets":[{"name":"pull-secret"}],
        "volumes":[{"name":"v","image":{"reference":"r.io/data:1","pullPolicy":"Always"}},
        {"name":"unused","image":{"reference":"r.io/other:1","pullPolicy":"Always"}}],
        "containers":[{"name":"a","image":"r.io/app:1","imagePullPolicy":"Always",
        "volumeMounts":[{"name":"v","mountPath":"/v"}]}]}}"#,
    );
    let task = ActionTask {
        pod: Arc::new(pod.unwrap()),
        observed: ObservedPod::default(),
        action: PodSyncAction::EnsureImage { container: "a".to_owned() },
        kill_at: None,
    };
    let (events, _receiver) = ActionEventSender::channel(&ActionTarget::Container("a".to_owned()));
    let outcome = runtime.block_on(async move {
        let outcome = perform_action(&deps, &task, events).await;
        let (mut events, _receiver) =
            ActionEventSender::channel(&ActionTarget::Container("a".to_owned()));
        let offline = ImageContext { is_offline: true, ..deps.image_context() };
        image_volumes::ensure(&offline, &task.pod, outcome, &mut events).await
    });
    assert_eq!(outcome.unwrap(), ActionOutcome::ImageReady { container: "a".to_owned() });
    // Each pull fetches the secret: one for the container, one for its image volume, and none offline.
    assert_eq!(*api.0.lock(), vec![Some("pull-secret".to_owned()); 2]);
}

#[test]
fn warns_about_missing_pull_secret_and_skips_unnamed_ones() {
    let runtime = HostRuntime::start();
    let api = Arc::new(EmptyApi::default());
    let deps = test_dependencies(&runtime, api.clone());
    let pod = kactor_pod::spec::parse(
        br#"{"metadata":{"name":"web","namespace":"d","uid":"u"},"spec":{
        "imagePullSecrets":[{"name":""},{},{"name":"missing"}],
        "containers":[{"name":"a","image":"r.io/app:1","imagePullPolicy":"Always"}]}}"#,
    );
    let task = ActionTask {
        pod: Arc::new(pod.unwrap()),
        observed: ObservedPod::default(),
        action: PodSyncAction::EnsureImage { container: "a".to_owned() },
        kill_at: None,
    };
    let (events, receiver) = ActionEventSender::channel(&ActionTarget::Container("a".to_owned()));
    let outcome = runtime.block_on(async move { perform_action(&deps, &task, events).await });
    let events: Vec<PodEvent> = futures::executor::block_on(receiver.collect());
    assert_eq!(outcome.unwrap(), ActionOutcome::ImageReady { container: "a".to_owned() });
    assert_eq!(*api.0.lock(), [Some("missing".to_owned())]);
    let warning_event = events.iter().find(|it| !it.is_normal).unwrap();
    assert_eq!(warning_event.reason, "FailedToRetrieveImagePullSecret");
    assert!(warning_event.message.contains("(missing)"), "{}", warning_event.message);
}

#[test]
fn delete_pod_removes_volumes_left_from_before_restart() {
    let runtime = HostRuntime::start();
    let mut deps = test_dependencies(&runtime, Arc::new(EmptyApi::default()));
    let root = tempfile::tempdir().unwrap();
    deps.volumes = Arc::new(HostVolumes::new(runtime.env().clone(), root.path().to_owned()));
    let leftover = root.path().join("pods/u/volumes/kubernetes.io~empty-dir/b");
    std::fs::create_dir_all(&leftover).unwrap();
    let task = ActionTask {
        pod: Arc::new(pod_with_pvc()),
        observed: ObservedPod::default(),
        action: PodSyncAction::DeletePod,
        kill_at: None,
    };
    let (events, _receiver) = ActionEventSender::channel(&ActionTarget::Object);
    let outcome = runtime.block_on(async move { perform_action(&deps, &task, events).await });
    assert_eq!(outcome.unwrap(), ActionOutcome::PodDeleted);
    assert!(!root.path().join("pods/u").exists());
}

#[test]
fn image_pulled_with_secret_requires_that_secret() {
    const IMAGE: &str = "r.io/app:1";
    let runtime = HostRuntime::start();
    let deps = test_dependencies(&runtime, Arc::new(PullSecretApi));
    let image = Image {
        id: "sha256:1".to_owned(),
        tags: vec![IMAGE.to_owned()],
        digests: vec!["r.io/app@sha256:2".to_owned()],
        size_bytes: 1,
        config: ImageConfig::default(),
    };
    let credentials = PullKeyring::new(&[pull_secret("key")]).find(IMAGE).remove(0).credentials;
    deps.pull_records
        .begin_pull(IMAGE)
        .unwrap()
        .record_success(&image, credentials.as_ref())
        .unwrap();
    for (secrets, expected) in [
        ("", false),
        (r#"{"name":"key"}"#, true),
        (r#"{"name":"other"}"#, false),
        (r#"{"name":"other"},{"name":"key"}"#, true),
    ] {
        let text = format!(
            r#"{{"metadata":{{"name":"web","namespace":"d","uid":"u"}},
            "spec":{{"containers":[],"imagePullSecrets":[{secrets}]}}}}"#
        );
        let pod = kactor_pod::spec::parse(text.as_bytes()).unwrap();
        let (deps, image) = (deps.clone(), image.clone());
        let work = async move { may_use_image(&deps.image_context(), &pod, IMAGE, &image).await };
        assert_eq!(runtime.block_on(work).unwrap(), expected, "{secrets}");
    }
}

/// Returns a node whose `devices.json` has these allocations, and a pod that requests one device.
fn node_with_devices(
    runtime: &HostRuntime,
    dir: &std::path::Path,
    allocations: &str,
) -> (AgentDependencies, Pod) {
    let checkpoint = format!(r#"{{"resources":["x.io/gpu"],"given":[{allocations}]}}"#);
    std::fs::write(dir.join("devices.json"), checkpoint).unwrap();
    let node_devices =
        NodeDevices::start(runtime.env(), dir, dir, PluginTimeouts::default()).unwrap();
    let mut deps = test_dependencies(runtime, Arc::new(EmptyApi::default()));
    deps.devices = Some(Arc::new(node_devices));
    let pod = br#"{"metadata":{"uid":"u"},"spec":{"containers":[
        {"name":"c","resources":{"limits":{"x.io/gpu":"1"}}}]}}"#;
    (deps, kactor_pod::spec::parse(pod).unwrap())
}

#[test]
fn failed_write_of_device_allocations_does_not_reject_the_pod() {
    let (runtime, dir) = (HostRuntime::start(), tempfile::tempdir().unwrap());
    let reserved =
        r#"{"pod":"u","container":"c","resource":"x.io/gpu","ids":["1"],"equipment":null}"#;
    let (deps, pod) = node_with_devices(&runtime, dir.path(), reserved);
    std::fs::create_dir(dir.path().join("devices.json.new")).unwrap();
    let work = async move { devices::allocate(&deps.device_context(), &pod).await };
    let outcome = runtime.block_on(work).unwrap().unwrap_err();
    assert!(matches!(outcome, ActionOutcome::SetupFailed { .. }), "{outcome}");
}

#[test]
fn container_does_not_start_without_its_devices() {
    let (runtime, dir) = (HostRuntime::start(), tempfile::tempdir().unwrap());
    let (deps, pod) = node_with_devices(&runtime, dir.path(), "");
    let work = async move {
        let id = kactor_drivers::ContainerId {
            sandbox: SandboxId("u".to_owned()),
            name: "c".to_owned(),
            attempt: 1,
        };
        let mut spec = kactor_drivers::ContainerSpec::new(id, "i", "/log");
        let (ctx, container) = (deps.device_context(), &pod.spec.containers[0]);
        let error =
            devices::add_container_devices(&ctx, &pod, container, &mut spec).await.unwrap_err();
        failure_cause::of_prepare_error(&pod, &PrepareError::from(error))
    };
    assert_eq!(runtime.block_on(work).unwrap(), FailureCause::Node);
}

#[test]
fn file_key_ref_reads_only_inside_volume() {
    let (runtime, root) = (HostRuntime::start(), tempfile::tempdir().unwrap());
    let volume = root.path().join("volume");
    std::fs::create_dir(&volume).unwrap();
    std::fs::write(volume.join("env"), "K='inside'").unwrap();
    std::fs::write(volume.join("long"), vec![b'\n'; 2 << 20]).unwrap();
    std::fs::write(root.path().join("env"), "K='outside'").unwrap();
    std::os::unix::fs::symlink("../env", volume.join("link")).unwrap();
    let volumes = Arc::new(HostVolumes::new(runtime.env().clone(), root.path().to_owned()));
    let deps =
        AgentDependencies { volumes, ..test_dependencies(&runtime, Arc::new(UnreachableApi)) };
    let volume_dirs = [("v".to_owned(), volume)].into();
    for (path, key, optional, expected) in [
        ("env", "K", false, Ok("A=inside B=inside!")),
        ("/env", "K", false, Ok("A=inside B=inside!")),
        ("env", "L", true, Ok("B=$(A)!")),
        ("none", "K", true, Ok("B=$(A)!")),
        ("env", "L", false, Err("env A: file \"env\" of volume \"v\": no value for key \"L\"")),
        ("none", "K", false, Err("the file does not exist")),
        ("link", "K", true, Err("the path escapes the volume")),
        (".", "K", true, Err("not a regular file")),
        ("long", "K", true, Err("the file is larger than 1048576 bytes")),
    ] {
        let file_key_ref =
            json!({ "volumeName": "v", "path": path, "key": key, "optional": optional });
        let env = json!([{ "name": "A", "valueFrom": { "fileKeyRef": file_key_ref } }, { "name": "B", "value": "$(A)!" }]);
        let pod =
            json!({ "metadata": {}, "spec": { "containers": [{ "name": "a", "env": env }] } });
        let pod = kactor_pod::spec::parse(pod.to_string().as_bytes()).unwrap();
        let container = &pod.spec.containers[0];
        let read_result = runtime
            .block_on(env_files::read(deps.volumes.as_ref(), &pod, container, &volume_dirs))
            .unwrap();
        let actual = read_result.map(|file_keys| {
            let fetched = FetchedObjects { file_keys, ..FetchedObjects::default() };
            let resolver =
                PodReferences { pod: &pod, node: &deps.config.node_values, fetched: &fetched };
            let variables = environment(&pod, container, &[], &resolver).unwrap();
            variables.iter().map(|(name, it)| format!("{name}={it}")).collect::<Vec<_>>().join(" ")
        });
        match (actual, expected) {
            (Ok(actual), Ok(expected)) => assert_eq!(actual, expected, "{path}"),
            (Err(reason), Err(cause)) => assert!(reason.to_string().ends_with(cause), "{reason}"),
            (other, _) => panic!("{path}: {other:?}"),
        }
    }
}

#[test]
fn metrics_follow_mounts_and_runtime_calls() {
    let runtime = HostRuntime::start();
    let deps = test_dependencies(&runtime, Arc::new(EmptyApi::default()));
    let perform = |action, is_optional: bool, expected: &[&str]| {
        let mounts = ["a", "b"].map(|it| json!({ "name": it, "mountPath": format!("/{it}") }));
        let config_map = json!({ "name": "missing", "optional": is_optional });
        let pod = json!({ "metadata": { "name": "web", "namespace": "d", "uid": "u" }, "spec": {
            "containers": [{ "name": "main", "image": "i", "imagePullPolicy": "Always", "volumeMounts": mounts }],
            "volumes": [{ "name": "a", "emptyDir": {} }, { "name": "b", "configMap": config_map }],
        }});
        let pod = Arc::new(kactor_pod::spec::parse(pod.to_string().as_bytes()).unwrap());
        let task = ActionTask { pod, observed: ObservedPod::default(), action, kill_at: None };
        let (events, _receiver) =
            ActionEventSender::channel(&ActionTarget::Container("main".to_owned()));
        runtime.block_on(perform_action(&deps, &task, events)).unwrap();
        let page = deps.pod_metrics.render().replace("kubernetes.io/", "").replace('"', "");
        for line in expected {
            assert!(page.lines().any(|it| it.ends_with(line)), "{line}\nis not in\n{page}");
        }
        page
    };
    let failed = [
        "volume_manager_total_volumes{plugin_name=configmap,state=desired_state_of_world} 1",
        "volume_manager_total_volumes{plugin_name=configmap,state=actual_state_of_world} 0",
        "storage_operation_errors_total{operation_name=volume_mount,volume_plugin=configmap} 1",
    ];
    perform(PodSyncAction::MountVolumes, false, &failed);
    let mounted = [
        "volume_manager_total_volumes{plugin_name=configmap,state=actual_state_of_world} 1",
        "storage_operation_errors_total{operation_name=volume_mount,volume_plugin=empty-dir} 0",
    ];
    perform(PodSyncAction::MountVolumes, true, &mounted);
    let without_sandbox = [
        "kubelet_runtime_operations_total{operation_type=create_container} 1",
        "kubelet_runtime_operations_errors_total{operation_type=create_container} 1",
        "kubelet_runtime_operations_total{operation_type=start_container} 0",
    ];
    let start = PodSyncAction::Start { container: "main".to_owned(), attempt: 0 };
    perform(start, true, &without_sandbox);
    let pulled = [
        "kubelet_runtime_operations_duration_seconds_count{operation_type=pull_image} 1",
        "kubelet_runtime_operations_errors_total{operation_type=pull_image} 0",
    ];
    perform(PodSyncAction::EnsureImage { container: "main".to_owned() }, true, &pulled);
    let unmounted = [
        "_count{migrated=false,operation_name=volume_unmount,status=success,volume_plugin=empty-dir} 1",
    ];
    for action in [PodSyncAction::UnmountVolumes, PodSyncAction::DeletePod] {
        assert!(!perform(action, true, &unmounted).contains("volume_manager_total_volumes"));
    }
}
