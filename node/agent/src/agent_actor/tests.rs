//! The agent and its pods' actors at work, with pods that pretend and a control plane that notes what it is told.

use std::sync::Mutex;

use async_trait::async_trait;
use kactor_drivers::hollow::HollowDriver;
use kactor_drivers::{ContainerState, Driver, SandboxId};
use kactor_protocol::node::{Begin, FeedPosition};
use kactor_protocol::{HostId, Incarnation, Revision};
use kactor_runtime::Delivery;
use kactor_runtime::env::{self, Env};

use super::*;
use crate::care::Care;
use crate::downward::NodeFacts;
use crate::perform::NodeConfig;
use crate::ports::ControlPlane;
use crate::start::{AGENT, NodeParts};

mod doubts;
mod going_down;
mod own_cpus;
mod own_status;
mod rounds;

/// Takes every write, and keeps it: the name of its object, or its resource where it has none yet. Writes wait while a test holds the lock.
/// Whoever asks for the node gets the last field.
#[derive(Default)]
struct Notes(Mutex<Vec<(String, Value)>>, tokio::sync::RwLock<()>, Mutex<Value>);

#[async_trait]
impl ControlPlane for Notes {
    async fn call(&self, call: CallApi) -> Result<ApiReply, Unanswered> {
        let _turn = self.1.read().await;
        if call.verb == ApiVerb::Get && call.target.resource == "nodes" {
            return Ok(ApiReply { code: 200, body: self.2.lock().unwrap().to_string().into() });
        }
        let body = serde_json::from_slice(&call.body).unwrap_or_default();
        self.0.lock().unwrap().push((call.target.name.unwrap_or(call.target.resource), body));
        Ok(ApiReply { code: 200, body: Bytes::new() })
    }
}

#[async_trait]
impl Session for Notes {
    async fn follow(&self, _: Follow) -> Result<Following, Unanswered> {
        Ok(Following::Anew)
    }

    fn host(&self) -> Option<HostId> {
        None
    }

    async fn beat(&self, _: Heartbeat) {}
}

/// One life of the node `n`.
struct Node {
    env: Env,
    system: ActorSystem,
    agent: ActorRef<AgentActor>,
    driver: Arc<HollowDriver>,
    notes: Arc<Notes>,
    revision: u64,
}

/// Runs a test on a machine with a driver of its own.
fn with_driver(test: impl AsyncFnOnce(Env, Arc<HollowDriver>)) {
    let machine = env::Machine::start();
    let driver = Arc::new(HollowDriver::new(machine.env().clone()));
    driver.set_pod_cidr("10.9.8.0/24").unwrap();
    machine.block_on(test(machine.env().clone(), driver)).unwrap();
}

/// A pod of one container `main`, with more fields of that and of its spec.
fn pod(name: &str, mut container: Value, mut spec: Value) -> Value {
    (container["name"], container["image"]) = (json!("main"), json!("i"));
    spec["containers"] = json!([container]);
    json!({ "metadata": { "namespace": "d", "name": name, "uid": name }, "spec": spec })
}

impl Node {
    /// It has these pods from the beginning.
    async fn start(env: &Env, driver: &Arc<HollowDriver>, care: Care, pods: &[Value]) -> Self {
        let mut node = Self::unfed(env, driver, care);
        let own = json!({ "metadata": { "name": "n", "uid": "n" }, "spec": { "podCIDR": "10.9.8.0/24" } });
        for (feed, objects) in [(Feed::Nodes, &[own][..]), (Feed::Pods, pods)] {
            node.feed(feed, Begin::Anew, objects).await;
            node.feed(feed, Begin::Complete, &[]).await;
        }
        node
    }

