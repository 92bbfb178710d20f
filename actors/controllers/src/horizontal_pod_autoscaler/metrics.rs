//! Evaluates one HPA metric into a replica count and a status entry, or an error.
//!
//! The reasons and messages are those of Kubernetes, including some odd ones, because users search for them.

use kactor_cache::{ClusterCache, json};
use kactor_objects::quantity::{Format, Quantity};
use serde_json::{Value, json};

use super::replicas::{MetricTarget, ReplicaCalculator, ReplicaProposal};
use super::sources::{self, parse_milli, source_of};
use crate::plan::Observations;
use crate::query::PlanQuery;

/// The inputs for evaluating a metric.
pub(super) struct MetricEvaluator<'a> {
    pub observations: &'a Observations,
    pub cache: &'a ClusterCache,
    pub namespace: &'a str,
    /// The pods' label selector, in query syntax.
    pub selector: &'a str,
    pub calculator: ReplicaCalculator<'a>,
}

#[derive(Debug, PartialEq)]
pub(super) struct EvaluatedMetric {
    pub replicas: i64,
    /// The metric's description in Events.
    pub name: String,
    /// Its entry of `status.currentMetrics`.
    pub status: Value,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct MetricError {
    pub reason: &'static str,
    /// The message of this metric's Event and condition.
    pub message: String,
    /// The message used in the summary of all metrics.
    pub summary: String,
}

impl MetricEvaluator<'_> {
    pub fn query(&self, metric: &Value) -> Option<PlanQuery> {
        sources::metric_query(metric, self.namespace, self.selector, self.cache)
    }

    pub fn evaluate(&self, metric: &Value) -> Result<EvaluatedMetric, MetricError> {
        let Some(field) = source_of(metric) else {
            let kind = json::text(metric, "/type");
            let message = format!("unknown metric source type {kind:?}");
            return Err(MetricError {
                reason: "InvalidMetricSourceType",
                summary: message.clone(),
                message,
            });
        };
        let query = self.query(metric);
        let source = &metric[field];
        match field {
            "pods" => self.evaluate_pods(source, query.as_ref()),
            "object" => self.evaluate_object(source, query.as_ref()),
            "external" => self.evaluate_external(source, query.as_ref()),
            _ => self.evaluate_resource(source, field, query.as_ref()),
        }
    }

    fn evaluate_resource(
        &self,
        source: &Value,
        field: &str,
        query: Option<&PlanQuery>,
    ) -> Result<EvaluatedMetric, MetricError> {
        let (resource, container) =
            (json::text(source, "/name"), json::opt_text(source, "/container"));
        let (reason, kind, scope) = match field {
            "resource" => ("FailedGetResourceMetric", "Resource", "resource"),
            _ => ("FailedGetContainerResourceMetric", "ContainerResource", "container"),
        };
        let to_error = |message: String| {
            let summary = format!("failed to get {resource} {scope} metric value: {message}");
            MetricError { reason, message, summary }
        };
        let amount = parse_milli(&source["target"]["averageValue"]);
        let (metric_target, measure) = match (
            amount,
            json::int(source, "/target/averageUtilization"),
        ) {
            (Some(amount), _) => (MetricTarget::AverageValue(amount), "usage"),
            (None, Some(percent)) => {
                (MetricTarget::Utilization { percent, container }, "utilization")
            }
            (None, None) => {
                let message = "invalid resource metric source: neither an average utilization target nor an average value (usage) target was set";
                return Err(to_error(message.to_owned()));
            }
        };
        let proposal = sources::resource_samples(self.observations, query, resource, container)
            .map_err(|it| format!("unable to get metrics for resource {resource}: {it}"))
            .and_then(|it| self.calculator.for_pod_samples(&it, resource, metric_target))
            .map_err(|it| to_error(format!("failed to get {resource} {measure}: {it}")))?;
        let name = match (proposal.percent, field) {
            (None, _) => format!("{resource} resource"),
            (Some(_), "resource") => {
                format!("{resource} resource utilization (percentage of request)")
            }
            _ => format!("{resource} container resource utilization (percentage of request)"),
        };
        let mut current = json!({"averageValue": format_milli(proposal.average)});
        if let Some(percent) = proposal.percent {
            current["averageUtilization"] = percent.into();
        }
        let mut status = json!({"name": resource, "current": current});
        if let Some(container) = container {
            status["container"] = container.into();
        }
        let status = json!({"type": kind, field: status});
        Ok(EvaluatedMetric { replicas: proposal.replicas, name, status })
    }

