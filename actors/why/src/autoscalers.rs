//! Explains why a HorizontalPodAutoscaler does not scale, from its conditions and its target.

use std::time::Duration;

use kactor_json::Value;
use kactor_model::{json, meta};

use crate::cluster::{ApiResourceType, Cluster};
use crate::code;
use crate::finding::Finding;
use crate::near_miss::closest;
use crate::object::{condition, join_truncated, message, shell_word, title};
use crate::workloads::{self, count};

/// A new pod has no metrics at first.
const METRICS_WAIT_MAX: Duration = Duration::from_secs(180);

pub(crate) async fn explain(cluster: &Cluster<'_>, autoscaler: &Value) -> Finding {
    let (this, namespace) = (title(autoscaler), meta::namespace(autoscaler));
    let reference = &autoscaler["spec"]["scaleTargetRef"];
    let (kind, name) = (json::text(reference, "kind"), json::text(reference, "name"));
    let argument = format!(
        "{} -n {}",
        shell_word(&format!("{}/{name}", kind.to_lowercase())),
        shell_word(namespace)
    );
    let mut targets = Vec::new();
    for plural in ["deployments", "statefulsets"] {
        targets.extend(
            cluster
                .list(ApiResourceType::new("apps/v1", plural), namespace)
                .await
                .unwrap_or_default(),
        );
    }
    let target = targets.iter().find(|it| meta::kind(it) == kind && meta::name(it) == name);
    if let Some(it) = condition(autoscaler, "AbleToScale", "False") {
        let cause = format!("{this} cannot scale its target {kind} {name}: {}.", message(it));
        let same = targets.iter().find(|it| meta::name(it) == name);
        let similar = closest(name, targets.iter().map(meta::name))
            .and_then(|name| targets.iter().find(|it| meta::name(it) == name));
        let fix = match same.or(similar).or(targets.first().filter(|_| targets.len() == 1)) {
            _ if kind == "DaemonSet" => {
                "A DaemonSet has one pod per node and cannot be scaled; use a Deployment."
                    .to_owned()
            }
            _ if it["reason"] == "FailedUpdateScale" => {
                "Correct what rejects the update of the target.".to_owned()
            }
            Some(it) => format!(
                "Set spec.scaleTargetRef to apiVersion: apps/v1, kind: {}, name: {}.",
                meta::kind(it),
                meta::name(it)
            ),
            None => format!(
                "Correct spec.scaleTargetRef; the target must be in the namespace {namespace}."
            ),
        };
        return code::AUTOSCALER_TARGET.proved(cause).with_fix(fix);
    }
    if let Some(it) = condition(autoscaler, "ScalingActive", "False") {
        let text = message(it);
        let cause = format!("{this} is not scaling: {text}.");
        let missing = text
            .split_once("missing request for ")
            .map(|(_, it)| it.split(' ').collect::<Vec<_>>());
        let fix = match (json::text(it, "reason"), missing.as_deref()) {
            ("ScalingDisabled", _) => format!("Run `kubectl scale {argument} --replicas=1`; the autoscaler takes over from there."),
            ("AmbiguousSelector", _) => "Keep one autoscaler for these pods, or give their workloads distinct selectors.".to_owned(),
            (_, Some([resource, rest @ ..])) => {
                let container = rest.get(2).map(|it| format!(" -c {}", shell_word(it))).unwrap_or_default();
                let amount = if *resource == "cpu" { "cpu=100m" } else { "memory=128Mi" };
                format!(
                    "Set a request for {resource} on every container, because utilization is a percentage of it. For \
                     example: `kubectl set resources {argument}{container} --requests={amount}`."
                )
            }
            ("FailedGetPodsMetric" | "FailedGetObjectMetric" | "FailedGetExternalMetric", _) => {
                "A custom or external metric needs an adapter, such as prometheus-adapter or KEDA, that serves it under \
                 that name. Install or repair one (see `kubectl get apiservices`), or scale on cpu or memory."
                    .to_owned()
            }
            _ => {
                if let Some(target) = target
                    && let finding = workloads::explain_replicas(cluster, target).await
                    && finding.is_problem()
                {
                    let cause = format!("{this} gets no metrics from the pods of its target. {}", finding.cause);
                    return Finding { cause, ..finding }.with_link(autoscaler, "has no metrics");
                }
                if let Some(finding) = explain_missing_request(cluster, autoscaler, target, &argument).await {
                    return finding;
                }
                "A new pod has metrics only after about a minute. If this lasts, check `kubectl top pods` and `kactor why \
                 apiservice/v1beta1.metrics.k8s.io`."
                    .to_owned()
            }
        };
        let since = json::time(it, "lastTransitionTime").and_then(|it| cluster.age(it));
        let finding = match json::text(it, "reason") {
            "ScalingDisabled" => code::SCALED_TO_ZERO.note(cause),
            "FailedGetResourceMetric"
                if missing.is_none() && since.is_some_and(|it| it < METRICS_WAIT_MAX) =>
            {
                code::IN_PROGRESS.waiting(cause)
            }
            _ => code::AUTOSCALER_METRICS.proved(cause),
        };
        return finding.with_fix(fix);
    }
    if let Some(finding) = explain_missing_request(cluster, autoscaler, target, &argument).await {
        return finding;
    }
    let [desired, min, max] = ["status.desiredReplicas", "spec.minReplicas", "spec.maxReplicas"]
        .map(|it| count(autoscaler, it));
    let usage = describe_metrics(autoscaler);
    let limit =
        condition(autoscaler, "ScalingLimited", "True").map_or("", |it| json::text(it, "reason"));
    if let Some(target) = target.filter(|it| count(it, "status.readyReplicas") < desired)
        && let finding = workloads::explain_replicas(cluster, target).await
        && finding.is_problem()
    {
        return finding.with_link(autoscaler, format!("asks for {desired} replicas"));
    }
    if min == max && max > 0 {
        return code::AUTOSCALER_AT_LIMIT
            .note(format!(
                "{this} cannot scale, because minReplicas and maxReplicas are both {max}.{usage}"
            ))
            .with_fix("Raise spec.maxReplicas, unless a fixed number is intended.");
    }
    if limit == "TooManyReplicas" {
        let cause = format!(
            "{this} is at its limit: the metrics ask for more than its maxReplicas of {max}.{usage}"
        );
        return code::AUTOSCALER_AT_LIMIT.note(cause).with_fix("Raise spec.maxReplicas, or the pods' requests if they are far below what a pod normally uses.");
    }
    match condition(autoscaler, "AbleToScale", "True") {
        Some(it) if json::text(it, "reason").ends_with("Stabilized") => {
            code::IN_PROGRESS.waiting(format!("{this} keeps {desired} replicas during its stabilization window: {}.{usage}", message(it)))
                .with_fix("To follow the metrics sooner, lower stabilizationWindowSeconds in spec.behavior; for scaleDown it is 300 by default.")
        }
        Some(it) if limit.starts_with("Scale") => code::IN_PROGRESS.waiting(format!(
            "{this} asks for {desired} replicas, because the policies of spec.behavior limit the change ({limit}): {}.{usage}",
            message(it)
        )),
        Some(_) => Finding::healthy(format!("{this} is active and sets the replicas to {desired} (minReplicas {min}, maxReplicas {max}).{usage}")),
        None => code::IN_PROGRESS.waiting(format!("{this} has not been evaluated yet.")),
    }
}

