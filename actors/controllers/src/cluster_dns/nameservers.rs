//! Stub domains and upstream nameservers: copies the `kube-dns` ConfigMap into an annotation on the `kube-dns` Service.
//!
//! Nodes already watch all Services, and may only read ConfigMaps that their pods reference. This also validates the
//! configuration in one place. An invalid ConfigMap changes nothing and gets a warning Event. The format is that of
//! kubernetes/dns pkg/dns/config. A second annotation has the static records and rewrites (see `records`).

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use kactor_cache::Meta;
use kactor_objects::names::dns1123_subdomain;
use serde_json::{Value, json};

use super::{NAMESPACE, PORT, SERVICE, key, records};
use crate::controller::ReconcileContext;
use crate::plan::{EventSeverity, Plan, RequestVerb};
use crate::query::PlanQuery;

/// A JSON map from domain to nameserver addresses with ports; `.` is the default. `node/network` reads it for DNS
/// forwarding.
pub(super) const ANNOTATION: &str = kactor_protocol::node::NAMESERVERS_ANNOTATION;
const UPSTREAMS_MAX: usize = 3;
const STUB_SERVERS_MAX: usize = 8;
/// Keeps the annotation within the size limit.
const STUB_DOMAINS_MAX: usize = 256;
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Reconciles the ConfigMap. `cluster_dns` is the address of the cluster's own DNS server.
pub(super) fn reconcile(ctx: &ReconcileContext<'_>, cluster_dns: SocketAddr) -> Plan {
    let mut plan = Plan::new();
    let Some(service) = ctx.cache.services().get(&key("", "services")) else { return plan };
    if ctx.observations.first_failure(RequestVerb::Patch).is_some() {
        // Wait before reading the ConfigMap again: a successful read between two failed patches would reset the work
        // queue's backoff.
        plan.requeue_at(ctx.now.plus(RETRY_DELAY));
        return plan;
    }
    let (servers, records) = match ctx.cache.meta(ctx.key) {
        None => (None, None),
        Some(meta) => {
            let Some(body) = read_config_map(ctx, meta, &mut plan) else { return plan };
            let annotations = build_annotation(&body["data"], cluster_dns).and_then(|servers| {
                Ok((servers, records::build_annotation(body).map_err(|it| it.to_string())?))
            });
            match annotations {
                Ok(annotations) => annotations,
                Err(error) => {
                    let message = format!(
                        "{error}. The previous DNS configuration stays in effect until this is fixed"
                    );
                    plan.record_event(
                        ctx.key,
                        EventSeverity::Warning,
                        "InvalidConfiguration",
                        message,
                    );
                    return plan;
                }
            }
        }
    };
    if service.meta.annotation(ANNOTATION) != servers.as_deref()
        || service.meta.annotation(records::ANNOTATION) != records.as_deref()
    {
        let annotations = json!({ANNOTATION: servers, (records::ANNOTATION): records});
        plan.patch(&service.meta, json!({"metadata": {"annotations": annotations}}));
    }
    plan
}

/// Returns the ConfigMap's body if a query has read it, and otherwise plans that query. The cache holds only a
/// ConfigMap's metadata.
fn read_config_map<'a>(
    ctx: &ReconcileContext<'a>,
    meta: &Meta,
    plan: &mut Plan,
) -> Option<&'a Value> {
    let query = config_map_query();
    let is_current = |body: &Value| {
        let revision = body["metadata"]["resourceVersion"].as_str().and_then(|it| it.parse().ok());
        revision.is_some_and(|it: u64| it >= meta.revision.0)
    };
    match ctx.observations.query_results.get(&query) {
        Some(Ok(body)) if is_current(body) => return Some(body),
        Some(Err(failure)) => {
            plan.explain(ctx.key, "NotRead", failure.message.clone());
            plan.requeue_at(ctx.now.plus(RETRY_DELAY));
        }
        _ => plan.query(ctx.key, [query]),
    }
    None
}

fn config_map_query() -> PlanQuery {
    PlanQuery {
        version: "v1".to_owned(),
        resource: "configmaps".to_owned(),
        namespace: NAMESPACE.to_owned(),
        name: SERVICE.to_owned(),
        ..PlanQuery::default()
    }
}

