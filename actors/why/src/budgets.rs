//! Explains why a PodDisruptionBudget blocks evictions, and with them the drain of a node.

use std::collections::BTreeSet;

use kactor_json::{Value, json};
use kactor_model::{json, meta};

use crate::cluster::{ApiResourceType, Cluster};
use crate::code;
use crate::finding::Finding;
use crate::object::{condition, message, title};
use crate::pod;
use crate::service::selector;
use crate::workloads::{count, patch_command, pods_of, selector_of};

const BUDGETS: ApiResourceType = ApiResourceType::new("policy/v1", "poddisruptionbudgets");
const NODES_MAX: usize = 16;

pub(crate) async fn explain(cluster: &Cluster<'_>, budget: &Value) -> Finding {
    let this = title(budget);
    let allowed = count(budget, "status.disruptionsAllowed");
    let Some(pods) = pods_of(cluster, budget).await else {
        return code::UNREADABLE
            .unknown(format!("{this} allows {allowed} evictions, and its pods cannot be listed."));
    };
    if pods.is_empty() {
        let selector = selector_of(budget);
        return selector::explain_empty_selection(cluster, budget, &selector).await.into_note();
    }
    for other in cluster.list(BUDGETS, meta::namespace(budget)).await.unwrap_or_default() {
        let selector = selector_of(&other);
        if meta::name(&other) != meta::name(budget)
            && let Some(pod) = pods.iter().find(|it| selector.matches(meta::labels(it)))
        {
            return code::BUDGET_INVALID
                .proved(format!(
                    "{this} and {} both select {}, and a pod with two budgets cannot be evicted.",
                    title(&other),
                    title(pod)
                ))
                .with_fix("Delete one of the budgets, or make their selectors disjoint.");
        }
    }
    if allowed > 0 {
        return Finding::healthy(format!("{this} allows {allowed} evictions."));
    }
    let failure = condition(budget, "DisruptionAllowed", "False");
    if let Some(it) = failure.filter(|it| it["reason"] == "SyncFailed") {
        return code::BUDGET_INVALID
            .proved(format!(
                "{this} allows no eviction, because it cannot be evaluated: {}.",
                message(it)
            ))
            .with_fix("For pods without a scalable owner, use a whole number in minAvailable.");
    }
    let (healthy, needed) =
        (count(budget, "status.currentHealthy"), count(budget, "status.desiredHealthy"));
    let field =
        if budget["spec"]["minAvailable"].is_null() { "maxUnavailable" } else { "minAvailable" };
    let value = &budget["spec"][field];
    let cause = format!(
        "{this} allows no eviction: it needs {needed} healthy pods and has {healthy} ({field} is {value})."
    );
    let relax = patch_command(budget, json!({ "minAvailable": null, "maxUnavailable": 1 }));
    let finding = match pod::explain_worst(cluster, &pods).await {
        Some(finding) if needed < count(budget, "status.expectedPods") => {
            Finding { cause: format!("{cause} {}", finding.cause), ..finding }
        }
        // More replicas do not help if the budget grows with them.
        _ if field == "maxUnavailable" || json::text(value, "") == "100%" => {
            code::BUDGET_BLOCKS_DRAIN
                .proved(cause)
                .with_fix(format!("Allow one pod to be down: {relax}."))
        }
        _ => code::BUDGET_BLOCKS_DRAIN.proved(cause).with_fix(format!(
            "Run more replicas than the budget needs, or allow one pod to be down: {relax}."
        )),
    };
    let finding = finding.with_link(budget, "allows no eviction");
    if finding.code != code::BUDGET_BLOCKS_DRAIN {
        return finding;
    }
    // Operators use such a budget to move a primary before its node is drained.
    match find_cordoned_node(cluster, &pods).await {
        Some(node) => {
            finding.with_evidence(format!("Node {node} is cordoned, and has one of its pods."))
        }
        None => finding.into_note(),
    }
}

async fn find_cordoned_node<'a>(cluster: &Cluster<'_>, pods: &'a [Value]) -> Option<&'a str> {
    let names: BTreeSet<&str> = pods.iter().map(|it| json::text(it, "spec.nodeName")).collect();
    for name in names.into_iter().take(NODES_MAX) {
        let node = cluster.get_if_readable("nodes", name).await;
        if node.is_some_and(|it| json::is_true(&it, "spec.unschedulable")) {
            return Some(name);
        }
    }
    None
}