/// The controller notices a missing request only once the pods have metrics.
async fn explain_missing_request(
    cluster: &Cluster<'_>,
    autoscaler: &Value,
    target: Option<&Value>,
    argument: &str,
) -> Option<Finding> {
    let target = target.filter(|_| condition(autoscaler, "ScalingActive", "True").is_none())?;
    // A pod has the requests that a LimitRange adds, and its template does not.
    let pods = workloads::pods_of(cluster, target).await?;
    let pod = pods
        .iter()
        .max_by_key(|it| meta::creation_timestamp(it))
        .filter(|it| it["spec"]["resources"].is_null())?;
    let metrics = json::list(autoscaler, "spec.metrics").iter();
    let mut resources = metrics
        .filter(|it| it["resource"]["target"]["type"] == "Utilization")
        .map(|it| json::text(it, "resource.name"));
    resources.find_map(|resource| {
        let lacks = |it: &&Value| it["resources"]["requests"][resource].is_null() && it["resources"]["limits"][resource].is_null();
        let container = json::text(json::list(pod, "spec.containers").iter().find(lacks)?, "name");
        let amount = if resource == "cpu" { "cpu=100m" } else { "memory=128Mi" };
        Some(code::AUTOSCALER_METRICS.proved(format!("{} cannot compute a utilization, because container {container} of {} has no request for {resource}.", title(autoscaler), title(target))).with_fix(format!("Set a request, for example: `kubectl set resources {argument} -c {} --requests={amount}`.", shell_word(container))))
    })
}

/// Such as ` Utilization: cpu 12% of the requests (target 50%).`
fn describe_metrics(autoscaler: &Value) -> String {
    let pairs = json::list(autoscaler, "spec.metrics")
        .iter()
        .zip(json::list(autoscaler, "status.currentMetrics"));
    let usages = join_truncated(pairs.filter_map(|(wanted, current)| {
        let (name, target) = (
            json::text(wanted, "resource.name"),
            json::integer(wanted, "resource.target.averageUtilization")?,
        );
        Some(format!(
            "{name} {}% of the requests (target {target}%)",
            json::integer(current, "resource.current.averageUtilization")?
        ))
    }));
    if usages.is_empty() { usages } else { format!(" Utilization: {usages}.") }
}
