//! Builds the query for each type of metric, and parses the response.
//!
//! Resource metrics come from metrics.k8s.io. The other types need an aggregated custom or external metrics API.

use std::sync::Arc;
use std::time::Duration;

use kactor_cache::{ClusterCache, OwnerRef, Selector, json, quantity};
use kactor_objects::labels::{self, Operator};
use kactor_protocol::Timestamp;
use serde_json::{Value, json};

use super::replicas::{PodMetricSample, PodSamples};
use crate::plan::{Observations, RequestFailure};
use crate::query::PlanQuery;

const CUSTOM: &str = "custom.metrics.k8s.io";
const EXTERNAL: &str = "external.metrics.k8s.io";
/// The API's message for a group that is not served.
const NOT_SERVED_MESSAGE: &str = "the server could not find the requested resource";

/// Parses a `Scale`'s selector. An empty error message means that the `Scale` has no selector.
pub(super) fn parse_selector(text: &str) -> Result<Selector, String> {
    if text.is_empty() {
        return Err(String::new());
    }
    let query = labels::LabelSelector::parse(text).map_err(|it| it.to_string())?;
    let (mut equal, mut terms) = (json!({}), Vec::new());
    for it in query.requirements() {
        let operator = match it.operator {
            Operator::Equals | Operator::DoubleEquals => {
                equal[&it.key] = it.values.first().cloned().unwrap_or_default().into();
                continue;
            }
            Operator::In => "In",
            Operator::NotEquals | Operator::NotIn => "NotIn",
            Operator::Exists => "Exists",
            Operator::NotExists => "DoesNotExist",
            Operator::GreaterThan => "Gt",
            Operator::LessThan => "Lt",
        };
        terms.push(json!({"key": it.key, "operator": operator, "values": it.values}));
    }
    Ok(Selector::parse(Some(&json!({"matchLabels": equal, "matchExpressions": terms}))))
}

/// The name of the field that holds the metric's source, by its type.
pub(super) fn source_of(metric: &Value) -> Option<&'static str> {
    match json::text(metric, "/type") {
        "Resource" => Some("resource"),
        "ContainerResource" => Some("containerResource"),
        "Pods" => Some("pods"),
        "Object" => Some("object"),
        "External" => Some("external"),
        _ => None,
    }
}

/// Builds the query for a metric of the selected pods. Returns `None` if its type or object kind is unknown.
pub(super) fn metric_query(
    metric: &Value,
    namespace: &str,
    selector: &str,
    cache: &ClusterCache,
) -> Option<PlanQuery> {
    let source = &metric[source_of(metric)?];
    let name = json::text(source, "/metric/name").to_owned();
    let metric_selector = json::find(source, "/metric/selector").filter(|it| it.is_object());
    let metric_selector =
        metric_selector.and_then(|it| labels::LabelSelector::from_object(&it.into()).ok());
    let metric_selector = metric_selector.map(|it| it.to_string()).unwrap_or_default();
    let base_query = |group: &str, resource: String| PlanQuery {
        group: group.to_owned(),
        version: "v1beta1".to_owned(),
        resource,
        namespace: namespace.to_owned(),
        ..PlanQuery::default()
    };
    let pods = || "pods".to_owned();
    Some(match json::text(metric, "/type") {
        "Pods" => PlanQuery {
            name: "*".to_owned(),
            subresource: name,
            label_selector: selector.to_owned(),
            metric_selector,
            ..base_query(CUSTOM, pods())
        },
        "Object" => {
            let object = described_object(source);
            let (key, _) = cache.owner_key(&object, namespace)?;
            let separator = if key.group().is_empty() { "" } else { "." };
            let resource = format!("{}{separator}{}", key.resource(), key.group());
            PlanQuery {
                name: object.name,
                subresource: name,
                metric_selector,
                ..base_query(CUSTOM, resource)
            }
        }
        "External" => PlanQuery { label_selector: metric_selector, ..base_query(EXTERNAL, name) },
        _ => PlanQuery {
            label_selector: selector.to_owned(),
            ..base_query("metrics.k8s.io", pods())
        },
    })
}

/// Returns the metric's `describedObject` as a reference.
fn described_object(source: &Value) -> OwnerRef {
    let text = |pointer| json::text(source, pointer).to_owned();
    OwnerRef {
        api_version: text("/describedObject/apiVersion"),
        kind: text("/describedObject/kind"),
        name: text("/describedObject/name"),
        uid: "".into(),
        is_controller: false,
        blocks_deletion: false,
    }
}

