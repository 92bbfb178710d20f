//! Decides whether a node may announce a load balancer address to its neighbors.
//!
//! Each announcement needs the API's confirmation: after an outage or a pause, the node's cache may not show yet that
//! the address has moved.

use std::time::Duration;

use kactor_interfaces::{ControlPlaneClient, NoResponseError};
use kactor_model::meta;
use kactor_protocol::node::{ANNOUNCED_BY_ANNOTATION, ApiReply, ApiTarget, ApiVerb, CallApi};
use kactor_runtime::env::Env;

use crate::cache::{NetworkCache, ObjectName};
use crate::links::announced::AssignedAddress;

/// A slower reply may be older than a move of the address.
const CONFIRMATION_DELAY_MAX: Duration = Duration::from_secs(2);

/// Why it is unknown which node announces a Service's addresses.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum ConfirmError {
    #[error(transparent)]
    NoResponse(#[from] NoResponseError),
    #[error("the API did not respond within {CONFIRMATION_DELAY_MAX:?}")]
    Late,
    #[error("the API responded with status {0}")]
    Rejected(u16),
}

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
) -> Result<bool, ConfirmError> {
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
    tokio::select! { biased;
        reply = api.call(call) => confirms(&reply?, env.monotonic().saturating_sub(sent_at), node),
        () = env.sleep(CONFIRMATION_DELAY_MAX) => Err(ConfirmError::Late),
    }
}

fn confirms(reply: &ApiReply, delay: Duration, node: &str) -> Result<bool, ConfirmError> {
    match reply.code {
        _ if delay > CONFIRMATION_DELAY_MAX => Err(ConfirmError::Late),
        200 => {
            let service = kactor_json::parse(&reply.body).unwrap_or_default();
            Ok(meta::annotation(&service, ANNOUNCED_BY_ANNOTATION) == Some(node))
        }
        404 => Ok(false),
        code => Err(ConfirmError::Rejected(code)),
    }
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    #[test]
    fn only_a_prompt_reply_that_names_the_node_confirms() {
        let service = |node| json!({"metadata": {"annotations": {ANNOUNCED_BY_ANNOTATION: node}}});
        for (code, body, seconds, expected) in [
            (200, service("a"), 0, Ok(true)),
            (200, service("a"), 60, Err(ConfirmError::Late)),
            (200, service("b"), 0, Ok(false)),
            (404, json!({"kind": "Status"}), 0, Ok(false)),
            (503, json!({"kind": "Status"}), 0, Err(ConfirmError::Rejected(503))),
        ] {
            let reply = ApiReply { code, body: body.to_vec().into() };
            assert_eq!(confirms(&reply, Duration::from_secs(seconds), "a"), expected, "{body}");
        }
    }
}