    /// It has heard of nothing yet.
    fn unfed(env: &Env, driver: &Arc<HollowDriver>, care: Care) -> Self {
        let name = HostId::new("n").unwrap();
        let system = ActorSystem::new(env.clone(), name, Incarnation(1), Delivery::Moved);
        let facts = NodeFacts {
            allocatable_cpu_milli: 64_000,
            allocatable_memory_bytes: 1 << 40,
            ..NodeFacts::default()
        };
        let config = NodeConfig {
            node_name: "n".to_owned(),
            domain: "cluster.local".to_owned(),
            pod_logs: "/nonexistent/logs".into(),
            host_resolver: Default::default(),
            facts,
            memory_bytes: 1 << 40,
        };
        let (parts, notes) = (NodeParts::pretending(driver.clone()), Arc::new(Notes::default()));
        let host = Host { care: Arc::new(care), ..parts.host(env, notes.clone(), config) };
        let (own, session) = ((system.clone(), AGENT.to_owned()), notes.clone());
        let machine = Arc::new(Machine { cpus: 12, ..Machine::default() });
        let make = move || {
            let network = parts.network.clone();
            AgentActor::new(host.clone(), own.clone(), session.clone(), network, machine.clone())
        };
        let agent = system.start(Child::new(AGENT, Lane::Node).mailbox(64), make).unwrap();
        let (env, driver) = (env.clone(), driver.clone());
        Self { env, system, agent, driver, notes, revision: 0 }
    }

    async fn feed(&mut self, feed: Feed, begin: Begin, objects: &[Value]) {
        self.revision += 1;
        let revision = Revision(self.revision);
        let change = |it: &Value| {
            let name = it["metadata"]["name"].as_str().unwrap();
            let object = Some(it.to_string().into());
            ObjectChange {
                namespace: "d".to_owned(),
                name: name.to_owned(),
                uid: name.into(),
                revision,
                object,
            }
        };
        let position = FeedPosition { incarnation: 1, revision };
        let batch =
            ObjectsChanged { feed, begin, position, changes: objects.iter().map(change).collect() };
        self.agent.ask(batch, self.system.deadline(Duration::from_secs(60))).await.unwrap();
    }

    async fn give(&mut self, pod: &Value) {
        self.feed(Feed::Pods, Begin::Continue, std::slice::from_ref(pod)).await;
    }

    /// The first status of an object that is so, and its place among all that was written.
    fn said(&self, name: &str, holds: impl Fn(&Value) -> bool) -> Option<(usize, Value)> {
        let notes = self.notes.0.lock().unwrap();
        let at = notes.iter().position(|(of, body)| of == name && holds(&body["status"]))?;
        Some((at, notes[at].1["status"].clone()))
    }

    async fn until<T>(&self, what: &str, look: impl AsyncFn() -> Option<T>) -> T {
        for _ in 0..6000 {
            if let Some(found) = look().await {
                return found;
            }
            self.env.sleep(Duration::from_millis(10)).await;
        }
        panic!("waited in vain for {what}: {:#?}", self.notes.0.lock().unwrap());
    }

    async fn reaches(&self, pod: &str, phase: &str) -> Value {
        self.until(phase, async || self.said(pod, |it| it["phase"] == phase)).await.1
    }

    /// The pod's container, if it runs.
    async fn running(&self, pod: &str) -> Option<kactor_drivers::ContainerSpec> {
        let found = self.driver.sandbox(&SandboxId(pod.to_owned())).await.ok()?.containers.pop()?;
        matches!(found.state, ContainerState::Running { .. }).then_some(found.spec)
    }
}

fn condition(status: &Value, kind: &str) -> Value {
    let mut all = status["conditions"].as_array().into_iter().flatten();
    all.find(|it| it["type"] == kind).cloned().unwrap_or_default()
}

#[test]
fn a_mount_that_insists_on_what_the_driver_cannot_do_keeps_its_container_waiting() {
    with_driver(async |env, driver| {
        let of = |name: &str, mode: &str| {
            let mount = json!({ "name": "v", "mountPath": "/v", "readOnly": true, "recursiveReadOnly": mode });
            let volumes = json!({ "volumes": [{ "name": "v", "emptyDir": {} }] });
            pod(name, json!({ "volumeMounts": [mount] }), volumes)
        };
        let pods = [of("insists", "Enabled"), of("asks", "IfPossible")];
        let node = Node::start(&env, &driver, Care::default(), &pods).await;
        node.reaches("asks", "Running").await;
        let waits = |it: &Value| it["containerStatuses"][0]["state"]["waiting"].clone();
        let is_refused = |it: &Value| waits(it)["reason"] == "CreateContainerConfigError";
        let (_, status) = node.until("a refusal", async || node.said("insists", is_refused)).await;
        assert!(waits(&status)["message"].as_str().unwrap().contains("recursive read-only"));
    });
}
