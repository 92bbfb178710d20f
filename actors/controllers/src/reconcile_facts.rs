//! What `kactor decisions` records about a reconcile, and its text. A plan's bodies are never recorded.

use kactor_protocol::store::Key;
use kactor_protocol::work::{DecisionSummary, StageWait, format_ms, object_name};
use kactor_runtime::work::{DecisionFacts, clip};
use serde::{Deserialize, Serialize};

use crate::plan::{Plan, PlanOperation, RequestFailure, RequestVerb};
use crate::work_queue::ReconcileTrigger;

/// How many of a plan's requests are listed.
const REQUESTS_MAX: usize = 3;

#[derive(Serialize, Deserialize)]
pub(crate) struct ReconcileFacts {
    pub trigger: ReconcileTrigger,
    pub plan: PlanFacts,
    pub took_ms: u64,
    pub slow_wait: Option<StageWait>,
    pub error: Option<String>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct PlanFacts {
    reason: PlanReason,
    requests: Vec<(RequestVerb, Key)>,
    n_requests: usize,
}

#[derive(Serialize, Deserialize)]
enum PlanReason {
    Pods {
        found: usize,
        wanted: usize,
    },
    Event(String),
    /// The fields that the first patch sets.
    Fields(String),
    /// Nothing is known but the verb of the first request.
    Verb,
}

impl PlanFacts {
    pub(crate) fn new(plan: &Plan) -> Self {
        let events = plan.requests.iter().filter_map(|it| it.success_event.as_ref());
        let event = plan.events.iter().chain(events).next();
        let reason = match (plan.pod_counts, event, plan.requests.first().map(|it| &it.operation)) {
            (Some((found, wanted)), ..) if found != wanted => PlanReason::Pods { found, wanted },
            (_, Some(event), _) => PlanReason::Event(clip(&event.message).to_owned()),
            (.., Some(PlanOperation::Patch { patch, .. })) => PlanReason::Fields(fields_of(patch)),
            _ => PlanReason::Verb,
        };
        let listed = plan.requests.iter().take(REQUESTS_MAX);
        let requests = listed.map(|it| (it.operation.verb(), it.key.clone())).collect();
        Self { reason, requests, n_requests: plan.requests.len() }
    }
}

/// Below these three parts, the names are those of the kind's schema, and never a user's.
fn fields_of(patch: &serde_json::Value) -> String {
    let mut fields = String::new();
    for part in ["metadata", "spec", "status"] {
        let names = patch[part].as_object().into_iter().flat_map(|it| it.keys());
        for name in names.filter(|it| !matches!(it.as_str(), "uid" | "resourceVersion")) {
            let separator = if fields.is_empty() { "" } else { ", " };
            fields.extend([separator, part, ".", name]);
        }
    }
    fields
}

/// An error about a Secret may quote it, for example in a webhook's denial.
pub(crate) fn redacted_error<'a>(key: &Key, failure: &'a RequestFailure) -> &'a str {
    match key.resource() {
        "secrets" => "a request for a Secret failed; the details may be confidential",
        _ => &failure.message,
    }
}

impl DecisionFacts for ReconcileFacts {
    fn describe(self) -> DecisionSummary {
        let PlanFacts { reason, requests, n_requests } = self.plan;
        let name = |key: &Key| object_name(key.as_str());
        let trigger = match &self.trigger {
            ReconcileTrigger::Added(key) => format!("{} was added", name(key)),
            ReconcileTrigger::Modified(key) => format!("{} changed", name(key)),
            ReconcileTrigger::Deleted(key) => format!("{} was deleted", name(key)),
            ReconcileTrigger::Resync => "a resync of all objects".to_owned(),
            ReconcileTrigger::Retry(nth) => format!("retry {nth}"),
            ReconcileTrigger::Requeue => "the previous reconcile asked for another".to_owned(),
        };
        let reason = match (reason, requests.first()) {
            (PlanReason::Pods { found, wanted }, _) => format!("{found} of {wanted} pods exist"),
            (PlanReason::Event(message), _) => message,
            (PlanReason::Fields(names), _) if !names.is_empty() => format!("out of date: {names}"),
            (_, Some((verb, key))) => format!("{} {}", name(key), words_for(*verb).1),
            (_, None) => String::new(),
        };
        let mut plan: Vec<String> =
            requests.iter().map(|it| format!("{} {}", words_for(it.0).0, name(&it.1))).collect();
        if n_requests > plan.len() {
            plan.push(format!("and {} more", n_requests - plan.len()));
        }
        let mut took = format_ms(self.took_ms);
        if let Some(wait) = &self.slow_wait {
            took += &format!(" (a request waited {} for {wait})", format_ms(wait.for_ms));
        }
        let result = match self.error {
            Some(error) => format!("failed after {took}: {error}"),
            None => format!("done in {took}"),
        };
        DecisionSummary { trigger, reason, plan, result, ..DecisionSummary::default() }
    }
}

/// What a request does, and what that implies about its object.
fn words_for(verb: RequestVerb) -> (&'static str, &'static str) {
    match verb {
        RequestVerb::Get => ("read for", "needs facts that the cache lacks"),
        RequestVerb::Create => ("create", "is missing"),
        RequestVerb::Patch | RequestVerb::Update => ("update", "is out of date"),
        RequestVerb::PatchStatus => ("update the status of", "is out of date"),
        RequestVerb::Delete => ("delete", "is no longer wanted"),
    }
}
