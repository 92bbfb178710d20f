//! Where the numbers of a metric come from: which question is asked for it, and what the answer says.
//!
//! Resource metrics are those of metrics.k8s.io; all others are served by somebody's own API, or not at all.

use std::sync::Arc;
use std::time::Duration;

use kactor_objects::labels::{self, Operator};
use kactor_protocol::Timestamp;
use kactor_view::{ClusterView, OwnerRef, Selector, json, quantity};
use serde_json::{Value, json as tree};

use super::replicas::{Sample, Samples};
use crate::plan::{Facts, Refusal};
use crate::question::Question;

const CUSTOM: &str = "custom.metrics.k8s.io";
const EXTERNAL: &str = "external.metrics.k8s.io";
/// How the API says that it does not serve a group.
const UNSERVED: &str = "the server could not find the requested resource";

/// A `Scale`'s selector as the view reads it; an empty `Err`: there is none.
pub(super) fn selector(text: &str) -> Result<Selector, String> {
    if text.is_empty() {
        return Err(String::new());
    }
    let query = labels::Selector::parse(text).map_err(|it| it.to_string())?;
    let (mut equal, mut terms) = (tree!({}), Vec::new());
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
        terms.push(tree!({"key": it.key, "operator": operator, "values": it.values}));
    }
    Ok(Selector::parse(Some(&tree!({"matchLabels": equal, "matchExpressions": terms}))))
}

/// The field of a metric that describes it, by its type.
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

/// What must be asked to know a metric of the selected Pods. `None`: nobody could answer.
pub(super) fn question(
    metric: &Value,
    namespace: &str,
    selector: &str,
    view: &ClusterView,
) -> Option<Question> {
    let source = &metric[source_of(metric)?];
    let name = json::text(source, "/metric/name").to_owned();
    let own_selector = json::find(source, "/metric/selector").filter(|it| it.is_object());
    let own_selector = own_selector.and_then(|it| labels::Selector::from_object(it).ok());
    let own_selector = own_selector.map(|it| it.to_string()).unwrap_or_default();
    let about = |group: &str, resource: String| Question {
        group: group.to_owned(),
        version: "v1beta1".to_owned(),
        resource,
        namespace: namespace.to_owned(),
        ..Question::default()
    };
    let pods = || "pods".to_owned();
    Some(match json::text(metric, "/type") {
        "Pods" => Question {
            name: "*".to_owned(),
            subresource: name,
            label_selector: selector.to_owned(),
            metric_selector: own_selector,
            ..about(CUSTOM, pods())
        },
        "Object" => {
            let object = described(source);
            let (key, _) = view.owner_key(&object, namespace)?;
            let group = if key.group().is_empty() { "" } else { "." };
            let resource = format!("{}{group}{}", key.resource(), key.group());
            Question {
                name: object.name,
                subresource: name,
                metric_selector: own_selector,
                ..about(CUSTOM, resource)
            }
        }
        "External" => Question { label_selector: own_selector, ..about(EXTERNAL, name) },
        _ => Question { label_selector: selector.to_owned(), ..about("metrics.k8s.io", pods()) },
    })
}

/// `describedObject`
fn described(source: &Value) -> OwnerRef {
    let text = |at| json::text(source, at).to_owned();
    OwnerRef {
        api_version: text("/describedObject/apiVersion"),
        kind: text("/describedObject/kind"),
        name: text("/describedObject/name"),
        uid: "".into(),
        is_controller: false,
        blocks_deletion: false,
    }
}

