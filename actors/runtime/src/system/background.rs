//! Finds the actor system that supervises the tasks of an `Env`.
//!
//! Listeners, drivers and logs start before the host knows its name, and some processes are not hosts at all. Their
//! tasks run in a provisional system, whose registry the host's system takes over.

use std::any::TypeId;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use kactor_protocol::{HostId, Incarnation};
use parking_lot::Mutex;

use super::{ActorRegistry, ActorStartError, ActorSystem, ActorSystemInner, LocalDelivery};
use crate::cell::{ActorCell, ActorInstance, Inspect};
use crate::env::{Env, TaskHandle};
use crate::{ActorRef, ChildSpec};

/// Not a valid name of a Node, so no host has it.
const PROVISIONAL_HOST: &str = "-";

/// Refers to the newest actor system of an `Env`.
#[derive(Clone, Default)]
pub struct TaskSupervisor(Arc<SupervisorState>);

#[derive(Default)]
struct SupervisorState {
    system: Mutex<Weak<ActorSystemInner>>,
    armed_panics: Mutex<BTreeSet<String>>,
}

impl TaskSupervisor {
    /// For tests of a task that ends at once: makes the next task with this name panic before its first activation.
    pub fn arm_panic(&self, name: &str) {
        self.0.armed_panics.lock().insert(name.to_owned());
    }

    /// Returns whether the panic was still armed.
    pub fn disarm_panic(&self, name: &str) -> bool {
        self.0.armed_panics.lock().remove(name)
    }

    pub(crate) fn current(&self) -> Option<ActorSystem> {
        self.0.system.lock().upgrade().map(ActorSystem)
    }

    pub(crate) fn system(&self, env: &Env) -> ActorSystem {
        let mut current = self.0.system.lock();
        current.upgrade().map(ActorSystem).unwrap_or_else(|| {
            let host = HostId::new(PROVISIONAL_HOST).expect("the name is valid");
            let (env, delivery) = (env.clone(), LocalDelivery::ByValue);
            let inner = Arc::new(ActorSystemInner::new(env, host, Incarnation(0), delivery, None));
            *current = Arc::downgrade(&inner);
            ActorSystem(inner)
        })
    }

    /// Makes `inner` the system for new tasks, and gives it those of a provisional system.
    pub(super) fn install(&self, mut inner: ActorSystemInner) -> ActorSystem {
        let mut current = self.0.system.lock();
        if let Some(previous) = current.upgrade().filter(|it| it.host.as_str() == PROVISIONAL_HOST)
        {
            previous.registry.lock().assign_host(&inner.host);
            inner.registry = previous.registry.clone();
        }
        let inner = Arc::new(inner);
        *current = Arc::downgrade(&inner);
        ActorSystem(inner)
    }
}

impl ActorRegistry {
    fn assign_host(&self, host: &HostId) {
        for cell in self.actors.values() {
            cell.info.stats().assigned_host = Some(host.clone());
        }
    }
}

impl ActorSystem {
    /// Starts the actor of a task or a pump. Nothing addresses these by name, so a name that is taken gets a number.
    pub(crate) fn start_background<A: Inspect>(
        &self,
        mut child: ChildSpec,
        factory: impl Fn(Arc<ActorCell>) -> A + Send + 'static,
    ) -> (ActorRef<A>, TaskHandle) {
        let (name, factory) = (child.name.clone(), Arc::new(Mutex::new(factory)));
        loop {
            let factory = factory.clone();
            let factory =
                move |it: Arc<ActorCell>| ActorInstance::new(it.clone(), factory.lock()(it));
            match self.start_cell(child.clone(), A::KIND, TypeId::of::<A>(), Box::new(factory)) {
                Ok(cell) => {
                    let supervisor = cell.signals.task.lock().clone().expect("it has been spawned");
                    return (ActorRef::local(self.clone(), cell), supervisor);
                }
                Err(ActorStartError::NameTaken { .. }) => {
                    child.name =
                        format!("{name}/{}", self.0.n_started.load(Ordering::Relaxed)).into();
                }
                Err(error) => panic!("invalid TaskSpec: {error}"),
            }
        }
    }
}
