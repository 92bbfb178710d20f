//! Tests of the pod resources API, as a client of its socket.

use std::sync::Arc;

use async_trait::async_trait;
use kactor_devices::messages::Empty;
use kactor_devices::pod_resources::messages::{
    AllocatableResourcesResponse, ContainerDevices, GetPodResourcesRequest,
    GetPodResourcesResponse, ListPodResourcesResponse,
};
use kactor_devices::pod_resources::{ActiveContainer, ActivePod, ActivePodsError, PodsProvider};
use kactor_drivers::CpuSet;
use kactor_plugins::PluginClient;
use kactor_runtime::env::Executor;

use super::*;

const LIST: &str = "/v1.PodResourcesLister/List";
const CALL_TIMEOUT: Duration = Duration::from_secs(60);

struct FixedPods(Result<Vec<ActivePod>, ActivePodsError>);

#[async_trait]
impl PodsProvider for FixedPods {
    async fn pods(&self) -> Result<Vec<ActivePod>, ActivePodsError> {
        self.0.clone()
    }

    fn cpus(&self) -> CpuSet {
        (1..4).collect()
    }
}

async fn start_server(
    env: &Env,
    root: &Path,
    provider: FixedPods,
) -> (Arc<NodeDevices>, PluginClient) {
    let devices = Arc::new(start(env, root, TIMEOUTS));
    env.spawn(Executor::Node, devices.clone().serve_pod_resources(env.clone(), Arc::new(provider)));
    let socket = root.join("pod-resources/kubelet.sock");
    while UnixStream::connect(&socket).await.is_err() {
        env.sleep(Duration::from_millis(10)).await;
    }
    (devices, PluginClient::new(env.clone(), socket))
}

fn ids(devices: &[ContainerDevices]) -> Vec<String> {
    assert!(devices.iter().all(|it| it.resource_name == GPU));
    devices.iter().map(|it| it.device_ids.join("+")).collect()
}

#[test]
fn lists_devices_cpus_and_claims_of_each_container() {
    run(|env, root| async move {
        let text = |it: &str| it.to_owned();
        let (cpus, claims) = ((2..4).collect(), [text("gpu")].into());
        let containers = vec![
            ActiveContainer { name: text("main"), cpus, claims },
            ActiveContainer { name: text("plain"), ..ActiveContainer::default() },
        ];
        let pod = ActivePod { uid: text("p"), namespace: text("d"), name: text("web"), containers };
        let (devices, client) = start_server(&env, &root, FixedPods(Ok(vec![pod]))).await;
        let plugin = GpuPlugin::start(&env, &root, "a b c").await;
        wait_for_counts(&devices, 3, 3).await;
        devices.device_plugins.allocate("p", &requests(2)).await.unwrap();
        plugin.mark_unhealthy("a");
        wait_for_counts(&devices, 3, 2).await;
        start_driver(&env, &root).await.lock().has_cdi = true;
        let (pod_claim_name, drivers) = (text("gpu"), [text(DRIVER)].into());
        let claim = [AllocatedClaim {
            pod_claim_name,
            namespace: text("d"),
            name: text("c"),
            uid: text("u"),
            drivers,
        }];
        while devices.claims.prepare("p", &claim).await.is_err() {
            env.sleep(Duration::from_millis(50)).await;
        }

        let response: ListPodResourcesResponse =
            client.call(LIST, &Empty {}, CALL_TIMEOUT).await.unwrap();
        let [pod] = response.pod_resources.as_slice() else { panic!("{response:?}") };
        let [main, plain] = pod.containers.as_slice() else { panic!("{pod:?}") };
        assert_eq!((pod.namespace.as_str(), pod.name.as_str()), ("d", "web"));
        assert_eq!((ids(&main.devices), &main.cpu_ids), (vec![text("b"), text("c")], &vec![2, 3]));
        assert!(plain.devices.is_empty() && plain.dynamic_resources.is_empty());
        let (claim, second) =
            (&main.dynamic_resources[0], &main.dynamic_resources[0].claim_resources[1]);
        assert_eq!((claim.claim_namespace.as_str(), claim.claim_name.as_str()), ("d", "c"));
        assert_eq!(
            [&second.driver_name, &second.pool_name, &second.device_name],
            [DRIVER, "pool", "two"]
        );
        assert_eq!(second.share_id.as_deref(), Some("share-two"));
        assert_eq!(second.cdi_devices[0].name, format!("{DRIVER}/x=u-two"));

        let get = async |namespace: &str| {
            let request =
                GetPodResourcesRequest { pod_name: text("web"), pod_namespace: text(namespace) };
            client
                .call::<GetPodResourcesResponse>(
                    "/v1.PodResourcesLister/Get",
                    &request,
                    CALL_TIMEOUT,
                )
                .await
        };
        assert_eq!(get("d").await.unwrap().pod_resources.as_ref(), Some(pod));
        let error = get("other").await.unwrap_err().to_string();
        assert!(error.contains("pod web in namespace other not found"), "{error}");

        let method = "/v1.PodResourcesLister/GetAllocatableResources";
        let allocatable: AllocatableResourcesResponse =
            client.call(method, &Empty {}, CALL_TIMEOUT).await.unwrap();
        assert_eq!(
            (ids(&allocatable.devices), allocatable.cpu_ids),
            (vec![text("b"), text("c")], vec![1, 2, 3])
        );
    });
}

#[test]
fn returns_error_when_pods_are_unknown() {
    run(|env, root| async move {
        let (_, client) =
            start_server(&env, &root, FixedPods(Err(ActivePodsError::NotSynced))).await;
        for (method, cause) in
            [(LIST, "has not synced"), ("/v1alpha1.PodResourcesLister/List", "unknown method")]
        {
            let error = client
                .call::<Empty>(method, &Empty {}, CALL_TIMEOUT)
                .await
                .unwrap_err()
                .to_string();
            assert!(error.contains(cause), "{error}");
        }
    });
}