/// What each Pod, or one container of it, uses of a resource. A Pod is left out when one of its containers does not tell.
pub(super) fn resource(
    facts: &Facts,
    question: Option<&Question>,
    resource: &str,
    container: Option<&str>,
) -> Result<Samples, String> {
    let list = answer(facts, question).map_err(|it| {
        let why = told(&it, "pods.metrics.k8s.io");
        format!("unable to fetch metrics from resource metrics API: {why}")
    })?;
    let items = json::list(&list, "/items");
    if items.is_empty() {
        return Err("no metrics returned from resource metrics API".to_owned());
    }
    let mut samples = Samples::new();
    for item in items {
        let all = json::list(item, "/containers").iter();
        let meant = all.filter(|it| container.is_none_or(|name| json::text(it, "/name") == name));
        let amounts: Option<Vec<i64>> = meant.map(|it| milli(&it["usage"][resource])).collect();
        let Some(amounts) = amounts.filter(|it| !it.is_empty()) else { continue };
        let sample = Sample {
            value: amounts.into_iter().fold(0, i64::saturating_add),
            at: json::time(item, "/timestamp").unwrap_or(Timestamp::EPOCH),
            window: kactor_quantity::duration::read(json::text(item, "/window"))
                .unwrap_or_default(),
        };
        samples.insert(json::text(item, "/metadata/name").to_owned(), sample);
    }
    Ok(samples)
}

/// A custom metric of each Pod.
pub(super) fn of_pods(facts: &Facts, question: Option<&Question>) -> Result<Samples, String> {
    let list = custom(facts, question)?;
    let mut samples = Samples::new();
    for item in json::list(&list, "/items") {
        let Some(value) = milli(&item["value"]) else { continue };
        let seconds = json::int(item, "/windowSeconds").and_then(|it| u64::try_from(it).ok());
        let at = json::time(item, "/timestamp").unwrap_or(Timestamp::EPOCH);
        let window = Duration::from_secs(seconds.unwrap_or(60));
        let pod = json::text(item, "/describedObject/name").to_owned();
        samples.insert(pod, Sample { value, at, window });
    }
    Ok(samples)
}

/// A custom metric of one object.
pub(super) fn of_object(facts: &Facts, question: Option<&Question>) -> Result<i64, String> {
    let list = custom(facts, question)?;
    match json::list(&list, "/items") {
        [only] => Ok(milli(&only["value"]).unwrap_or(0)),
        items => Err(format!(
            "unable to fetch metrics from custom metrics API: the custom metrics API server returned {} results when we asked for exactly one",
            items.len()
        )),
    }
}

/// The sum of an external metric's values.
pub(super) fn external(facts: &Facts, question: Option<&Question>) -> Result<i64, String> {
    let list = answer(facts, question).map_err(|it| {
        let name = question.map_or("", |it| it.resource.as_str());
        let why = told(&it, &format!("{name}.{EXTERNAL}"));
        format!("unable to fetch metrics from external metrics API: {why}")
    })?;
    let items = json::list(&list, "/items");
    if items.is_empty() {
        return Err("no metrics returned from external metrics API".to_owned());
    }
    Ok(items.iter().filter_map(|it| milli(&it["value"])).fold(0, i64::saturating_add))
}

fn custom(facts: &Facts, question: Option<&Question>) -> Result<Arc<Value>, String> {
    let list = answer(facts, question).map_err(|it| {
        let why = match it.message.as_str() {
            UNSERVED => "no custom metrics API (custom.metrics.k8s.io) registered",
            why => why,
        };
        format!("unable to fetch metrics from custom metrics API: {why}")
    })?;
    if json::list(&list, "/items").is_empty() {
        return Err("no metrics returned from custom metrics API".to_owned());
    }
    Ok(list)
}

fn answer(facts: &Facts, question: Option<&Question>) -> Result<Arc<Value>, Refusal> {
    let answer = question.and_then(|it| facts.answers.get(it));
    answer.cloned().unwrap_or_else(|| {
        let (reason, message) = ("NotFound".to_owned(), UNSERVED.to_owned());
        Err(Refusal { code: 404, reason, message })
    })
}

/// As Kubernetes' clients tell it: what is not served is named.
fn told(refusal: &Refusal, resource: &str) -> String {
    match refusal.message.as_str() {
        UNSERVED => format!("{UNSERVED} (get {resource})"),
        why => why.to_owned(),
    }
}

/// A quantity in thousandths.
pub(super) fn milli(value: &Value) -> Option<i64> {
    match value {
        Value::String(text) => quantity::parse(text, 1000),
        Value::Number(number) => quantity::parse(&number.to_string(), 1000),
        _ => None,
    }
}
