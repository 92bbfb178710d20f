//! The agent's regular look at its host: the node says what runs short, and a pod that must make room is told so.

use std::sync::Arc;
use std::time::Duration;

use kactor_protocol::node::{ApiTarget, ApiVerb};
use kactor_runtime::prelude::*;
use serde_json::{Value, json};

use super::AgentActor;
use crate::admission::has_ended;
use crate::eviction::LOOK_EVERY;
use crate::pod_actor::evict::Evict;
use crate::pressure::Victim;
use crate::scarce::{DISK_PRESSURE, MEMORY_PRESSURE, PID_PRESSURE, Resource};
use crate::spec::Pod;
use crate::upkeep::Look;

/// How long an evicted pod has to give back what it used, before another one goes (kubelet podCleanupTimeout).
const GIVES_BACK: Duration = Duration::from_secs(30);

impl AgentActor {
    /// Looks now, and again in a while.
    pub(super) fn look_at_host(&mut self, ctx: &mut Context<Self>) {
        let Some(gauge) = self.host.gauge.clone() else { return }; // Its pods pretend, and use nothing.
        let host = self.host.clone();
        let room = gauge.room();
        let pressure = &mut self.upkeep.pressure;
        let shortages = pressure.take(&host.care.thresholds, &room, host.env.monotonic());
        let news = pressure.news(&shortages);
        let now = [MEMORY_PRESSURE, DISK_PRESSURE, PID_PRESSURE].map(|it| pressure.has(it));
        let health = &mut self.health;
        if now != [health.memory_pressure, health.disk_pressure, health.pid_pressure] {
            [health.memory_pressure, health.disk_pressure, health.pid_pressure] = now;
            self.publish(ctx);
        }
        for resource in news {
            self.tell_of_shortage(resource, ctx);
        }
        let pods: Vec<Arc<Pod>> = self
            .pods
            .values()
            .filter(|it| !has_ended(&it.status) && it.pod.metadata.deletion_timestamp.is_none())
            .filter(|it| !self.upkeep.manifests.has(&it.pod)) // They never make room.
            .map(|it| it.pod.clone())
            .collect();
        let mut images = std::mem::take(&mut self.upkeep.images);
        let look = Look { gauge, room, shortages };
        let work = async move {
            let victim = look.make_room(&host, &pods, &mut images).await;
            (victim, images)
        };
        ctx.spawn(work.into_actor(self).map(|(victim, images), actor, ctx| {
            actor.upkeep.images = images;
            let again = if victim.is_some() { GIVES_BACK } else { LOOK_EVERY };
            if let Some(victim) = victim {
                actor.evict(victim, ctx);
            }
            ctx.run_later(again, |actor, ctx| actor.look_at_host(ctx));
        }));
    }

    fn evict(&mut self, victim: Victim, ctx: &mut Context<Self>) {
        let Victim { uid, doom, grace_seconds } = victim;
        if let Some(running) = self.pods.get(&uid) {
            running.actor.clone().tell_from(self, ctx, Evict { doom, grace_seconds });
        }
    }

    fn tell_of_shortage(&mut self, resource: Resource, ctx: &mut Context<Self>) {
        let node = &self.host.config.node_name;
        let what = format!("runs short: attempting to reclaim {}", resource.name());
        self.system.note(format!("//nodes//{node}"), what);
        let message = format!("Attempting to reclaim {}", resource.name());
        self.tell_of_node(("Warning", "EvictionThresholdMet"), &message, ctx);
    }

    /// `what` is its type and reason. An event that is lost is lost: the node's conditions say the same.
    pub(super) fn tell_of_node(
        &mut self,
        what: (&str, &str),
        message: &str,
        ctx: &mut Context<Self>,
    ) {
        let (env, node) = (&self.host.env, &self.host.config.node_name);
        let event = event(what, message, node, &env.wall().to_string(), env.random_u64());
        let target = ApiTarget {
            resource: "events".to_owned(),
            namespace: Some("default".to_owned()),
            ..self.node_target(None, None)
        };
        let told = self.call(ApiVerb::Create, target, &event);
        ctx.spawn(told.into_actor(self).map(|_, _, _| ()));
    }
}

pub(super) fn event(
    (kind, reason): (&str, &str),
    message: &str,
    node: &str,
    at: &str,
    number: u64,
) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Event",
        "metadata": { "namespace": "default", "name": format!("{node}.{number:016x}") },
        "involvedObject": { "apiVersion": "v1", "kind": "Node", "name": node, "uid": node },
        "reason": reason,
        "message": message,
        "type": kind, "count": 1,
        "firstTimestamp": at, "lastTimestamp": at,
        "source": { "component": "kubelet", "host": node },
        "reportingComponent": "kubelet", "reportingInstance": node,
    })
}
