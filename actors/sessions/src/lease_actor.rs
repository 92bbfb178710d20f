//! Renews the Leases of all nodes with recent heartbeats. The leader does this in one Raft proposal every ten seconds.
//!
//! Each Lease is written through the API with its node's identity, and the writes are batched. A node's first heartbeat
//! creates its Lease immediately, because tools look for it. Failures are retried in the next round. Liveness itself is
//! tracked in `heartbeats` and never waits for a disk.

use std::time::Duration;

use kactor_api::request::Body;
use kactor_api::{Api, Operation, PatchType, Request, Resource, Status, StatusReason};
use kactor_json::{Value, json};
use kactor_protocol::TraceId;
use kactor_protocol::store::Key;
use kactor_protocol::time::{Deadline, Timestamp};
use kactor_runtime::prelude::*;
use kactor_runtime::report;

use crate::call::node_caller;
use crate::heartbeats::HeartbeatTracker;

/// How often Leases are renewed (kubelet: a quarter of 40 s).
const RENEW_INTERVAL: Duration = Duration::from_secs(10);
/// `leaseDurationSeconds` (kubelet nodeLeaseDurationSeconds).
const LEASE_SECONDS: u64 = 40;
/// Timeout for one round of renewals. It is shorter than the interval, so that a round never delays the next.
const RENEW_TIMEOUT: Duration = Duration::from_secs(8);

pub struct LeaseActor {
    api: Api,
    heartbeats: HeartbeatTracker,
    /// The monotonic time of the next round.
    next_round_at: Duration,
    n_renewed: u64,
    n_rounds: u64,
    last_error: Option<String>,
}

impl LeaseActor {
    pub fn new(api: Api, heartbeats: HeartbeatTracker) -> Self {
        let next_round_at = api.env().monotonic() + RENEW_INTERVAL;
        Self { api, heartbeats, next_round_at, n_renewed: 0, n_rounds: 0, last_error: None }
    }

    /// Waits for the next round or a new node, renews the Leases, and repeats.
    fn schedule_round(&self, ctx: &mut Context<Self>) {
        let (api, heartbeats, next_round_at) =
            (self.api.clone(), self.heartbeats.clone(), self.next_round_at);
        let round = async move {
            tokio::select! {
                biased;
                () = api.env().clock.sleep_until(next_round_at) => {}
                () = heartbeats.wait_for_new_node() => {}
            }
            // Only the leader renews Leases. Other control hosts forward their heartbeats to it.
            let is_leader = is_leader_after_lapse(&api).await;
            let nodes =
                if is_leader { heartbeats.take_fresh(api.env().monotonic()) } else { Vec::new() };
            (renew_leases(&api, &nodes).await, nodes.len())
        };
        ctx.spawn(round.into_actor(self).map(|(errors, n_nodes), actor, ctx| {
            actor.record_round(errors, n_nodes);
            actor.schedule_round(ctx);
        }));
    }

    fn record_round(&mut self, errors: Vec<String>, n_nodes: usize) {
        let now = self.api.env().monotonic();
        while self.next_round_at <= now {
            self.next_round_at += RENEW_INTERVAL;
        }
        self.n_rounds += u64::from(n_nodes > 0);
        self.n_renewed += (n_nodes - errors.len()) as u64;
        if let Some(error) = errors.last() {
            report::error("failed to renew a Lease", error);
        }
        report::attempt(
            "failed to renew any Lease",
            errors.last().filter(|_| errors.len() == n_nodes),
        );
        self.last_error = errors.into_iter().next_back().or(self.last_error.take());
    }
}

/// Waits while the leader's lease has lapsed. Followers count a node's silence from its Lease, so no round is skipped.
async fn is_leader_after_lapse(api: &Api) -> bool {
    let (mut leadership, replica) = (api.store().leadership(), api.store().status().replica);
    loop {
        let state = leadership.current();
        let is_lapse = state.local_epoch.is_none() && state.leader == Some(replica);
        if !is_lapse || leadership.changed().await.is_none() {
            return state.local_epoch.is_some();
        }
    }
}

/// Renews these nodes' Leases and creates missing ones. Returns the error messages.
async fn renew_leases(api: &Api, nodes: &[String]) -> Vec<String> {
    let now = api.env().wall();
    let patch = json!({ "spec": { "renewTime": now.rfc3339_micro() } });
    let merge = Operation::Patch(PatchType::Merge);
    let patches: Vec<Request> =
        nodes.iter().map(|it| lease_request(api, it, merge, patch.clone())).collect();
    let mut errors = Vec::new();
    for (node, result) in nodes.iter().zip(api.merge_patch_batch(&patches).await) {
        let result = match result {
            Err(status) if status.reason == StatusReason::NotFound => {
                create_lease(api, node, now).await
            }
            other => other.map(drop),
        };
        if let Err(status) = result {
            errors.push(format!("{node}: {status}"));
        }
    }
    errors
}

/// Creates a Lease owned by its Node, so that it is deleted with it.
async fn create_lease(api: &Api, node: &str, now: Timestamp) -> Result<(), Status> {
    let owner = Key::new("", "nodes", "", node).ok().and_then(|it| api.store().get(&it));
    let Some(owner) = owner else {
        return Err(Status::service_unavailable("the Node is not registered yet".to_owned()));
    };
    let lease = json!({
        "apiVersion": "coordination.k8s.io/v1",
        "kind": "Lease",
        "metadata": {
            "name": node,
            "namespace": "kube-node-lease",
            "ownerReferences": [
                { "apiVersion": "v1", "kind": "Node", "name": node, "uid": owner.value.uid.as_str() },
            ],
        },
        "spec": {
            "holderIdentity": node,
            "leaseDurationSeconds": LEASE_SECONDS,
            "renewTime": now.rfc3339_micro(),
        },
    });
    api.handle(lease_request(api, node, Operation::Create, lease)).await.map(drop)
}

fn lease_request(api: &Api, node: &str, operation: Operation, body: Value) -> Request {
    let collection =
        Resource::new("coordination.k8s.io", "v1", "leases").in_namespace("kube-node-lease");
    let resource = match operation {
        Operation::Create => collection,
        _ => collection.named(node),
    };
    Request {
        caller: node_caller(node, TraceId::NONE),
        resource,
        operation,
        options: Default::default(),
        body: Some(Body::Json(body)),
        deadline: Deadline::after(api.env().monotonic(), RENEW_TIMEOUT),
    }
}

impl Actor for LeaseActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        self.schedule_round(ctx);
    }
}

impl Inspect for LeaseActor {
    const KIND: &'static str = "NodeLeases";

    fn state(&self) -> Value {
        json!({
            // Renewal rounds, renewed Leases, and the last error.
            "turns": self.n_rounds,
            "renewed": self.n_renewed,
            "last_refusal": self.last_error,
        })
    }
}
