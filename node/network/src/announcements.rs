//! Decides whether a node may announce a load balancer address to its neighbors.
//!
//! Each announcement needs the API's confirmation: after an outage or a pause, the node's cache may not show yet that
//! the address has moved.

use std::time::Duration;

use kactor_interfaces::ControlPlaneClient;
use kactor_model::meta;
use kactor_protocol::node::{ANNOUNCED_BY_ANNOTATION, ApiReply, ApiTarget, ApiVerb, CallApi};
use kactor_runtime::env::Env;

use crate::cache::{NetworkCache, ObjectName};
use crate::links::announced::AssignedAddress;

/// A slower reply may be older than a move of the address.
const CONFIRMATION_DELAY_MAX: Duration = Duration::from_secs(2);

/// Groups the addresses by the Services for which `node` announces them.
pub fn by_service(
    cache: &NetworkCache,
    node: &str,
    addresses: &[AssignedAddress],
) -> Vec<(ObjectName, Vec<AssignedAddress>)> {
    let services = cache.load_balancers().filter_map(|(name, service)| {
        let (_, ips) = service.announced.as_ref().filter(|it| it.0 == node)?;
        let own: Vec<_> = addresses.iter().filter(|it| ips.contains(&it.1)).copied().collect();
        (!own.is_empty()).then(|| (name.clone(), own))
    });
    services.collect()
}

/// Whether a consistent read shows that `node` announces the Service's addresses.
pub async fn is_announcer(
    api: &dyn ControlPlaneClient,
    env: &Env,
    node: &str,
    (namespace, name): ObjectName,
) -> bool {
    let target = ApiTarget {
        group: String::new(),
        version: "v1".to_owned(),
        resource: "services".to_owned(),
        subresource: None,
        namespace: Some(namespace),
        name: Some(name),
    };
    let sent_at = env.monotonic();
    let call = CallApi { verb: ApiVerb::Get, target, options: vec![], body: Vec::new().into() };
    let reply = api.call(call).await;
    reply.is_ok_and(|it| confirms(&it, env.monotonic().saturating_sub(sent_at), node))
}

fn confirms(reply: &ApiReply, delay: Duration, node: &str) -> bool {
    let service = kactor_json::parse(&reply.body).unwrap_or_default();
    delay <= CONFIRMATION_DELAY_MAX
        && meta::annotation(&service, ANNOUNCED_BY_ANNOTATION) == Some(node)
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    #[test]
    fn only_a_prompt_reply_that_names_the_node_confirms() {
        let service = |node| json!({"metadata": {"annotations": {ANNOUNCED_BY_ANNOTATION: node}}});
        for (code, body, seconds, expected) in [
            (200, service("a"), 0, true),
            (200, service("a"), 60, false),
            (200, service("b"), 0, false),
            (503, json!({"kind": "Status"}), 0, false),
        ] {
            let reply = ApiReply { code, body: body.to_vec().into() };
            assert_eq!(confirms(&reply, Duration::from_secs(seconds), "a"), expected, "{body}");
        }
    }
}
