//! The agent's side of the PodResources API: the pods on this node and their exclusive CPUs.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use kactor_devices::pod_resources::{ActiveContainer, ActivePod, ActivePodsError, PodsProvider};
use kactor_drivers::CpuSet;
use kactor_pod::spec::{Container, Pod};
use kactor_protocol::node::NodeWatchKind;
use kactor_runtime::env::Executor;
use kactor_runtime::prelude::*;
use kactor_runtime::task::TaskSpec;

use super::AgentActor;
use crate::dependencies::AgentDependencies;
use crate::resources::cpu_policy::ExclusiveCpus;
use crate::resources::devices::EXTENDED_CLAIM_NAME;

const PUMP: TaskSpec =
    TaskSpec::new("pod-resources-api", Executor::Node, "serves the PodResources API");
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// Starts the PodResources API. It looks the agent up by name, so it survives agent restarts.
pub(crate) fn serve_pod_resources(system: &ActorSystem, agent: &str, deps: &AgentDependencies) {
    let Some(devices) = deps.devices.clone() else { return };
    let cpus =
        deps.kubelet_config.static_cpu_policy().map(|it| it.allocatable_cpus()).unwrap_or_default();
    let provider =
        Arc::new(AgentPodsProvider { system: system.clone(), agent: agent.to_owned(), cpus });
    let env = deps.env.clone();
    system.env().start_pump(PUMP, async move || {
        devices.clone().serve_pod_resources(env.clone(), provider.clone()).await;
    });
}

pub(super) struct AgentPodsProvider {
    pub system: ActorSystem,
    pub agent: String,
    pub cpus: CpuSet,
}

#[async_trait]
impl PodsProvider for AgentPodsProvider {
    async fn pods(&self) -> Result<Vec<ActivePod>, ActivePodsError> {
        let agent = self.system.find::<AgentActor>(&self.agent);
        let agent = agent.ok_or(ActivePodsError::Starting)?;
        let reply = agent.ask(ListActivePods, self.system.deadline(REPLY_TIMEOUT)).await;
        reply.map_err(ActivePodsError::NoReply)?.ok_or(ActivePodsError::NotSynced)
    }

    fn cpus(&self) -> CpuSet {
        self.cpus.clone()
    }
}

/// Requests the node's active pods. The reply is `None` until the pod watch has synced, because a partial list would
/// look complete.
#[derive(Debug, Clone, Copy)]
struct ListActivePods;

impl ActorMessage for ListActivePods {
    type Reply = Option<Vec<ActivePod>>;
    const NAME: &'static str = "ListActivePods";
    const OVERLOAD: OverloadPolicy = OverloadPolicy::Shed;
}

impl Handler<Ask<ListActivePods>> for AgentActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<ListActivePods>, _: &mut Context<Self>) {
        let pods_synced = self.watches.get(&NodeWatchKind::Pods).is_some_and(|it| it.is_complete());
        let assignments = self.deps.cpu_manager.assignments();
        let pods = self
            .other_active_pods("")
            .into_iter()
            .map(|it| pod_info(it, assignments.get(&it.metadata.uid)));
        ask.reply.reply(pods_synced.then(|| pods.collect()));
    }
}

fn claim_names<'a>(pod: &Pod, container: &'a Container) -> impl Iterator<Item = String> + use<'a> {
    let uses_extended_claim = !pod.extended_resource_requests(&container.name).is_empty();
    let names = container.resources.claims.iter().map(|it| it.name.clone());
    names.chain(uses_extended_claim.then(|| EXTENDED_CLAIM_NAME.to_owned()))
}

fn pod_info(pod: &Pod, exclusive_cpus: Option<&ExclusiveCpus>) -> ActivePod {
    let sidecars = pod.spec.init_containers.iter().filter(|it| it.is_sidecar());
    let containers = sidecars.chain(&pod.spec.containers).map(|it| ActiveContainer {
        name: it.name.clone(),
        cpus: exclusive_cpus
            .and_then(|exclusive_cpus| exclusive_cpus.get(&it.name))
            .cloned()
            .unwrap_or_default(),
        claims: claim_names(pod, it).collect(),
    });
    let meta = &pod.metadata;
    ActivePod {
        uid: meta.uid.clone(),
        namespace: meta.namespace.clone(),
        name: meta.name.clone(),
        containers: containers.collect(),
    }
}
