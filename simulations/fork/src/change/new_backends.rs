//! Checks that the workloads that join a Service's backends serve its target ports.

use kactor_json::Value;
use kactor_model::json;
use kactor_why::object::path;
use kactor_why::service::target_port;

use super::codes::{BACKENDS_CHANGED, WRONG_TARGET_PORT};
use super::live::{are_same_programs, witnesses};
use super::report::ChangeReport;
use super::services::SERVICES;
use super::state::{ClusterObjects, Workload, containers, image_name};

/// Whether the container declares or probes the port.
fn serves(container: &Value, port: i64) -> bool {
    let probes = ["startupProbe", "readinessProbe", "livenessProbe"].map(|it| &container[it]);
    let is_probed = |probe: &&Value| {
        ["httpGet", "tcpSocket", "grpc"].iter().any(|it| probe[*it]["port"] == port)
    };
    json::list(container, "ports").iter().any(|it| it["containerPort"] == port)
        || probes.iter().any(is_probed)
}

/// Returns the container that declares or probes the target of a Service's port.
fn server<'a>(workload: &'a Workload, port: &Value) -> Option<&'a Value> {
    let number = target_port(port, &workload.pod)?;
    containers(&workload.pod).find(|it| serves(it, number))
}

/// Leaves out the image's tag, in which a canary differs.
fn program(container: &Value) -> (&str, &[Value], &[Value]) {
    (image_name(container), json::list(container, "command"), json::list(container, "args"))
}

/// `env` does not count, because a chart often gives all of its workloads the same variables.
fn has_argument(pod: &Value, port: i64) -> bool {
    let words = containers(pod).map(program).flat_map(|it| it.1.iter().chain(it.2));
    let mut numbers =
        words.filter_map(Value::as_str).flat_map(|it| it.split(|it: char| !it.is_ascii_digit()));
    numbers.any(|it| it.parse() == Ok(port))
}

pub(super) fn compare(before: &ClusterObjects, after: &ClusterObjects, report: &mut ChangeReport) {
    for old in before.list(SERVICES, "") {
        let Some(new) = after.find(SERVICES, old) else { continue };
        let earlier = before.backends(old);
        let (kept, joined): (Vec<_>, Vec<_>) = after
            .backends(new)
            .into_iter()
            .partition(|it| earlier.iter().any(|old| old.path == it.path));
        // `services` judges a selector that switches to other pods altogether.
        let is_switch = kept.is_empty() && old["spec"]["selector"] != new["spec"]["selector"];
        if earlier.is_empty() || is_switch {
            continue;
        }
        let present = if kept.is_empty() { &earlier } else { &kept };
        for workload in joined {
            // `ports` checks a program that already runs.
            let is_observed = before.workloads.get(&workload.path).is_some_and(|old| {
                witnesses(old).next().is_some()
                    && are_same_programs([before, after], [old, workload])
            });
            for port in json::list(new, "spec.ports").iter().filter(|_| !is_observed) {
                check_port(&path(new), port, present, workload, report);
            }
        }
    }
}

fn check_port(
    service: &str,
    port: &Value,
    present: &[&Workload],
    joined: &Workload,
    report: &mut ChangeReport,
) {
    let is_copy_of = |other: &&Workload| {
        let main = server(other, port).or(json::list(&other.pod, "spec.containers").first());
        let mut own = json::list(&joined.pod, "spec.containers").iter();
        main.is_some_and(|main| own.any(|it| program(it) == program(main)))
    };
    if server(joined, port).is_some() || present.iter().any(is_copy_of) {
        return;
    }
    let gain = format!(
        "now also selects {}, which neither declares nor probes the targetPort {}",
        joined.path, port["targetPort"]
    );
    // A pod that lacks a named port gets no traffic for it.
    let is_unserved =
        target_port(port, &joined.pod).is_some_and(|it| !has_argument(&joined.pod, it));
    match present.iter().find(|it| server(it, port).is_some()) {
        Some(other) if is_unserved => {
            let message = format!(
                "It {gain} and runs another program than {}, which does. Connections to the new pods are likely to \
                 fail. Narrow the selector, or give those pods other labels.",
                other.path
            );
            report.likely(WRONG_TARGET_PORT, service, message);
        }
        _ => report.note(BACKENDS_CHANGED, service, format!("It {gain}.")),
    }
}
