//! The agent's word to whoever asks for pod resources: which pods are here, and which processors are theirs.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use kactor_devices::pod_resources::{Resident, ResidentContainer, Roster};
use kactor_drivers::CpuSet;
use kactor_protocol::node::Feed;
use kactor_runtime::env::Lane;
use kactor_runtime::prelude::*;

use super::AgentActor;
use crate::cpu_policy::Own;
use crate::perform::Host;
use crate::processors;
use crate::spec::Pod;

const ANSWER_MAX: Duration = Duration::from_secs(5);

/// Has the node's devices answer for the agent of this name, in all of its lives.
pub(crate) fn tell_pod_resources(system: &ActorSystem, agent: &str, host: &Host) {
    let Some(devices) = host.devices.clone() else { return };
    let cpus = processors::rules(host).map(|it| it.for_pods()).unwrap_or_default();
    let roster = Arc::new(AgentRoster { system: system.clone(), agent: agent.to_owned(), cpus });
    system.env().spawn(Lane::Node, devices.tell_pod_resources(host.env.clone(), roster));
}

pub(super) struct AgentRoster {
    pub system: ActorSystem,
    pub agent: String,
    pub cpus: CpuSet,
}

#[async_trait]
impl Roster for AgentRoster {
    async fn pods(&self) -> Result<Vec<Resident>, String> {
        let agent = self.system.find::<AgentActor>(&self.agent);
        let agent = agent.ok_or("the node's agent is starting; try again")?;
        let answer = agent.ask(ListResidents, self.system.deadline(ANSWER_MAX)).await;
        let answer = answer.map_err(|it| format!("the node's agent does not answer: {it}"))?;
        answer.ok_or_else(|| "the node has not got its pods from the API yet; try again".to_owned())
    }

    fn cpus(&self) -> CpuSet {
        self.cpus.clone()
    }
}

/// Which pods of this node have not ended? `None` while the API has not named all: a part would be taken for the whole.
#[derive(Debug, Clone, Copy)]
struct ListResidents;

impl Letter for ListResidents {
    type Reply = Option<Vec<Resident>>;
    const NAME: &'static str = "ListResidents";
    const OVERLOAD: Overload = Overload::Shed;
}

impl Handler<Ask<ListResidents>> for AgentActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<ListResidents>, _: &mut Context<Self>) {
        let knows_all = self.feeds.get(&Feed::Pods).is_some_and(|it| it.is_complete());
        let given = self.host.processors.given();
        let pods = self.others("").into_iter().map(|it| resident(it, given.get(&it.metadata.uid)));
        ask.reply.reply(knows_all.then(|| pods.collect()));
    }
}

fn resident(pod: &Pod, own: Option<&Own>) -> Resident {
    let sidecars = pod.spec.init_containers.iter().filter(|it| it.is_sidecar());
    let containers = sidecars.chain(&pod.spec.containers).map(|it| ResidentContainer {
        name: it.name.clone(),
        cpus: own.and_then(|own| own.get(&it.name)).cloned().unwrap_or_default(),
        claims: it.resources.claims.iter().map(|it| it.name.clone()).collect(),
    });
    let meta = &pod.metadata;
    Resident {
        uid: meta.uid.clone(),
        namespace: meta.namespace.clone(),
        name: meta.name.clone(),
        containers: containers.collect(),
    }
}
