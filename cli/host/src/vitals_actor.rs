//! The `vitals` actor, on every host. It tells `kactor status` on any host about this one's clock and disk.
//!
//! A leader with a frozen disk still commits through its followers, so nothing else would show it. Nothing is sent
//! until somebody asks. An idle cluster needs no test write, because the nodes' Leases are renewed every ten seconds.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use kactor_client::admin_api::problems::Problems;
use kactor_json::{Value, json};
use kactor_protocol::health::{GetVitals, HostVitals};
use kactor_protocol::{ActorAddress, ActorName, HostId, Incarnation};
use kactor_runtime::ActorStartError;
use kactor_runtime::env::{Env, Executor};
use kactor_runtime::prelude::*;
use kactor_transport::HostTransport;

const NAME: &str = "vitals";
/// Short, because a host that does not answer is reported elsewhere.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(750);
const HOSTS_MAX: usize = 64;

/// Returns how long the journal's current write has waited for the disk.
pub(crate) type SyncWaitFn = Arc<dyn Fn() -> Duration + Send + Sync>;

pub(crate) fn start(system: &ActorSystem, sync_wait: SyncWaitFn) -> Result<(), ActorStartError> {
    let env = system.env().clone();
    // Not `Control`, where an actor may be waiting for the frozen disk.
    let child = ChildSpec::new(NAME, Executor::Links).restart(SupervisionPolicy::PERSISTENT);
    let factory = move || VitalsActor { env: env.clone(), sync_wait: sync_wait.clone() };
    system.start(child, factory)?.accept_remote_asks::<GetVitals>();
    Ok(())
}

/// Checks this host and the connected ones, control hosts first.
pub(crate) async fn report(
    system: &ActorSystem,
    connections: &HostTransport,
    problems: &mut Problems,
) {
    let control_hosts = connections.peer_addresses().borrow().clone();
    let mut hosts: Vec<HostId> = connections.connected_hosts().borrow().iter().cloned().collect();
    hosts.sort_by_key(|it| !control_hosts.contains_key(it));
    hosts.truncate(HOSTS_MAX);
    // The API serves shortly before the actor starts.
    if system.find::<VitalsActor>(NAME).is_some() {
        hosts.insert(0, system.host().clone());
    }
    let requests: Vec<_> = hosts.into_iter().map(|it| fetch(system, it)).collect();
    let vitals: Vec<_> = join_all(requests).await.into_iter().flatten().collect();
    crate::vitals::push_problems(problems, system.host(), system.env().wall(), &vitals);
}

async fn fetch(system: &ActorSystem, host: HostId) -> Option<(HostId, HostVitals)> {
    let name = ActorName::new(NAME).expect("a valid actor name");
    let address = ActorAddress { host: host.clone(), name, incarnation: Incarnation(0) };
    let remote = system.remote_request_sender::<GetVitals>(address);
    let vitals = remote.ask(GetVitals {}, system.deadline(REQUEST_TIMEOUT)).await.ok()?;
    Some((host, vitals))
}

struct VitalsActor {
    env: Env,
    sync_wait: SyncWaitFn,
}

impl VitalsActor {
    fn sync_wait_ms(&self) -> u64 {
        u64::try_from((self.sync_wait)().as_millis()).unwrap_or(u64::MAX)
    }
}

impl Actor for VitalsActor {
    type Context = Context<Self>;
}

impl Handler<Ask<GetVitals>> for VitalsActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<GetVitals>, _: &mut Context<Self>) {
        ask.reply.reply(HostVitals { clock: self.env.wall(), sync_wait_ms: self.sync_wait_ms() });
    }
}

impl Inspect for VitalsActor {
    const KIND: &'static str = "Vitals";

    fn state(&self) -> Value {
        json!({ "syncWaitMs": self.sync_wait_ms() })
    }
}
