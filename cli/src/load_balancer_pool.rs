//! `up --load-balancer-pool`: judged before anything is made, then told to the cluster, which keeps it for all its hosts.

use std::time::Duration;

use anyhow::{anyhow, bail};
use kactor_api::{Api, Body, Caller, Operation, Options, PatchType, Request, Resource, User};
use kactor_controllers::load_balancer::pool::{Family, Pool};
use kactor_controllers::load_balancer::{ELSEWHERE, POOL_ANNOTATION};
use kactor_controllers::node_ipam::CidrRange;
use kactor_protocol::{Deadline, TraceId};
use serde_json::json;

/// Takes the pool back.
const NONE: &str = "none";
const WRITE_MAX: Duration = Duration::from_secs(10);
const RETRY_AFTER: Duration = Duration::from_secs(2);

/// Refuses what is no pool, and one whose addresses pods or services have.
pub fn check(text: &str, pods: &str, services: &str) -> anyhow::Result<()> {
    if text == NONE || text == ELSEWHERE {
        return Ok(());
    }
    let pool = text.parse::<Pool>().map_err(|why| anyhow!("--load-balancer-pool: {why}"))?;
    if pool.has(Family::Ipv6) && crate::networks::split(services).1.is_none() {
        bail!(
            "--load-balancer-pool {text} has IPv6 addresses, and services of this cluster have IPv4 alone; leave them out, or make \
             a cluster with IPv6 networks in --pod-cidr and --service-cidr"
        );
    }
    let of_pods = pods.split(',').map(|it| ("pods", it));
    for (whose, network) in of_pods.chain(services.split(',').map(|it| ("services", it))) {
        if CidrRange::parse(network).is_some_and(|it| pool.overlaps(it)) {
            bail!(
                "--load-balancer-pool {text} overlaps {network}, the network of {whose}; name free addresses of the network that \
                 the nodes are in"
            );
        }
    }
    Ok(())
}

/// Writes it where the controller of load balancers reads it, however long that takes.
pub async fn tell(api: Api, pool: String) {
    let value = (pool != NONE).then_some(pool);
    let patch = json!({"metadata": {"annotations": {POOL_ANNOTATION: value}}});
    loop {
        let request = Request {
            caller: Caller::internal(User::api(), "kactor-up", TraceId::NONE),
            resource: Resource::new("", "v1", "namespaces").named("kube-system"),
            operation: Operation::Patch(PatchType::Merge),
            options: Options::default(),
            body: Some(Body::Tree(patch.clone())),
            deadline: Deadline::after(api.env().monotonic(), WRITE_MAX),
        };
        let Err(status) = api.handle(request).await else { return };
        tracing::warn!(%status, "the pool of load balancers could not be written; tried again");
        api.env().sleep(RETRY_AFTER).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pool_is_free_of_pods_and_services() {
        let refused = check("2001:db8::/120", "10.244.0.0/16", "10.96.0.0/16").unwrap_err();
        assert!(refused.to_string().contains("have IPv4 alone"), "{refused}");
        for (pool, words) in [
            ("none", ""),
            ("elsewhere", ""),
            ("192.0.2.64/28,192.0.2.100-192.0.2.120", ""),
            ("192.0.2.64/24", "is neither an IPv4 network"),
            ("10.244.7.1", "the network of pods"),
            ("10.0.0.0/8", "the network of pods"),
            ("10.96.3.0/24", "the network of services"),
            ("192.0.2.64/28,2001:db8::/120", ""),
            ("fd01::7", "fd01::/56, the network of pods"),
        ] {
            match check(pool, "10.244.0.0/16,fd01::/56", "10.96.0.0/16,fd02::/112") {
                Ok(()) => assert_eq!(words, "", "{pool}"),
                Err(error) => {
                    assert!(!words.is_empty() && error.to_string().contains(words), "{error}");
                }
            }
        }
    }
}
