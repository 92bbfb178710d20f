//! Says which NetworkPolicies this host does not enforce because its kernel refuses their rules: in an event of each
//! policy, and to whoever asks why.

use std::collections::BTreeSet;

use kactor_protocol::node::{ApiTarget, ApiVerb, CallApi};
use kactor_runtime::ActorSystem;
use kactor_runtime::watch;
use serde_json::{Value, json};

use crate::perform::Host;
use crate::ports::{PolicyName, Unenforced};

/// Tells of each policy once for one reason, for as long as the node's network lives.
pub async fn tell(
    host: Host,
    system: ActorSystem,
    mut refused: watch::Receiver<Option<Unenforced>>,
) {
    let mut told = None;
    loop {
        let now = refused.borrow_and_update().clone();
        for (policy, why) in news(told.as_ref(), now.as_ref()) {
            let node = &host.config.node_name;
            let message = format!("node {node} does not enforce this policy: {why}");
            let key =
                format!("/networking.k8s.io/networkpolicies/{}/{}", policy.namespace, policy.name);
            system.note(key, message.clone());
            let about = json!({
                "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
                "namespace": policy.namespace, "name": policy.name, "uid": policy.uid,
            });
            let event = event_of(&host, about, ("Warning", "NotEnforced"), &message);
            let target = ApiTarget {
                group: String::new(),
                version: "v1".to_owned(),
                resource: "events".to_owned(),
                subresource: None,
                namespace: Some(policy.namespace.clone()),
                name: None,
            };
            let body = event.to_string().into();
            let call = CallApi { verb: ApiVerb::Create, target, options: vec![], body };
            if let Err(error) = host.control.call(call).await {
                tracing::debug!(%error, "an event of a policy that is not enforced is lost");
            }
        }
        told = now;
        if refused.changed().await.is_err() {
            return;
        }
    }
}

/// What was not said yet, with the reason.
fn news<'a>(
    told: Option<&Unenforced>,
    now: Option<&'a Unenforced>,
) -> Vec<(&'a PolicyName, &'a str)> {
    let Some(now) = now else { return Vec::new() };
    let nothing = BTreeSet::new();
    let told = told.filter(|it| it.why == now.why).map_or(&nothing, |it| &it.policies);
    now.policies.iter().filter(|it| !told.contains(*it)).map(|it| (it, now.why.as_str())).collect()
}

/// An event of this node about the object that `about` refers to, of a type and with a reason.
pub(crate) fn event_of(
    host: &Host,
    about: Value,
    (kind, reason): (&str, &str),
    message: &str,
) -> Value {
    let (at, node) = (host.env.wall().to_string(), &host.config.node_name);
    let name = about["name"].as_str().unwrap_or_default();
    json!({
        "apiVersion": "v1", "kind": "Event",
        "metadata": {
            "namespace": about["namespace"],
            "name": format!("{name}.{:016x}", host.env.random_u64()),
        },
        "involvedObject": about,
        "reason": reason, "message": message, "type": kind, "count": 1,
        "firstTimestamp": at, "lastTimestamp": at,
        "source": { "component": "kubelet", "host": node },
        "reportingComponent": "kubelet", "reportingInstance": node,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(why: &str, names: &[&str]) -> Unenforced {
        let name = |it: &&str| PolicyName {
            namespace: "default".to_owned(),
            name: (*it).to_owned(),
            uid: format!("uid-{it}"),
        };
        Unenforced { why: why.to_owned(), policies: names.iter().map(name).collect() }
    }

    #[test]
    fn each_policy_is_told_of_once_for_one_reason() {
        let first = refused("no table", &["a"]);
        for (told, now, expected) in [
            (None, Some(refused("no table", &["a", "b"])), vec!["a", "b"]),
            (Some(&first), Some(refused("no table", &["a", "b"])), vec!["b"]),
            (Some(&first), Some(refused("no memory", &["a"])), vec!["a"]),
            (Some(&first), None, vec![]),
        ] {
            let news = news(told, now.as_ref());
            assert_eq!(news.iter().map(|it| it.0.name.as_str()).collect::<Vec<_>>(), expected);
        }
    }
}
