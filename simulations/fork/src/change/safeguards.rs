//! Checks for settings and objects that protect a running application and vanish, as when a chart loses its values, and
//! for objects that land in the wrong namespace. Nearly all of that may be intended, and is only noted.

use std::collections::BTreeSet;

use kactor_json::Value;
use kactor_model::labels::LabelSelector;
use kactor_model::{json, meta};
use kactor_why::ingress::rules::annotation;
use kactor_why::object::path;

use super::availability::n_autoscalers;
use super::codes::{AUTOSCALER_BROKEN, OPEN_TO_EVERYBODY, SAFEGUARD_REMOVED, WRONG_NAMESPACE};
use super::report::ChangeReport;
use super::slips::{has_any, is_any};
use super::state::{ClusterObjects, Workload, containers, writes_claim};

/// A kind, a field, the value that protects or nothing for any value, and the consequence of losing it.
const FIELDS: [[&str; 4]; 7] = [
    ["Service", "/spec/clusterIP", "None", "its pods lose their own DNS names"],
    ["Service", "/spec/sessionAffinity", "ClientIP", "clients no longer stay with one pod"],
    ["Service", "/spec/publishNotReadyAddresses", "", "starting pods cannot find each other"],
    ["Service", "/spec/loadBalancerSourceRanges", "", "it is open to every address"],
    ["Service", "/spec/loadBalancerIP", "", "its address can change"],
    ["CronJob", "/spec/concurrencyPolicy", "Forbid", "its runs can overlap or end each other"],
    ["CronJob", "/spec/timeZone", "", "it runs at other times"],
];
/// A kind, and parts of the keys of annotations that its clients or pods depend on.
const ANNOTATIONS: [[&str; 2]; 3] = [
    [
        "Ingress",
        "/auth-url|/auth-type|/auth-tls-secret|list-source-range|/rewrite-target|/backend-protocol|\
     /ssl-passthrough|/proxy-body-size|/proxy-read-timeout|/enable-cors|/use-regex",
    ],
    [
        "Service",
        "load-balancer-internal|load-balancer-type|load-balancer-scheme|load-balancer-ssl-cert|proxy-protocol",
    ],
    ["ServiceAccount", "/role-arn|/gcp-service-account|identity/client-id"],
];
const DATABASE_PORTS: [i64; 6] = [3306, 5432, 6379, 9200, 11211, 27017];

fn is_public(binding: &Value) -> bool {
    let everybody =
        "system:anonymous|system:unauthenticated|system:authenticated|system:serviceaccounts";
    json::list(binding, "subjects").iter().any(|it| is_any(json::text(it, "name"), everybody))
        && is_any(json::text(binding, "roleRef.name"), "cluster-admin|admin|edit")
}

fn lost_settings(old: &Value, new: &Value) -> Vec<String> {
    let (kind, mut problems) = (meta::kind(new), Vec::new());
    for [_, pointer, value, consequence] in FIELDS.iter().filter(|it| it[0] == kind) {
        let has = |it: &Value| {
            it.pointer(pointer)
                .is_some_and(|it| if value.is_empty() { !json::is_empty(it) } else { it == *value })
        };
        if has(old) && !has(new) {
            let setting = format!("{} {value}", pointer.trim_start_matches("/spec/"));
            problems.push(format!("It loses {}, so {consequence}.", setting.trim_end()));
        }
    }
    // Annotations may change together with the rules that they are for.
    if old["spec"]["rules"] == new["spec"]["rules"] {
        for [_, parts] in ANNOTATIONS.iter().filter(|it| it[0] == kind) {
            let has = |it: &Value, part: &str| {
                json::entries(it, "metadata.annotations").any(|it| it.0.contains(part))
            };
            for part in parts.split('|').filter(|it| has(old, it) && !has(new, it)) {
                let mut keys = json::entries(old, "metadata.annotations").map(|it| it.0);
                problems.extend(
                    keys.find(|it| it.contains(part))
                        .map(|it| format!("It loses the annotation {it}.")),
                );
            }
        }
        if annotation(old, "rewrite-target").is_none()
            && annotation(new, "rewrite-target").is_some_and(|target| {
                let mut paths = json::list(new, "spec.rules")
                    .iter()
                    .flat_map(|it| json::list(it, "http.paths"));
                !target.contains('$') && paths.any(|it| it["path"] != target)
            })
        {
            problems.push("Its new rewrite-target sends all requests to one path.".to_owned());
        }
    }
    let is_exposed = |it: &Value| {
        is_any(json::text(it, "spec.type"), "LoadBalancer|NodePort")
            && json::list(it, "spec.loadBalancerSourceRanges").is_empty()
            && !json::entries(it, "metadata.annotations")
                .any(|it| has_any(it.0, "internal|load-balancer-type"))
            && json::list(it, "spec.ports")
                .iter()
                .any(|it| it["port"].as_i64().is_some_and(|it| DATABASE_PORTS.contains(&it)))
    };
    let is_balancer =
        |it: &Value| it["spec"]["type"] == "LoadBalancer" && it["spec"]["loadBalancerIP"].is_null();
    let others = [
        (
            kind == "Service" && is_exposed(new) && !is_exposed(old),
            "It opens a database's port to clients outside the cluster.",
        ),
        (
            is_balancer(old) && is_balancer(new) && meta::uid(old) != meta::uid(new),
            "It is created again, so its address can change.",
        ),
        (
            meta::label(old, "istio-injection") == Some("enabled")
                && meta::label(new, "istio-injection") != Some("enabled")
                && meta::label(new, "istio.io/rev").is_none(),
            "Its next pods get no Istio proxy.",
        ),
    ];
    problems.extend(others.iter().filter(|it| it.0).map(|it| it.1.to_owned()));
    problems
}