    fn evaluate_pods(
        &self,
        source: &Value,
        query: Option<&PlanQuery>,
    ) -> Result<EvaluatedMetric, MetricError> {
        let metric = json::text(source, "/metric/name");
        let metric_target =
            MetricTarget::AverageValue(parse_milli(&source["target"]["averageValue"]).unwrap_or(0));
        let proposal = sources::pod_samples(self.observations, query)
            .map_err(|it| format!("unable to get metric {metric}: {it}"))
            .and_then(|it| self.calculator.for_pod_samples(&it, "", metric_target))
            .map_err(|message| MetricError {
                reason: "FailedGetPodsMetric",
                summary: format!("failed to get pods metric value: {message}"),
                message,
            })?;
        let current = json!({"averageValue": format_milli(proposal.average)});
        let status =
            json!({"type": "Pods", "pods": {"metric": source["metric"], "current": current}});
        Ok(EvaluatedMetric {
            replicas: proposal.replicas,
            name: format!("pods metric {metric}"),
            status,
        })
    }

    fn evaluate_object(
        &self,
        source: &Value,
        query: Option<&PlanQuery>,
    ) -> Result<EvaluatedMetric, MetricError> {
        let (metric, target) = (json::text(source, "/metric/name"), &source["target"]);
        let object = &source["describedObject"];
        let (kind, name) = (json::text(object, "/kind"), json::text(object, "/name"));
        let to_error = |message: String| MetricError {
            reason: "FailedGetObjectMetric",
            summary: format!("failed to get object metric value: {message}"),
            message,
        };
        let value = sources::object_value(self.observations, query).map_err(|message| {
            let namespace = self.namespace;
            to_error(format!(
                "unable to get metric {metric}: {kind} on {namespace} {name}/{message}"
            ))
        })?;
        let no_target_error = "invalid object metric source: neither a value target nor an average value target was set";
        let (proposal, field) =
            self.evaluate_aggregate(value, target, no_target_error).map_err(to_error)?;
        let description = match field {
            "value" => format!("{kind} metric {metric}"),
            _ => describe_external(source),
        };
        let current = json!({field: format_milli(proposal.average)});
        let status = json!({"type": "Object", "object": {
            "metric": source["metric"], "describedObject": object, "current": current}});
        Ok(EvaluatedMetric { replicas: proposal.replicas, name: description, status })
    }

    fn evaluate_external(
        &self,
        source: &Value,
        query: Option<&PlanQuery>,
    ) -> Result<EvaluatedMetric, MetricError> {
        let (metric, target) = (json::text(source, "/metric/name"), &source["target"]);
        let to_error = |message: String| MetricError {
            reason: "FailedGetExternalMetric",
            summary: format!("failed to get {metric} external metric value: {message}"),
            message,
        };
        let value = sources::external_value(self.observations, query).map_err(|message| {
            let (namespace, selector) =
                (self.namespace, format_selector_like_go(&source["metric"]["selector"]));
            to_error(format!(
                "unable to get external metric {namespace}/{metric}/{selector}: {message}"
            ))
        })?;
        let no_target_error = "invalid external metric source: neither a value target nor an average value target was set";
        let (proposal, field) =
            self.evaluate_aggregate(value, target, no_target_error).map_err(to_error)?;
        let current = json!({field: format_milli(proposal.average)});
        let status = json!({"type": "External", "external": {
            "metric": source["metric"], "current": current}});
        Ok(EvaluatedMetric { replicas: proposal.replicas, name: describe_external(source), status })
    }

    /// Evaluates a metric that is not per pod against a `value` or `averageValue` target. Also returns the status field
    /// to report it in.
    fn evaluate_aggregate(
        &self,
        value: i64,
        target: &Value,
        no_target_error: &str,
    ) -> Result<(ReplicaProposal, &'static str), String> {
        if let Some(average_target) = parse_milli(&target["averageValue"]) {
            return Ok((self.calculator.for_average_value(value, average_target), "averageValue"));
        }
        let value_target =
            parse_milli(&target["value"]).ok_or_else(|| no_target_error.to_owned())?;
        Ok((self.calculator.for_value(value, value_target)?, "value"))
    }
}

fn format_milli(milli: i64) -> String {
    Quantity::from_millis(milli, Format::DecimalSi).to_string()
}

fn describe_external(source: &Value) -> String {
    let selector = format_selector_like_go(&source["metric"]["selector"]);
    format!("external metric {}({selector})", json::text(source, "/metric/name"))
}

/// A selector as Go prints it.
fn format_selector_like_go(selector: &Value) -> String {
    if selector.is_null() {
        return "nil".to_owned();
    }
    let labels = json::text_map(selector, "/matchLabels");
    let labels: String = labels.iter().map(|(label, value)| format!("{label}: {value},")).collect();
    let terms = json::list(selector, "/matchExpressions").iter().map(|it| {
        let (key, operator) = (json::text(it, "/key"), json::text(it, "/operator"));
        let values = json::texts(it, "/values").join(" ");
        format!("LabelSelectorRequirement{{Key:{key},Operator:{operator},Values:[{values}],}},")
    });
    let terms: String = terms.collect();
    format!(
        "&LabelSelector{{MatchLabels:map[string]string{{{labels}}},MatchExpressions:[]LabelSelectorRequirement{{{terms}}},}}"
    )
}
