//! `kactor why` for a NetworkPolicy: finds selectors and ports that match nothing, and states what the policy allows.
//! A policy is often written for pods that run only at times, so what matches nothing is a note.

use kactor_json::Value;
use kactor_model::labels::LabelSelector;
use kactor_model::{json, meta};

use super::advice::{describe_peer, describe_rules, is_closed, selects_all};
use crate::cluster::{ApiResourceType, Cluster};
use crate::code::{
    POLICY_NAMES_SERVICE_PORT, POLICY_PEER_MATCHES_NOTHING, POLICY_RULES_IGNORED,
    POLICY_SELECTS_NO_POD,
};
use crate::finding::Finding;
use crate::network_policy::{Direction, ingress_proxy, protocol_of, selects};
use crate::object::title;
use crate::selection::{describe_values, has_finished, is_behind};
use crate::service::selector::explain_empty_selection;
use crate::service::target_port;
use crate::{dns, node};

const PEERS_MAX: usize = 8;

pub(crate) async fn explain(cluster: &Cluster<'_>, policy: &Value) -> Finding {
    let finding = node::explain_policy(cluster, policy).await;
    if finding.is_problem() {
        return finding;
    }
    review(cluster, policy).await.map_or_else(|it| it, |summary| finding.after(&summary))
}

async fn review(cluster: &Cluster<'_>, policy: &Value) -> Result<String, Finding> {
    let (subject, namespace) = (title(policy), meta::namespace(policy));
    let Some(mut pods) = cluster.list(ApiResourceType::PODS, namespace).await else {
        return Err(Finding::unreadable(&format!("the pods that {subject} may select")));
    };
    pods.retain(|it| !has_finished(it));
    let selector = &policy["spec"]["podSelector"];
    let selected: Vec<&Value> =
        pods.iter().filter(|it| selects(selector, meta::labels(it))).collect();
    if let (true, false, Ok(selector)) =
        (selected.is_empty(), selects_all(selector), LabelSelector::from_object(selector))
    {
        let note = explain_empty_selection(cluster, policy, &selector).await.into_note();
        let cause = format!("{} So the policy has no effect.", note.cause);
        return Err(Finding { code: POLICY_SELECTS_NO_POD, cause, ..note });
    }
    if let Some(pod) = selected.first() {
        if Direction::Egress.is_isolated_by(&policy["spec"])
            && let Some(finding) = dns::explain_blocked_lookup(cluster, pod).await
        {
            return Err(finding);
        }
        explain_ports(cluster, policy, pod).await.map_or(Ok(()), Err)?;
    }
    let mut summary = format!("{subject} selects {} pods.", selected.len());
    for direction in [Direction::Ingress, Direction::Egress] {
        let (policy_type, rules, peers) = direction.fields();
        let rules = json::list(policy, rules);
        if direction.is_isolated_by(&policy["spec"]) {
            summary += &format!(" It allows {}.", describe_rules(policy, direction));
        } else if !rules.is_empty() {
            let word = direction.word();
            return Err(POLICY_RULES_IGNORED
                .note(format!("The {word} rules of {subject} are ignored, because its policyTypes lack {policy_type}."))
                .with_fix(format!("If they should apply, add {policy_type} to spec.policyTypes.")));
        }
        for peer in
            Vec::from_iter(rules.iter().flat_map(|it| json::list(it, peers)).take(PEERS_MAX))
        {
            explain_peer(cluster, policy, peer, &pods).await.map_or(Ok(()), Err)?;
        }
    }
    Ok(summary)
}

/// Explains an ingress rule that was meant for a Service's port, but leaves it closed.
async fn explain_ports(cluster: &Cluster<'_>, policy: &Value, pod: &Value) -> Option<Finding> {
    let rules = json::list(policy, "spec.ingress").iter();
    let named = Vec::from_iter(rules.flat_map(|it| json::list(it, "ports")).map(|it| &it["port"]));
    named.first()?;
    let policies = cluster.list(ApiResourceType::NETWORK_POLICIES, meta::namespace(policy)).await?;
    let services = cluster.services_near(policy).await;
    let behind = services.iter().filter(|it| is_behind(it, pod));
    let ports = Vec::from_iter(behind.flat_map(|it| json::list(it, "spec.ports")));
    let is_open = |it: &Value| {
        target_port(it, pod).is_some_and(|port| !is_closed(&policies, pod, port, protocol_of(it)))
    };
    let closed = ports.iter().find_map(|it| {
        let (port, protocol) = (target_port(it, pod)?, protocol_of(it));
        let is_meant = named.contains(&&it["port"]) || named.contains(&&it["targetPort"]);
        // A policy may allow only one of a port's protocols on purpose.
        let is_served = ports.iter().any(|other| other["port"] == it["port"] && is_open(other));
        (is_meant && !is_served).then(|| format!("{port}/{protocol}"))
    })?;
    let (subject, allowed) = (title(policy), describe_rules(policy, Direction::Ingress));
    let cause =
        format!("{subject} allows {allowed}, but traffic reaches {} on port {closed}.", title(pod));
    let fix = format!("Name the pod's port and protocol in the rule: {closed}.");
    Some(POLICY_NAMES_SERVICE_PORT.likely(cause).with_fix(fix))
}

/// Explains a peer that matches no namespace, or none of the `pods` of the policy's own namespace.
async fn explain_peer(
    cluster: &Cluster<'_>,
    policy: &Value,
    peer: &Value,
    pods: &[Value],
) -> Option<Finding> {
    let (noun, selector, candidates) = match &peer["namespaceSelector"] {
        Value::Null => ("pods here", &peer["podSelector"], pods.to_vec()),
        selector => {
            let all = cluster.list(ApiResourceType::NAMESPACES, "").await?;
            // The proxy's namespace need not exist.
            if ingress_proxy::identity(&all).is_ok_and(|it| selects(selector, &it.namespace_labels))
            {
                return None;
            }
            ("namespaces", selector, all)
        }
    };
    if selects_all(selector) || candidates.iter().any(|it| selects(selector, meta::labels(it))) {
        return None;
    }
    let key = json::entries(selector, "matchLabels").next().map_or("", |it| it.0);
    let (allowed, values) = (describe_peer(peer, policy), describe_values(noun, &candidates, key));
    let cause = format!("{} allows {allowed}, but there are none{values}.", title(policy));
    let fix = "If there should be some, correct the rule's podSelector or namespaceSelector.";
    Some(POLICY_PEER_MATCHES_NOTHING.note(cause).with_fix(fix))
}
