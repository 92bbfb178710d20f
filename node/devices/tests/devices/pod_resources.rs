//! Who has what, as a program hears it at the socket for pod resources.

use std::sync::Arc;

use async_trait::async_trait;
use kactor_devices::messages::Empty;
use kactor_devices::pod_resources::messages::{
    AllocatableResourcesResponse, ContainerDevices, GetPodResourcesRequest,
    GetPodResourcesResponse, ListPodResourcesResponse,
};
use kactor_devices::pod_resources::{Resident, ResidentContainer, Roster};
use kactor_drivers::CpuSet;
use kactor_plugins::Plugin;
use kactor_runtime::env::Lane;

use super::*;

const LIST: &str = "/v1.PodResourcesLister/List";
const WITHIN: Duration = Duration::from_secs(60);

struct Fixed(Result<Vec<Resident>, String>);

#[async_trait]
impl Roster for Fixed {
    async fn pods(&self) -> Result<Vec<Resident>, String> {
        self.0.clone()
    }

    fn cpus(&self) -> CpuSet {
        (1..4).collect()
    }
}

async fn listening(env: &Env, root: &Path, roster: Fixed) -> (Arc<Devices>, Plugin) {
    let devices = Arc::new(start(env, root, TIMES));
    env.spawn(Lane::Node, devices.clone().tell_pod_resources(env.clone(), Arc::new(roster)));
    let socket = root.join("pod-resources/kubelet.sock");
    while UnixStream::connect(&socket).await.is_err() {
        env.sleep(Duration::from_millis(10)).await;
    }
    (devices, Plugin::new(env.clone(), socket))
}

fn ids(devices: &[ContainerDevices]) -> Vec<String> {
    assert!(devices.iter().all(|it| it.resource_name == GPU));
    devices.iter().map(|it| it.device_ids.join("+")).collect()
}

#[test]
fn a_reader_hears_which_devices_processors_and_claims_each_container_has() {
    run(|env, root| async move {
        let text = |it: &str| it.to_owned();
        let (cpus, claims) = ((2..4).collect(), [text("gpu")].into());
        let containers = vec![
            ResidentContainer { name: text("main"), cpus, claims },
            ResidentContainer { name: text("plain"), ..ResidentContainer::default() },
        ];
        let pod = Resident { uid: text("p"), namespace: text("d"), name: text("web"), containers };
        let (devices, node) = listening(&env, &root, Fixed(Ok(vec![pod]))).await;
        let plugin = GpuPlugin::start(&env, &root, "a b c").await;
        offers(&devices, 3, 3).await;
        devices.stock.allocate("p", &needs(2)).await.unwrap();
        plugin.falls_ill("a");
        offers(&devices, 3, 2).await;
        start_driver(&env, &root).await.lock().unwrap().has_cdi = true;
        let (alias, drivers) = (text("gpu"), [text(DRIVER)].into());
        let claim =
            [Claim { alias, namespace: text("d"), name: text("c"), uid: text("u"), drivers }];
        while devices.claims.prepare("p", &claim).await.is_err() {
            env.sleep(Duration::from_millis(50)).await;
        }

        let all: ListPodResourcesResponse = node.call(LIST, &Empty {}, WITHIN).await.unwrap();
        let [pod] = all.pod_resources.as_slice() else { panic!("{all:?}") };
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
        assert_eq!(second.cdi_devices[0].name, format!("{DRIVER}/x=u-two"));

        let get = async |namespace: &str| {
            let asked =
                GetPodResourcesRequest { pod_name: text("web"), pod_namespace: text(namespace) };
            node.call::<GetPodResourcesResponse>("/v1.PodResourcesLister/Get", &asked, WITHIN).await
        };
        assert_eq!(get("d").await.unwrap().pod_resources.as_ref(), Some(pod));
        let why = get("other").await.unwrap_err().to_string();
        assert!(why.contains("pod web in namespace other not found"), "{why}");

        let method = "/v1.PodResourcesLister/GetAllocatableResources";
        let has: AllocatableResourcesResponse = node.call(method, &Empty {}, WITHIN).await.unwrap();
        assert_eq!((ids(&has.devices), has.cpu_ids), (vec![text("b"), text("c")], vec![1, 2, 3]));
    });
}

#[test]
fn a_node_that_does_not_know_its_pods_says_so_and_lists_none() {
    run(|env, root| async move {
        let (_, node) = listening(&env, &root, Fixed(Err("not yet".to_owned()))).await;
        for (method, cause) in
            [(LIST, "not yet"), ("/v1alpha1.PodResourcesLister/List", "unknown method")]
        {
            let why = node.call::<Empty>(method, &Empty {}, WITHIN).await.unwrap_err().to_string();
            assert!(why.contains(cause), "{why}");
        }
    });
}