fn has_budget(state: &ClusterObjects, workload: &Workload) -> bool {
    state.list("/policy/poddisruptionbudgets/", workload.namespace()).any(|it| {
        LabelSelector::from_object(&it["spec"]["selector"])
            .is_ok_and(|it| it.matches(meta::labels(&workload.pod)))
    })
}

/// Returns the namespace in which an object that is new in `default` exists already, if it was likely meant for that.
fn meant_namespace<'a>(states: [&'a ClusterObjects; 2], key: &str, new: &Value) -> Option<&'a str> {
    let [before, after] = states;
    let (prefix, name) = key
        .split_once("default/")
        .filter(|_| meta::namespace(new) == "default" && !ClusterObjects::is_derived(new))?;
    let twin = before.list(prefix, "").find(|it| meta::name(it) == name)?;
    let programs = [(before, twin), (after, new)]
        .map(|(state, it)| state.workloads.get(&path(it)).map(Workload::programs));
    let is_meant = programs[0] == programs[1]
        && (programs[0].is_some() || before.active_in("default").is_empty());
    // A new application may have the same names for its ConfigMaps and Secrets as another.
    let known = BTreeSet::from_iter(before.active().map(|it| meta::name(&it.object)));
    let is_own =
        after.active_in("default").iter().any(|it| !known.contains(meta::name(&it.object)));
    (is_meant && !is_own).then(|| meta::namespace(twin))
}

pub(super) fn compare(before: &ClusterObjects, after: &ClusterObjects, report: &mut ChangeReport) {
    for (key, old, new) in before.changes(after) {
        let Some(new) = new else { continue };
        if is_public(new) && !old.is_some_and(is_public) {
            let message =
                format!("It gives the role {} to everybody.", json::text(new, "roleRef.name"));
            report.proved(OPEN_TO_EVERYBODY, &path(new), message);
        }
        if let Some(old) = old {
            lost_settings(old, new)
                .into_iter()
                .for_each(|it| report.note(SAFEGUARD_REMOVED, &path(new), it));
        } else if let Some(it) = meant_namespace([before, after], key, new) {
            let message = format!(
                "It is created in the namespace default, and the one in {it} stays as it is. Is `-n {it}` missing?"
            );
            report.note(WRONG_NAMESPACE, &path(new), message);
        }
    }
    for (old, new) in before.kept(after) {
        let scalers = (n_autoscalers(before, old), n_autoscalers(after, new));
        if scalers.1 > scalers.0.max(1) {
            report.proved(
                AUTOSCALER_BROKEN,
                &new.path,
                "Several autoscalers now compete for its replicas.",
            );
        }
        let (from, to) = (&old.pod["spec"], &new.pod["spec"]);
        let recreates = |it: &Workload| it.object["spec"]["strategy"]["type"] == "Recreate";
        let spreads = |it: &Value| {
            !json::is_empty(&it["topologySpreadConstraints"])
                || !json::is_empty(&it["affinity"]["podAntiAffinity"])
        };
        let problems = [
            (
                new.replicas > 1 && spreads(from) && !spreads(to),
                "Nothing spreads its pods over hosts any more.",
            ),
            (scalers.0 > 0 && scalers.1 == 0, "No autoscaler scales it any more."),
            (
                new.replicas > 1 && has_budget(before, old) && !has_budget(after, new),
                "No PodDisruptionBudget covers it any more, so a drain can stop all of its pods.",
            ),
            (
                !json::is_empty(&from["priorityClassName"])
                    && json::is_empty(&to["priorityClassName"]),
                "It loses its PriorityClass, so other pods can preempt it.",
            ),
            (
                to["terminationGracePeriodSeconds"] == 0
                    && from["terminationGracePeriodSeconds"] != 0,
                "Its pods are now killed without a grace period.",
            ),
            (
                recreates(old)
                    && !recreates(new)
                    && containers(&new.pod).any(|it| writes_claim(&new.pod, it)),
                "Without the strategy Recreate, an old and a new pod need its claim at once.",
            ),
        ];
        for (_, problem) in problems.iter().filter(|it| it.0) {
            report.note(SAFEGUARD_REMOVED, &new.path, *problem);
        }
    }
}
