//! Stub domains and upstream nameservers: what the ConfigMap `kube-dns` says goes onto the Service of that name.
//!
//! Nodes follow all Services already and may read no ConfigMap that no pod of theirs names; and so it is checked in one
//! place. A ConfigMap with a fault changes nothing, and gets an event. Format: kubernetes/dns pkg/dns/config.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use kactor_objects::names::dns1123_subdomain;
use kactor_view::Meta;
use serde_json::{Value, json};

use super::{NAMESPACE, PORT, SERVICE, key};
use crate::controller::Pass;
use crate::plan::{Plan, Severity, Verb};
use crate::question::Question;

/// JSON: addresses with ports by domain, `.` for all others. `node/network/src/dns/forwarders.rs` reads it.
pub(super) const ANNOTATION: &str = kactor_protocol::node::NAMESERVERS_ANNOTATION;
const UPSTREAMS_MAX: usize = 3;
const STUB_SERVERS_MAX: usize = 8;
/// So that all fit into an annotation.
const STUB_DOMAINS_MAX: usize = 256;
const TRY_AGAIN: Duration = Duration::from_secs(5);

/// The pass of the ConfigMap's key. `own` is the cluster's nameserver.
pub(super) fn reconcile(pass: &Pass<'_>, own: SocketAddr) -> Plan {
    let mut plan = Plan::new();
    let Some(service) = pass.view.services().get(&key("", "services")) else { return plan };
    if pass.facts.refused(Verb::Patch).is_some() {
        // The read between two tries would count as a success, after which the queue does not back off.
        plan.again_at(pass.now.plus(TRY_AGAIN));
        return plan;
    }
    let wanted = match pass.view.meta(pass.key) {
        None => None,
        Some(meta) => {
            let Some(body) = read(pass, meta, &mut plan) else { return plan };
            match annotation(&body["data"], own) {
                Ok(text) => text,
                Err(why) => {
                    let message = format!("{why}. Names are resolved as before until it is mended");
                    plan.note(pass.key, Severity::Warning, "InvalidConfiguration", message);
                    return plan;
                }
            }
        }
    };
    if service.meta.annotation(ANNOTATION) != wanted.as_deref() {
        plan.patch(&service.meta, json!({"metadata": {"annotations": {ANNOTATION: wanted}}}));
    }
    plan
}

/// The ConfigMap, whose data the view does not hold; else the plan asks for it.
fn read<'a>(pass: &Pass<'a>, meta: &Meta, plan: &mut Plan) -> Option<&'a Value> {
    let question = question();
    let is_new = |body: &Value| {
        let revision = body["metadata"]["resourceVersion"].as_str().and_then(|it| it.parse().ok());
        revision.is_some_and(|it: u64| it >= meta.revision.0)
    };
    match pass.facts.answers.get(&question) {
        Some(Ok(body)) if is_new(body) => return Some(body),
        Some(Err(refusal)) => {
            plan.trace(pass.key, "NotRead", refusal.message.clone());
            plan.again_at(pass.now.plus(TRY_AGAIN));
        }
        _ => plan.ask(pass.key, [question]),
    }
    None
}

fn question() -> Question {
    Question {
        version: "v1".to_owned(),
        resource: "configmaps".to_owned(),
        namespace: NAMESPACE.to_owned(),
        name: SERVICE.to_owned(),
        ..Question::default()
    }
}

/// `None` if the data name no nameserver.
fn annotation(data: &Value, own: SocketAddr) -> Result<Option<String>, String> {
    let text =
        |key: &str, empty| data[key].as_str().filter(|it| !it.trim().is_empty()).unwrap_or(empty);
    let stubs: BTreeMap<String, Vec<String>> = serde_json::from_str(text("stubDomains", "{}"))
        .map_err(|it| {
            format!(r#"stubDomains is not JSON like {{"corp.example": ["192.0.2.1"]}}: {it}"#)
        })?;
    let upstreams: Vec<String> = serde_json::from_str(text("upstreamNameservers", "[]"))
        .map_err(|it| format!(r#"upstreamNameservers is not JSON like ["192.0.2.1"]: {it}"#))?;
    if stubs.len() > STUB_DOMAINS_MAX {
        return Err(format!("stubDomains has {} domains, at most {STUB_DOMAINS_MAX}", stubs.len()));
    }
    let mut out = BTreeMap::new();
    for (domain, texts) in &stubs {
        let failed = |why: String| format!("stubDomains, {domain}: {why}");
        let name = domain.strip_suffix('.').unwrap_or(domain).to_ascii_lowercase();
        if !dns1123_subdomain(&name).is_empty() || name.split('.').any(|it| it.len() > 63) {
            return Err(failed("it is no domain like corp.example".to_owned()));
        }
        out.insert(name, servers(texts, STUB_SERVERS_MAX, own).map_err(failed)?);
    }
    if !upstreams.is_empty() {
        let all = servers(&upstreams, UPSTREAMS_MAX, own);
        out.insert(".".to_owned(), all.map_err(|why| format!("upstreamNameservers: {why}"))?);
    }
    Ok((!out.is_empty()).then(|| json!(out).to_string()))
}

fn servers(texts: &[String], len_max: usize, own: SocketAddr) -> Result<Vec<SocketAddr>, String> {
    if !(1..=len_max).contains(&texts.len()) {
        return Err(format!("name 1 to {len_max} nameservers, not {}", texts.len()));
    }
    let server = |text: &String| {
        let plain = text.parse().map(|it: IpAddr| SocketAddr::new(it, PORT));
        match plain.or_else(|_| text.parse()) {
            Ok(at) if at == own => Err(format!("{text} is the cluster's nameserver itself")),
            Ok(at) if at.port() != 0 && !at.ip().is_unspecified() => Ok(at),
            _ => Err(format!("`{text}` is no address like 192.0.2.1 or 192.0.2.1:5353")),
        }
    };
    texts.iter().map(server).collect()
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;

    #[test]
    fn the_data_are_read_as_kube_dns_reads_them_and_faults_are_named() {
        let line = |(stubs, upstreams): (&str, &str)| {
            let data = json!({"stubDomains": stubs, "upstreamNameservers": upstreams});
            match annotation(&data, "10.96.0.10:53".parse().unwrap()) {
                Ok(text) => format!("{}\n", text.as_deref().unwrap_or("none")),
                Err(why) => format!("{why}\n"),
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
            stubDomains, *.example: it is no domain like corp.example
            stubDomains, corp.example: name 1 to 8 nameservers, not 0
            stubDomains, corp.example: `ns.corp.example` is no address like 192.0.2.1 or 192.0.2.1:5353
            upstreamNameservers: 10.96.0.10 is the cluster's nameserver itself
            upstreamNameservers: `192.0.2.1:0` is no address like 192.0.2.1 or 192.0.2.1:5353
            upstreamNameservers: name 1 to 3 nameservers, not 4
        "#]]
        .assert_eq(&lines.map(line).concat());
    }
}