/// Each pod's (or one container's) usage of a resource. A pod is omitted if one of its containers has no value.
pub(super) fn resource_samples(
    observations: &Observations,
    query: Option<&PlanQuery>,
    resource: &str,
    container: Option<&str>,
) -> Result<PodSamples, String> {
    let list = query_result(observations, query).map_err(|it| {
        let message = client_error_message(&it, "pods.metrics.k8s.io");
        format!("unable to fetch metrics from resource metrics API: {message}")
    })?;
    let items = json::list(&list, "/items");
    if items.is_empty() {
        return Err("no metrics returned from resource metrics API".to_owned());
    }
    let mut samples = PodSamples::new();
    for item in items {
        let containers = json::list(item, "/containers").iter();
        let selected =
            containers.filter(|it| container.is_none_or(|name| json::text(it, "/name") == name));
        let amounts: Option<Vec<i64>> =
            selected.map(|it| parse_milli(&it["usage"][resource])).collect();
        let Some(amounts) = amounts.filter(|it| !it.is_empty()) else { continue };
        let sample = PodMetricSample {
            value: amounts.into_iter().fold(0, i64::saturating_add),
            timestamp: json::time(item, "/timestamp").unwrap_or(Timestamp::EPOCH),
            window: kactor_quantity::duration::parse(json::text(item, "/window"))
                .unwrap_or_default(),
        };
        samples.insert(json::text(item, "/metadata/name").to_owned(), sample);
    }
    Ok(samples)
}

/// A custom metric's value for each pod.
pub(super) fn pod_samples(
    observations: &Observations,
    query: Option<&PlanQuery>,
) -> Result<PodSamples, String> {
    let list = custom_metrics(observations, query)?;
    let mut samples = PodSamples::new();
    for item in json::list(&list, "/items") {
        let Some(value) = parse_milli(&item["value"]) else { continue };
        let seconds = json::int(item, "/windowSeconds").and_then(|it| u64::try_from(it).ok());
        let timestamp = json::time(item, "/timestamp").unwrap_or(Timestamp::EPOCH);
        let window = Duration::from_secs(seconds.unwrap_or(60));
        let pod = json::text(item, "/describedObject/name").to_owned();
        samples.insert(pod, PodMetricSample { value, timestamp, window });
    }
    Ok(samples)
}

/// A custom metric's value for one object.
pub(super) fn object_value(
    observations: &Observations,
    query: Option<&PlanQuery>,
) -> Result<i64, String> {
    let list = custom_metrics(observations, query)?;
    match json::list(&list, "/items") {
        [only] => Ok(parse_milli(&only["value"]).unwrap_or(0)),
        items => Err(format!(
            "unable to fetch metrics from custom metrics API: the custom metrics API server returned {} results when we asked for exactly one",
            items.len()
        )),
    }
}

/// The sum of an external metric's values.
pub(super) fn external_value(
    observations: &Observations,
    query: Option<&PlanQuery>,
) -> Result<i64, String> {
    let list = query_result(observations, query).map_err(|it| {
        let name = query.map_or("", |it| it.resource.as_str());
        let message = client_error_message(&it, &format!("{name}.{EXTERNAL}"));
        format!("unable to fetch metrics from external metrics API: {message}")
    })?;
    let items = json::list(&list, "/items");
    if items.is_empty() {
        return Err("no metrics returned from external metrics API".to_owned());
    }
    Ok(items.iter().filter_map(|it| parse_milli(&it["value"])).fold(0, i64::saturating_add))
}

fn custom_metrics(
    observations: &Observations,
    query: Option<&PlanQuery>,
) -> Result<Arc<Value>, String> {
    let list = query_result(observations, query).map_err(|it| {
        let message = match it.message.as_str() {
            NOT_SERVED_MESSAGE => "no custom metrics API (custom.metrics.k8s.io) registered",
            message => message,
        };
        format!("unable to fetch metrics from custom metrics API: {message}")
    })?;
    if json::list(&list, "/items").is_empty() {
        return Err("no metrics returned from custom metrics API".to_owned());
    }
    Ok(list)
}

fn query_result(
    observations: &Observations,
    query: Option<&PlanQuery>,
) -> Result<Arc<Value>, RequestFailure> {
    let result = query.and_then(|it| observations.query_results.get(it));
    result.cloned().unwrap_or_else(|| {
        let (reason, message) = ("NotFound".to_owned(), NOT_SERVED_MESSAGE.to_owned());
        Err(RequestFailure { code: 404, reason, message })
    })
}

/// Formats an error as client-go does, naming the resource if it is not served.
fn client_error_message(failure: &RequestFailure, resource: &str) -> String {
    match failure.message.as_str() {
        NOT_SERVED_MESSAGE => format!("{NOT_SERVED_MESSAGE} (get {resource})"),
        message => message.to_owned(),
    }
}

/// Parses a quantity into milli-units.
pub(super) fn parse_milli(value: &Value) -> Option<i64> {
    match value {
        Value::String(text) => quantity::parse(text, 1000),
        Value::Number(number) => quantity::parse(&number.to_string(), 1000),
        _ => None,
    }
}
