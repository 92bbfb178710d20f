//! Checks that the hosts and paths of Ingresses and Gateway API routes are still served.

use std::collections::BTreeMap;

use kactor_json::Value;
use kactor_model::{json, meta};
use kactor_why::Confidence;
use kactor_why::ingress::tls::has_wrong_key;
use kactor_why::object::path;

use super::certificates::has_private_key;
use super::codes::{ROUTE_BROKEN, ROUTE_REMOVED, TLS_BROKEN};
use super::report::{ChangeReport, Finding};
use super::route_table::{INGRESSES, Route, all_routes};
use super::services::describe_dead_backend;
use super::state::ClusterObjects;

pub(super) fn find_defects(state: &ClusterObjects, report: &mut ChangeReport) {
    for route in all_routes(state) {
        if let Some((problem, need)) = describe_dead_backend(state, route.service, route.port) {
            let message = format!("Requests for {}{} fail: {problem}.", route.host, route.path);
            report.add(
                &path(route.object),
                Finding::new(ROUTE_BROKEN, Confidence::Proved, message).needing(need),
            );
        }
    }
}

/// Whether `new` takes the requests of `old`. A shorter prefix must lead to the same Service.
fn covers(new: &Route<'_>, old: &Route<'_>) -> bool {
    let prefix = format!("{}/", new.path.trim_end_matches('/'));
    match new.path == old.path {
        true => old.is_exact || !new.is_exact,
        false => {
            !new.is_exact
                && new.service == old.service
                && format!("{}/", old.path).starts_with(&prefix)
        }
    }
}

pub(super) fn compare(before: &ClusterObjects, after: &ClusterObjects, report: &mut ChangeReport) {
    let mut by_host = BTreeMap::<&str, Vec<Route<'_>>>::new();
    all_routes(after).into_iter().for_each(|it| by_host.entry(it.host).or_default().push(it));
    for old in all_routes(before) {
        let wildcard = format!("*.{}", old.host.split_once('.').unwrap_or_default().1);
        let broader =
            [wildcard.as_str(), ""].into_iter().filter_map(|it| by_host.get(it)).flatten();
        let mut candidates = by_host
            .get(old.host)
            .into_iter()
            .flatten()
            .chain(broader.filter(|it| it.service == old.service));
        let is_narrowed = candidates.clone().any(|it| it.path == old.path);
        if !candidates.any(|it| covers(it, &old))
            && describe_dead_backend(before, old.service, old.port).is_none()
        {
            let (address, service) = (format!("{}{}", old.host, old.path), old.service.1);
            let message = match is_narrowed {
                true => format!(
                    "The paths below {address} are no longer routed to Service {service}, as it now matches exactly."
                ),
                false => format!("{address} is no longer routed to Service {service}."),
            };
            report.proved(ROUTE_REMOVED, &path(old.object), message);
        }
    }
    for old in before.list(INGRESSES, "") {
        let Some(new) = after.find(INGRESSES, old) else { continue };
        let mut harm = |code, message: String| report.proved(code, &path(new), message);
        let has_class = |state: &ClusterObjects, it: &Value| {
            let class = json::opt_text(it, "spec.ingressClassName");
            class.is_none_or(|it| state.get("/networking.k8s.io/ingressclasses/", "", it).is_some())
        };
        if has_class(before, old) && !has_class(after, new) {
            harm(
                ROUTE_BROKEN,
                format!(
                    "IngressClass {} does not exist.",
                    json::text(new, "spec.ingressClassName")
                ),
            );
        }
        for name in json::list(new, "spec.tls").iter().map(|it| json::text(it, "secretName")) {
            let secrets =
                [before, after].map(|it| it.get("//secrets/", meta::namespace(new), name));
            if secrets.map(|it| it.map(has_private_key)) == [Some(true), Some(false)] {
                harm(
                    TLS_BROKEN,
                    format!("Secret {name} no longer has a PEM private key in tls.key."),
                );
            }
            // `why` would not get this far for an Ingress that has another problem.
            if secrets.map(|it| it.is_some_and(has_wrong_key)) == [false, true] {
                harm(
                    TLS_BROKEN,
                    format!("The tls.key of Secret {name} does not belong to the certificate."),
                );
            }
        }
        let kept = secured_hosts(after, new);
        for host in secured_hosts(before, old).iter().filter(|it| !kept.contains(it)) {
            harm(TLS_BROKEN, format!("The host {host} loses its TLS certificate."));
        }
    }
}

fn secured_hosts(state: &ClusterObjects, ingress: &Value) -> Vec<String> {
    let has_secret = |it: &&Value| {
        state.get("//secrets/", meta::namespace(ingress), json::text(it, "secretName")).is_some()
    };
    let or_any = |hosts: Vec<String>| if hosts.is_empty() { vec!["*".to_owned()] } else { hosts };
    json::list(ingress, "spec.tls")
        .iter()
        .filter(has_secret)
        .flat_map(|it| or_any(json::texts(it, "hosts")))
        .collect()
}
