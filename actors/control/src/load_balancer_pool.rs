//! `up --load-balancer-pool`: validated before anything is created, then stored in the cluster for all hosts.

use std::time::Duration;

use anyhow::{anyhow, bail};
use kactor_api::{Api, Body, Caller, Operation, Options, PatchType, Request, Resource, User};
use kactor_client::admin_api::settings::{Setting, SettingSource};
use kactor_controllers::load_balancer::pool::{AddressFamily, AddressPool};
use kactor_controllers::load_balancer::{EXTERNAL_CONTROLLER, POOL_ANNOTATION};
use kactor_controllers::node_ipam::CidrRange;
use kactor_json::{Value, json};
use kactor_objects::meta;
use kactor_protocol::store::Key;
use kactor_protocol::{Deadline, TraceId};
use kactor_runtime::env::Executor;
use kactor_runtime::task::{Next, TaskError, TaskSpec};
use kactor_store::Store;

use crate::cidrs;

const TASK: TaskSpec = TaskSpec::new(
    "load-balancer-pool",
    Executor::Control,
    "stores the pool of load balancer addresses",
);
/// The flag value that removes the pool.
const NO_POOL: &str = "none";
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns `None` for the values that stand for no addresses.
pub fn parse(text: &str) -> anyhow::Result<Option<AddressPool>> {
    if text == NO_POOL || text == EXTERNAL_CONTROLLER {
        return Ok(None);
    }
    text.parse().map(Some).map_err(|error| anyhow!("--load-balancer-pool: {error}"))
}

/// Rejects an invalid pool, or one that overlaps the pod or Service CIDRs.
pub fn validate(text: &str, pods: &str, services: &str) -> anyhow::Result<()> {
    let Some(pool) = parse(text)? else { return Ok(()) };
    if pool.has_family(AddressFamily::Ipv6) && cidrs::split(services).1.is_none() {
        bail!(
            "--load-balancer-pool {text} has IPv6 addresses, but this cluster's Services are IPv4-only; \
                 remove them, or create a dual-stack cluster with IPv6 ranges in --pod-cidr and --service-cidr"
        );
    }
    let pod_cidrs = pods.split(',').map(|it| ("pods", it));
    for (owner, network) in pod_cidrs.chain(services.split(',').map(|it| ("services", it))) {
        if CidrRange::parse(network).is_some_and(|it| pool.overlaps(it)) {
            bail!(
                "--load-balancer-pool {text} overlaps {network}, the network of {owner}; use unused \
                     addresses from the nodes' network"
            );
        }
    }
    Ok(())
}

/// Stores the pool where the load balancer controller reads it, retrying until it succeeds.
pub fn store_in_cluster(api: Api, pool: String) {
    let value = (pool != NO_POOL).then_some(pool);
    let patch = json!({"metadata": {"annotations": {POOL_ANNOTATION: value}}});
    api.env().clone().start_task_fn(TASK, async move || {
        let request = Request {
            caller: Caller::internal(User::api_server(), "kactor-up", TraceId::NONE),
            resource: Resource::new("", "v1", "namespaces").named("kube-system"),
            operation: Operation::Patch(PatchType::Merge),
            options: Options::default(),
            body: Some(Body::Json(patch.clone())),
            deadline: Deadline::after(api.env().monotonic(), WRITE_TIMEOUT),
        };
        api.handle(request)
            .await
            .map_err(TaskError::context("failed to store the load balancer pool"))?;
        Ok(Next::Stop)
    });
}

/// Fills in the cluster's pool for `kactor config`, unless this host was started with one.
pub fn report_stored(store: &Store, settings: &mut [Setting]) {
    let stored = Key::new("", "namespaces", "", "kube-system").ok().and_then(|it| store.get(&it));
    let namespace: Option<Value> =
        stored.and_then(|it| serde_json::from_slice(&it.value.body).ok());
    let pool = namespace.as_ref().and_then(|it| meta::annotation(it, POOL_ANNOTATION));
    let setting =
        settings.iter_mut().find(|it| it.name == "load-balancer-pool" && it.value.is_none());
    if let Some((setting, pool)) = setting.zip(pool) {
        (setting.value, setting.source) = (Some(pool.to_owned()), SettingSource::Cluster);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pool_must_not_overlap_pod_or_service_cidr() {
        let rejected = validate("2001:db8::/120", "10.244.0.0/16", "10.96.0.0/16").unwrap_err();
        assert!(rejected.to_string().contains("are IPv4-only"), "{rejected}");
        for (pool, expected) in [
            ("none", ""),
            // `EXTERNAL_CONTROLLER`: another controller assigns the addresses.
            ("elsewhere", ""),
            ("192.0.2.64/28,192.0.2.100-192.0.2.120", ""),
            ("192.0.2.64/24", "is neither an IPv4 network"),
            ("10.244.7.1", "the network of pods"),
            ("10.0.0.0/8", "the network of pods"),
            ("10.96.3.0/24", "the network of services"),
            ("192.0.2.64/28,2001:db8::/120", ""),
            ("fd01::7", "fd01::/56, the network of pods"),
        ] {
            match validate(pool, "10.244.0.0/16,fd01::/56", "10.96.0.0/16,fd02::/112") {
                Ok(()) => assert_eq!(expected, "", "{pool}"),
                Err(error) => {
                    assert!(
                        !expected.is_empty() && error.to_string().contains(expected),
                        "{error}"
                    );
                }
            }
        }
    }
}
