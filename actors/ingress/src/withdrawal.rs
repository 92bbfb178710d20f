//! Removes this host's address from Ingress and Gateway status when its ingress is disabled. The other hosts would keep
//! the address, because the host is still alive.

use std::net::IpAddr;
use std::sync::Arc;

use kactor_api::Api;
use kactor_cache::reflector::SharedCache;
use kactor_protocol::TraceId;
use kactor_runtime::env::Executor;
use kactor_runtime::task::{Next, TaskError, TaskResult, TaskSpec};

use crate::addresses::{NodeAddresses, StatusAddresses};
use crate::controller::RESYNC_INTERVAL;
use crate::requests;
use crate::routes::{RoutingObjects, WATCHED};
use crate::status::is_applied;

const TASK: TaskSpec = TaskSpec::new(
    "ingress-withdrawal",
    Executor::Control,
    "removes this host's address from Ingresses and Gateways",
)
.with_backoff(RESYNC_INTERVAL, RESYNC_INTERVAL)
.quiet();

/// Call this on a host that starts with its ingress disabled, once the cluster's bootstrap objects are committed.
/// `address` and `peer_addresses` are as in [`IngressConfig`](crate::IngressConfig). The task exits once no managed
/// object lists the host.
pub fn withdraw_address(
    api: Api,
    cache: SharedCache,
    adopted_classes: Vec<String>,
    address: Arc<dyn Fn() -> IpAddr + Send + Sync>,
    peer_addresses: Arc<dyn Fn() -> Vec<IpAddr> + Send + Sync>,
) {
    api.env().clone().start_task_fn(TASK, async move || {
        cache.wait_for_revision(api.store().revision()).await;
        // Dead hosts are removed by the hosts that serve traffic, not by this one.
        let addresses = StatusAddresses {
            local: address(),
            is_serving: false,
            is_leader: false,
            peers: peer_addresses(),
            nodes: NodeAddresses::default(),
        };
        try_withdraw(&api, &cache, &adopted_classes, &addresses).await
    });
}

async fn try_withdraw(
    api: &Api,
    cache: &SharedCache,
    adopted_classes: &[String],
    addresses: &StatusAddresses,
) -> TaskResult {
    let mut routing_objects = RoutingObjects::with_adopted_classes(adopted_classes.to_vec());
    for entry in WATCHED {
        let items = requests::list(api, cache, *entry).await;
        routing_objects
            .put(entry.1, items.map_err(TaskError::context("failed to list the routes"))?);
    }
    let (objects, mut result) = (routing_objects.by_key(), Ok(Next::Stop));
    for key in routing_objects.served() {
        let Some(object) = objects.get(&key) else { continue };
        let status = addresses.status_patch(&key, object);
        if is_applied(&object["status"], &status) {
            continue;
        }
        let version = cache.snapshot().version_of(&key);
        let target = requests::resource(&key, &version);
        let patch = requests::status_patch(object, status);
        if let Err(status) = requests::patch_status(api, TraceId::NONE, target, patch).await {
            result = Err(TaskError::new(format!(
                "failed to remove this host's address from {key}: {status}"
            )));
        }
    }
    result
}
