//! The kubelet's pod resources API (`v1.PodResourcesLister`), which reports each container's devices and CPUs to
//! metrics exporters and network plugins.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use kactor_drivers::CpuSet;
use kactor_plugins::{GrpcCode, GrpcResponse, clear_sockets_and_bind, serve_async};
use kactor_runtime::env::Env;
use kactor_runtime::prelude::Rejection;
use kactor_runtime::report;

use self::messages::{
    AllocatableResourcesResponse, ContainerDevices, ContainerResources, GetPodResourcesRequest,
    GetPodResourcesResponse, ListPodResourcesResponse, PodResources,
};
use crate::NodeDevices;
use crate::messages::Empty;

pub mod messages;

pub(crate) const DIRECTORY: &str = "pod-resources";
const SOCKET: &str = "kubelet.sock";
/// Delay before retrying to bind the socket.
const LISTEN_RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// The information that comes from the node agent.
#[async_trait]
pub trait PodsProvider: Send + Sync {
    /// Returns the node's pods that have not terminated.
    async fn pods(&self) -> Result<Vec<ActivePod>, ActivePodsError>;
    /// Returns the CPUs available for exclusive allocation, including those already allocated.
    fn cpus(&self) -> CpuSet;
}

/// Why the node agent cannot list the node's pods.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ActivePodsError {
    #[error("the node agent is starting; try again")]
    Starting,
    #[error("the node agent is not responding: {0}")]
    NoReply(#[source] Rejection),
    #[error("the node has not synced its pods from the API server yet; try again")]
    NotSynced,
}

/// A pod on this node that has not terminated.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ActivePod {
    pub uid: String,
    pub namespace: String,
    pub name: String,
    /// Sidecars, then regular containers. Other init containers are omitted because their resources are reused.
    pub containers: Vec<ActiveContainer>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ActiveContainer {
    pub name: String,
    /// The container's exclusive CPUs.
    pub cpus: CpuSet,
    /// The names that the pod spec gives the container's claims.
    pub claims: BTreeSet<String>,
}

impl NodeDevices {
    /// Serves `pod-resources/kubelet.sock` until the future is dropped. If a kubelet already serves it, waits until the
    /// socket is free.
    pub async fn serve_pod_resources(self: Arc<Self>, env: Env, provider: Arc<dyn PodsProvider>) {
        report::waits_for("its socket");
        let mut last_error = String::new();
        loop {
            match clear_sockets_and_bind(&self.pod_resources_dir, SOCKET).await {
                Ok(listener) => {
                    let (devices, provider) = (self.clone(), provider.clone());
                    let handler = move |method: String, request| {
                        let (devices, provider) = (devices.clone(), provider.clone());
                        async move { devices.handle_request(&*provider, &method, request).await }
                    };
                    serve_async(env.clone(), listener, handler).await;
                }
                Err(error) => {
                    let (dir, cause) = (self.pod_resources_dir.display(), error.to_string());
                    if last_error != cause {
                        tracing::warn!(%dir, cause, "failed to serve the pod resources API; will retry");
                    }
                    report::error("failed to listen", &cause);
                    last_error = cause;
                }
            }
            env.sleep(LISTEN_RETRY_INTERVAL).await;
        }
    }

    async fn handle_request(
        &self,
        provider: &dyn PodsProvider,
        method: &str,
        request: Bytes,
    ) -> GrpcResponse {
        let pods =
            async || provider.pods().await.map_err(|it| (GrpcCode::UNAVAILABLE, it.to_string()));
        match method {
            "/v1.PodResourcesLister/List" => {
                let pods = pods().await;
                GrpcResponse::unary(request, |_: Empty| {
                    let pod_resources = pods?.iter().map(|it| self.resources_of_pod(it)).collect();
                    Ok(ListPodResourcesResponse { pod_resources })
                })
            }
            "/v1.PodResourcesLister/Get" => {
                let pods = pods().await;
                GrpcResponse::unary(request, |get_request: GetPodResourcesRequest| {
                    let (name, namespace) = (&get_request.pod_name, &get_request.pod_namespace);
                    let mut pods = pods?.into_iter();
                    let pod = pods.find(|it| it.name == *name && it.namespace == *namespace);
                    let pod = pod.ok_or_else(|| {
                        (
                            GrpcCode::UNKNOWN,
                            format!("pod {name} in namespace {namespace} not found"),
                        )
                    })?;
                    Ok(GetPodResourcesResponse { pod_resources: Some(self.resources_of_pod(&pod)) })
                })
            }
            "/v1.PodResourcesLister/GetAllocatableResources" => {
                GrpcResponse::unary(request, |_: Empty| {
                    let devices = entry_per_device(self.device_plugins.healthy_devices());
                    Ok(AllocatableResourcesResponse { devices, cpu_ids: cpu_ids(&provider.cpus()) })
                })
            }
            other => GrpcResponse::unimplemented(other),
        }
    }

    fn resources_of_pod(&self, pod: &ActivePod) -> PodResources {
        let containers = pod.containers.iter().map(|it| ContainerResources {
            name: it.name.clone(),
            devices: entry_per_device(self.device_plugins.container_devices(&pod.uid, &it.name)),
            cpu_ids: cpu_ids(&it.cpus),
            dynamic_resources: self.claims.dynamic_resources(&pod.uid, &it.claims),
        });
        let (name, namespace) = (pod.name.clone(), pod.namespace.clone());
        PodResources { name, namespace, containers: containers.collect() }
    }
}

/// Builds one entry per device, as the kubelet does, because clients rely on that.
fn entry_per_device(devices: Vec<(String, String)>) -> Vec<ContainerDevices> {
    let entry = |(resource_name, id)| ContainerDevices { resource_name, device_ids: vec![id] };
    devices.into_iter().map(entry).collect()
}

fn cpu_ids(cpus: &CpuSet) -> Vec<i64> {
    cpus.iter().map(i64::from).collect()
}
