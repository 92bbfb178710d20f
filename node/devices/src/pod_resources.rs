//! The kubelet's socket for pod resources (`v1.PodResourcesLister`): who has which devices and processors, for exporters of
//! metrics and for network plugins.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use kactor_drivers::CpuSet;
use kactor_plugins::{Answered, Code, listen_anew, serve_later};
use kactor_runtime::env::Env;

use self::messages::{
    AllocatableResourcesResponse, ContainerDevices, ContainerResources, GetPodResourcesRequest,
    GetPodResourcesResponse, ListPodResourcesResponse, PodResources,
};
use crate::Devices;
use crate::messages::Empty;

pub mod messages;

pub(crate) const FOLDER: &str = "pod-resources";
const SOCKET: &str = "kubelet.sock";
/// Wait before the folder is tried again.
const FOLDER_AGAIN: Duration = Duration::from_secs(60);

/// What only the node's agent knows.
#[async_trait]
pub trait Roster: Send + Sync {
    /// The node's pods that have not ended, or why they are not known.
    async fn pods(&self) -> Result<Vec<Resident>, String>;
    /// Those that containers can get for themselves, also the ones that are taken.
    fn cpus(&self) -> CpuSet;
}

/// A pod of the node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Resident {
    pub uid: String,
    pub namespace: String,
    pub name: String,
    /// Sidecars, then the others: init containers that end have passed on what they had.
    pub containers: Vec<ResidentContainer>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ResidentContainer {
    pub name: String,
    /// Its own ones.
    pub cpus: CpuSet,
    /// As its pod calls them.
    pub claims: BTreeSet<String>,
}

impl Devices {
    /// Answers at `pod-resources/kubelet.sock` until it is dropped. Where a kubelet does that already, it waits for its turn.
    pub async fn tell_pod_resources(self: Arc<Self>, env: Env, roster: Arc<dyn Roster>) {
        let mut told = String::new();
        loop {
            match listen_anew(&self.pod_resources, SOCKET).await {
                Ok(listener) => {
                    let (devices, roster) = (self.clone(), roster.clone());
                    let answer = move |method: String, request| {
                        let (devices, roster) = (devices.clone(), roster.clone());
                        async move { devices.answer(&*roster, &method, request).await }
                    };
                    serve_later(env.clone(), listener, answer).await;
                }
                Err(error) => {
                    let (folder, why) = (self.pod_resources.display(), error.to_string());
                    if told != why {
                        tracing::warn!(%folder, why, "nobody can ask for pod resources; tried again");
                    }
                    told = why;
                }
            }
            env.sleep(FOLDER_AGAIN).await;
        }
    }

    async fn answer(&self, roster: &dyn Roster, method: &str, request: Bytes) -> Answered {
        let pods = async || roster.pods().await.map_err(|why| (Code::UNAVAILABLE, why));
        match method {
            "/v1.PodResourcesLister/List" => {
                let pods = pods().await;
                Answered::with(request, |_: Empty| {
                    let pod_resources = pods?.iter().map(|it| self.of_pod(it)).collect();
                    Ok(ListPodResourcesResponse { pod_resources })
                })
            }
            "/v1.PodResourcesLister/Get" => {
                let pods = pods().await;
                Answered::with(request, |asked: GetPodResourcesRequest| {
                    let (name, namespace) = (&asked.pod_name, &asked.pod_namespace);
                    let mut pods = pods?.into_iter();
                    let found = pods.find(|it| it.name == *name && it.namespace == *namespace);
                    let found = found.ok_or_else(|| {
                        (Code::UNKNOWN, format!("pod {name} in namespace {namespace} not found"))
                    })?;
                    Ok(GetPodResourcesResponse { pod_resources: Some(self.of_pod(&found)) })
                })
            }
            "/v1.PodResourcesLister/GetAllocatableResources" => {
                Answered::with(request, |_: Empty| {
                    let devices = one_by_one(self.stock.healthy());
                    Ok(AllocatableResourcesResponse { devices, cpu_ids: numbers(&roster.cpus()) })
                })
            }
            other => Answered::unknown(other),
        }
    }

    fn of_pod(&self, pod: &Resident) -> PodResources {
        let containers = pod.containers.iter().map(|it| ContainerResources {
            name: it.name.clone(),
            devices: one_by_one(self.stock.of(&pod.uid, &it.name)),
            cpu_ids: numbers(&it.cpus),
            dynamic_resources: self.claims.prepared(&pod.uid, &it.claims),
        });
        let (name, namespace) = (pod.name.clone(), pod.namespace.clone());
        PodResources { name, namespace, containers: containers.collect() }
    }
}

/// The kubelet has an entry for each device too, and readers count on it.
fn one_by_one(devices: Vec<(String, String)>) -> Vec<ContainerDevices> {
    let entry = |(resource_name, id)| ContainerDevices { resource_name, device_ids: vec![id] };
    devices.into_iter().map(entry).collect()
}

fn numbers(cpus: &CpuSet) -> Vec<i64> {
    cpus.iter().map(i64::from).collect()
}
