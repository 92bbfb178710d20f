//! Judges a change by comparing a cluster's objects before and after it, for `kactor try` and `kactor whatif -f`.
//!
//! A *defect* is visible in one state, such as a reference to a missing Secret; it counts if the earlier state did not
//! have it. A *regression* needs both states, such as a claim that is gone. Both are about workloads rather than pods,
//! so that the names of pods do not matter.

use std::collections::BTreeSet;

use kactor_protocol::Timestamp;
use kactor_why::{HealthVerdict, find_problems};

mod availability;
mod certificates;
mod client_ports;
mod configuration;
mod containers;
mod custom_resources;
mod data;
mod dependencies;
mod extensions;
mod gateways;
mod new_backends;
mod pod_settings;
mod policies;
mod reader;
mod report;
mod retirement;
mod rights;
mod route_table;
mod routes;
mod safeguards;
mod services;
mod slips;
mod state;
#[cfg(test)]
mod tests;
mod values;

use reader::StateReader;
use report::Category;
pub use report::{ChangeReport, ChangeVerdict, HostOutage};
pub use state::ClusterObjects;

/// The kinds whose status on a copy says nothing about the real cluster, or is checked by a more exact rule here.
const KINDS_NOT_COMPARED: [&str; 10] = [
    "apiservice",
    "horizontalpodautoscaler",
    "poddisruptionbudget",
    "resourcequota",
    "gateway",
    "httproute",
    "grpcroute",
    "tlsroute",
    "tcproute",
    "udproute",
];

type DefectCheck = fn(&ClusterObjects, &mut ChangeReport);
type RegressionCheck = fn(&ClusterObjects, &ClusterObjects, &mut ChangeReport);

const DEFECT_CHECKS: [DefectCheck; 8] = [
    configuration::find_defects,
    containers::find_defects,
    services::find_defects,
    extensions::find_defects,
    gateways::find_defects,
    routes::find_defects,
    policies::find_defects,
    availability::find_defects,
];
/// `availability` is last, because it reports missing pods only for workloads that have no more specific finding.
const REGRESSION_CHECKS: [RegressionCheck; 17] = [
    configuration::compare,
    containers::compare,
    values::compare,
    pod_settings::compare,
    services::compare,
    new_backends::compare,
    client_ports::compare,
    extensions::compare,
    gateways::compare,
    routes::compare,
    policies::compare,
    rights::compare,
    data::compare,
    custom_resources::compare,
    dependencies::compare,
    safeguards::compare,
    availability::compare,
];

/// Both states are examined as of `now`, so that nothing counts as new only because time has passed.
pub async fn judge_change(
    before: &ClusterObjects,
    after: &ClusterObjects,
    now: Timestamp,
) -> ChangeReport {
    let (mut old, mut report) = (ChangeReport::default(), ChangeReport::default());
    for check in DEFECT_CHECKS {
        check(before, &mut old);
        check(after, &mut report);
    }
    report.harms.retain(|it| !old.harms.contains(it));
    REGRESSION_CHECKS.iter().for_each(|check| check(before, after, &mut report));
    for namespace in changed_namespaces(before, after) {
        add_new_problems([before, after], namespace, now, &mut report).await;
    }
    report
}

/// `None` stands for the whole cluster.
fn changed_namespaces<'a>(
    before: &'a ClusterObjects,
    after: &'a ClusterObjects,
) -> BTreeSet<Option<&'a str>> {
    let changed = before.changes(after).filter_map(|(_, old, new)| old.or(new));
    let namespaces: BTreeSet<&str> = changed.map(kactor_model::meta::namespace).collect();
    match namespaces.contains("") {
        true => BTreeSet::from([None]),
        false => namespaces.into_iter().map(Some).collect(),
    }
}

async fn add_new_problems(
    [before, after]: [&ClusterObjects; 2],
    namespace: Option<&str>,
    now: Timestamp,
    report: &mut ChangeReport,
) {
    let new = find_problems(&StateReader { state: after, now }, namespace).await;
    if new.truncated {
        report.unverified.insert("`why` reached its limit before it had checked everything".into());
    }
    report.unverified.extend(new.unreadable.iter().map(|it| format!("`why` failed to read {it}")));
    if new.groups.is_empty() {
        return;
    }
    let old = find_problems(&StateReader { state: before, now }, namespace).await;
    let broken = old.groups.iter().filter(|it| it.verdict == HealthVerdict::Problem);
    let broken: BTreeSet<&str> =
        broken.flat_map(|it| &it.objects).map(|it| before.workload_path(it)).collect();
    for group in new.groups.iter().filter(|it| it.verdict == HealthVerdict::Problem) {
        for object in group.objects.iter().map(|it| after.workload_path(it)) {
            let kind = object.split(['/', '.']).next().unwrap_or_default();
            if !broken.contains(object)
                && !KINDS_NOT_COMPARED.contains(&kind)
                && !report.has_harm(object)
                && !after.depends_on_driver(object)
            {
                let fix = group.fix.as_ref().map(|it| format!(" {it}")).unwrap_or_default();
                let category = if kind == "ingress" { Category::Traffic } else { Category::Broken };
                report.harm(category, object, format!("{}{fix}", group.cause));
            }
        }
    }
}