/// Builds the annotation value; `None` if no nameserver is configured.
fn build_annotation(data: &Value, cluster_dns: SocketAddr) -> Result<Option<String>, String> {
    let text =
        |key: &str, empty| data[key].as_str().filter(|it| !it.trim().is_empty()).unwrap_or(empty);
    let stubs: BTreeMap<String, Vec<String>> = serde_json::from_str(text("stubDomains", "{}"))
        .map_err(|it| {
            format!(r#"stubDomains is not JSON like {{"corp.example": ["192.0.2.1"]}}: {it}"#)
        })?;
    let upstreams: Vec<String> = serde_json::from_str(text("upstreamNameservers", "[]"))
        .map_err(|it| format!(r#"upstreamNameservers is not JSON like ["192.0.2.1"]: {it}"#))?;
    if stubs.len() > STUB_DOMAINS_MAX {
        return Err(format!(
            "stubDomains has {} domains; at most {STUB_DOMAINS_MAX} are allowed",
            stubs.len()
        ));
    }
    let mut servers_by_domain = BTreeMap::new();
    for (domain, addresses) in &stubs {
        let with_context = |error: String| format!("stubDomains, {domain}: {error}");
        let name = domain.strip_suffix('.').unwrap_or(domain).to_ascii_lowercase();
        if !dns1123_subdomain(&name).is_empty() || name.split('.').any(|it| it.len() > 63) {
            return Err(with_context(
                "invalid domain: expected a name like corp.example".to_owned(),
            ));
        }
        servers_by_domain.insert(
            name,
            parse_nameservers(addresses, STUB_SERVERS_MAX, cluster_dns).map_err(with_context)?,
        );
    }
    if !upstreams.is_empty() {
        let upstream_servers = parse_nameservers(&upstreams, UPSTREAMS_MAX, cluster_dns);
        servers_by_domain.insert(
            ".".to_owned(),
            upstream_servers.map_err(|error| format!("upstreamNameservers: {error}"))?,
        );
    }
    Ok((!servers_by_domain.is_empty()).then(|| json!(servers_by_domain).to_string()))
}

fn parse_nameservers(
    addresses: &[String],
    len_max: usize,
    cluster_dns: SocketAddr,
) -> Result<Vec<SocketAddr>, String> {
    if !(1..=len_max).contains(&addresses.len()) {
        return Err(format!("expected 1 to {len_max} nameservers, got {}", addresses.len()));
    }
    let server = |text: &String| {
        let with_default_port = text.parse().map(|it: IpAddr| SocketAddr::new(it, PORT));
        match with_default_port.or_else(|_| text.parse()) {
            Ok(address) if address == cluster_dns => {
                Err(format!("{text} is the cluster's own DNS server"))
            }
            Ok(address) if address.port() != 0 && !address.ip().is_unspecified() => Ok(address),
            _ => Err(format!(
                "invalid address `{text}`: expected one like 192.0.2.1 or 192.0.2.1:5353"
            )),
        }
    };
    addresses.iter().map(server).collect()
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;

    #[test]
    fn parses_kube_dns_config_and_reports_errors() {
        let line = |(stubs, upstreams): (&str, &str)| {
            let data = json!({"stubDomains": stubs, "upstreamNameservers": upstreams});
            match build_annotation(&data, "10.96.0.10:53".parse().unwrap()) {
                Ok(text) => format!("{}\n", text.as_deref().unwrap_or("none")),
                Err(error) => format!("{error}\n"),
            }
        };
        let lines = [
            ("", "\n"),
            ("{}", "[]"),
            (r#"{"Corp.example.": ["192.0.2.1", "192.0.2.2:5353"]}"#, ""),
            ("", r#"["2001:db8::1", "[2001:db8::2]:54"]"#),
            ("corp.example: 192.0.2.1", ""),
            (r#"{"*.example": ["192.0.2.1"]}"#, ""),
            (r#"{"corp.example": []}"#, ""),
            (r#"{"corp.example": ["ns.corp.example"]}"#, ""),
            ("", r#"["10.96.0.10"]"#),
            ("", r#"["192.0.2.1:0"]"#),
            ("", r#"["192.0.2.1", "192.0.2.2", "192.0.2.3", "192.0.2.4"]"#),
        ];
        expect![[r#"
            none
            none
            {"corp.example":["192.0.2.1:53","192.0.2.2:5353"]}
            {".":["[2001:db8::1]:53","[2001:db8::2]:54"]}
            stubDomains is not JSON like {"corp.example": ["192.0.2.1"]}: expected value at line 1 column 1
            stubDomains, *.example: invalid domain: expected a name like corp.example
            stubDomains, corp.example: expected 1 to 8 nameservers, got 0
            stubDomains, corp.example: invalid address `ns.corp.example`: expected one like 192.0.2.1 or 192.0.2.1:5353
            upstreamNameservers: 10.96.0.10 is the cluster's own DNS server
            upstreamNameservers: invalid address `192.0.2.1:0`: expected one like 192.0.2.1 or 192.0.2.1:5353
            upstreamNameservers: expected 1 to 3 nameservers, got 4
        "#]]
        .assert_eq(&lines.map(line).concat());
    }
}
