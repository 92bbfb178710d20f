//! Explains a failing probe by the node's error, the sockets that listen in the pod, and the container's spec.

use std::time::Duration;

use kactor_json::Value;
use kactor_model::json;

use super::case::{Case, Suspect};
use super::output::quote;
use super::view::{ContainerView, declared_ports, mentions};
use super::{recurring, standby, start};
use crate::code::{
    CPU_THROTTLED, Confidence, LISTENS_ON_LOOPBACK, POD_STARTING, PROBE_FAILS, PROBE_MISMATCH,
    STANDBY,
};
use crate::evidence::describe_duration;
use crate::finding::{Finding, HealthVerdict, Quote, QuoteSource};
use crate::listeners::{PortState, list_ports};
use crate::object::message;
use crate::service::names::port_text;

/// How long any program may take to listen or to pass a probe before that counts as a problem.
pub(super) const START_TIME: Duration = Duration::from_secs(60);
const NO_EVENT: &str = "no Event has the error";
const NO_OUTPUT: &str = "it printed nothing";
/// The prober's errors about a connection that was accepted.
const PROTOCOL_ERRORS: [&str; 6] =
    ["tls", "corrupt", "malformed", "invalid http", "http response", " redirects"];

#[derive(Clone, Copy, PartialEq)]
pub(super) struct ProbeKind {
    field: &'static str,
    /// As Events spell it.
    name: &'static str,
}

const LIVENESS: ProbeKind = ProbeKind { field: "livenessProbe", name: "Liveness" };
pub(super) const READINESS: ProbeKind = ProbeKind { field: "readinessProbe", name: "Readiness" };
const STARTUP: ProbeKind = ProbeKind { field: "startupProbe", name: "Startup" };

/// Keeps a possible cause visible while the start may still succeed.
pub(super) fn as_starting(finding: Finding) -> Finding {
    let confidence = finding.confidence.max(Confidence::Likely);
    Finding { verdict: HealthVerdict::Waiting, code: POD_STARTING, confidence, ..finding }
}

/// Returns the end of a sentence about a probe's error. What a probe's command printed is quoted apart instead.
pub(super) fn split_error(
    container: &ContainerView<'_>,
    probe: &Value,
    error: &str,
) -> (String, Vec<Quote>) {
    match probe["exec"].is_object() && ![NO_EVENT, NO_OUTPUT].contains(&error) {
        true => (String::new(), vec![quote(QuoteSource::Probe, container.name(), error)]),
        false => (format!(": {error}"), Vec::new()),
    }
}

/// How long after the container's start the probe may fail without consequence.
fn allowed_time(probe: &Value) -> Duration {
    let number = |field: &str, default: u64| probe[field].as_u64().unwrap_or(default);
    let retries = number("periodSeconds", 10).saturating_mul(number("failureThreshold", 3));
    Duration::from_secs(number("initialDelaySeconds", 0).saturating_add(retries))
}

/// Returns the symptom of an exit that a liveness or startup probe caused, and what the probe's error suggests.
pub(super) async fn explain_kill(
    case: &Case<'_>,
    events: &[Value],
) -> Option<(Finding, Option<Suspect>)> {
    let (container, exit) = (case.container, case.run);
    let kind = [LIVENESS, STARTUP].into_iter().find(|kind| {
        let killing =
            format!("Container {} failed {} probe", container.name(), kind.name.to_lowercase());
        // The Event may be about an earlier run.
        let is_current = |it: &Value| {
            matches!(exit["exitCode"].as_i64(), Some(0 | 137 | 143))
                || json::time(it, "lastTimestamp") >= json::time(exit, "startedAt")
        };
        events.iter().any(|it| message(it).starts_with(&killing) && is_current(it))
    })?;
    let (this, probe) = (container.title(), &container.spec[kind.field]);
    let error = last_failure(events, container, kind).unwrap_or(NO_EVENT);
    let check = format!("{} ({})", kind.field, describe(probe));
    let (detail, output) = split_error(container, probe, error);
    let cause = format!("{this} was killed because its {check} fails{detail}.");
    let fix = format!(
        "The probe allows about {} after the start. If the program starts too slowly, give it a startupProbe with a \
         high failureThreshold. Otherwise correct the probe, or what makes it fail.",
        describe_duration(allowed_time(probe))
    );
    Some((
        Finding { output, ..PROBE_FAILS.symptom(cause).with_fix(fix) },
        diagnose(case, probe, error).await,
    ))
}

/// Explains a running container that has not passed its startup or readiness probe.
pub(super) async fn explain_unready(case: Case<'_>) -> Option<Finding> {
    let (cluster, container) = (case.cluster, case.container);
    let has_startup = container.spec[STARTUP.field].is_object();
    let kind = if has_startup && container.status["started"] != true { STARTUP } else { READINESS };
    let probe = Some(&container.spec[kind.field]).filter(|it| it.is_object())?;
    let flapping = recurring::explain_flapping(cluster, container.pod, &case.facts).await;
    if let Some(finding) = flapping.filter(Finding::is_problem) {
        return Some(case.conclude(finding, None).await);
    }
    let (events, uptime) = (cluster.events(container.pod).await, container.uptime(cluster));
    let error = last_failure(&events, container, kind);
    let mut allowed =
        allowed_time(probe).max(allowed_time(&container.spec[LIVENESS.field])).max(START_TIME);
    if kind == READINESS && has_startup && error.is_none() {
        allowed = allowed.saturating_add(allowed_time(&container.spec[STARTUP.field]));
    }
    let (this, check) = (container.title(), format!("{} ({})", kind.field, describe(probe)));
    let is_early = uptime.map_or(error.is_none(), |it| it <= allowed);
    let time = uptime.map(describe_duration).map(|it| {
        format!(" It started {it} ago, and its probes allow {}.", describe_duration(allowed))
    });
    let time = time.unwrap_or_default();
    if is_early && error.is_none() {
        return Some(POD_STARTING.waiting(format!("{this} has not passed its {check} yet.{time}")));
    }
    let is_declined = kind == READINESS && error.is_some_and(|it| is_answer(probe, it));
    let error = error.unwrap_or(NO_EVENT);
    let fix = match is_early {
        true => "If the program is only slow to start, wait",
        false => "Correct the probe, or what makes it fail in the program",
    };
    let (detail, output) = split_error(container, probe, error);
    let symptom = PROBE_FAILS
        .symptom(format!("{this} is not ready because its {check} fails{detail}.{time}"))
        .with_fix(format!("{fix}; see {}.", container.logs_command()));
    let own = diagnose(&case, probe, error).await;
    let can_pass = own.as_ref().is_none_or(|it| it.finding.confidence != Confidence::Proved);
    let leader = if is_declined && can_pass { standby::find_leader(&case).await } else { None };
    let finding = case.conclude(Finding { output: output.clone(), ..symptom }, own).await;
    // The leader passes the same probe, so the probe does fit the program.
    if let Some(leader) = leader.filter(|_| [PROBE_FAILS, PROBE_MISMATCH].contains(&finding.code)) {
        let cause = format!(
            "{this} may be a standby for Pod {leader}, which is ready. Its {check} declines{detail}."
        );
        let fix = format!("If it should be ready, see {}.", container.logs_command());
        return Some(Finding { output, ..STANDBY.note(cause).with_fix(fix) });
    }
    Some(if is_early && can_pass { as_starting(finding) } else { finding })
}

/// Whether the program or the check gave a verdict, and did not fail to answer.
fn is_answer(probe: &Value, error: &str) -> bool {
    error.contains("statuscode: ") || probe["exec"].is_object() && !is_timeout(error)
}

fn is_timeout(error: &str) -> bool {
    mentions(error, &["timed out", "timeout", "deadline"])
}

/// Returns the program that a shell reports as missing, as in `sh: 1: curl: not found`.
fn missing_in_shell(error: &str) -> Option<&str> {
    error.lines().find_map(|line| match line.trim().split(": ").collect::<Vec<_>>()[..] {
        [shell, .., program, "not found" | "command not found"] if shell.ends_with("sh") => {
            Some(program).filter(|it| !it.contains(char::is_whitespace))
        }
        _ => None,
    })
}

/// The result is proved only if the probe can never pass.
async fn diagnose(case: &Case<'_>, probe: &Value, error: &str) -> Option<Suspect> {
    let mismatch = |reason: &str, fix: &str| Suspect::new(PROBE_MISMATCH, reason, fix);
    let host = json::opt_text(probe, "httpGet.host").or(json::opt_text(probe, "tcpSocket.host"));
    let is_own_network = case.container.pod["spec"]["hostNetwork"] != true;
    if let Some(status) = error.split_once("statuscode: ").and_then(|it| it.1.get(..3)) {
        let path = json::opt_text(probe, "httpGet.path").unwrap_or("/");
        let reason = format!("the program answers {status}, so it does not serve {path} to probes");
        let fix = match status {
            "404" => "Set httpGet.path to a path that the program serves.",
            _ => {
                "Probe a path that needs no login, or set httpGet.scheme or a Host in httpHeaders."
            }
        };
        status.starts_with('4').then(|| mismatch(&reason, fix))
    } else if is_own_network && matches!(host, Some("localhost" | "127.0.0.1")) {
        let reason = "the node sends the probe, so its host is the node itself";
        Some(mismatch(reason, "Remove host from the probe.").proved())
    } else if is_timeout(error) {
        let seconds = probe["timeoutSeconds"].as_i64().unwrap_or(1);
        let reason = format!("it gets no answer within timeoutSeconds ({seconds})");
        throttling(case).or(Some(mismatch(&reason, "Raise that, unless the program hangs.")))
    } else if let Some(program) = probe["exec"]["command"][0].as_str() {
        diagnose_exec(case, program, error).map(Suspect::proved)
    } else if mentions(error, &PROTOCOL_ERRORS) {
        let fix = "Set httpGet.scheme to what the port serves, with a path that does not redirect.";
        Some(mismatch("the port answers, but in another protocol or with a redirect", fix))
    } else {
        diagnose_port(case, probe).await.or_else(|| throttling(case))
    }
}

fn throttling(case: &Case<'_>) -> Option<Suspect> {
    let limit = json::opt_text(case.container.spec, "resources.limits.cpu")?;
    let percent = recurring::throttled_percent(case.resources()?.throttling?)?;
    let reason = format!("its CPU limit of {limit} held it back in {percent} % of the time");
    Some(Suspect::new(CPU_THROTTLED, reason, "Raise or remove resources.limits.cpu."))
}

fn diagnose_exec(case: &Case<'_>, program: &str, error: &str) -> Option<Suspect> {
    match missing_in_shell(error) {
        Some(program) => Some(start::missing_program(case.container, program)),
        None if mentions(error, &["executable file not found", "exec: "]) => {
            start::refusal(case.container, &case.config, program, error)
        }
        None => None,
    }
}

fn port_of(probe: &Value) -> Option<&Value> {
    ["httpGet", "tcpSocket", "grpc"].iter().map(|it| &probe[*it]["port"]).find(|it| !it.is_null())
}

async fn diagnose_port(case: &Case<'_>, probe: &Value) -> Option<Suspect> {
    let (container, port) = (case.container, port_of(probe)?);
    let named = json::list(container.spec, "ports").iter().find(|it| it["name"] == *port);
    let Some(number) = port.as_i64().or(named.and_then(|it| it["containerPort"].as_i64())) else {
        let reason = format!("the container has no port named {port}");
        return Some(Suspect::new(PROBE_MISMATCH, reason, "Use the port's number.").proved());
    };
    let port = u16::try_from(number).ok()?;
    let listeners =
        if container.is_running() { case.cluster.listeners(container.pod).await } else { None };
    let listeners = listeners.unwrap_or_default();
    match listeners.state(number, "TCP") {
        PortState::Open => return None,
        PortState::Loopback(address) => {
            let reason = format!("the program listens on {address} only");
            let fix = format!("Make the program listen on 0.0.0.0:{port}.");
            return Some(Suspect::new(LISTENS_ON_LOOPBACK, reason, fix).proved());
        }
        PortState::OtherProtocol(other) => {
            let reason = format!("the program listens on {other} port {port}, not on TCP");
            return Some(Suspect::new(PROBE_MISMATCH, reason, "Use an exec probe."));
        }
        PortState::Closed => {}
    }
    let siblings = json::list(container.pod, "spec.containers").iter();
    let taken = siblings.filter(|it| it["name"] != container.name()).flat_map(declared_ports);
    let mut others = &listeners.open_ports("TCP") - &taken.collect();
    // Nothing listens while the container is down or starting, so only the spec can tell.
    if others.is_empty() {
        others.extend(declared_ports(container.spec));
    }
    let others = list_ports(Some(&others).filter(|it| !it.is_empty() && !it.contains(&port))?);
    let reason = format!("the program listens on port {others}, not on {port}");
    Some(Suspect::new(PROBE_MISMATCH, reason, format!("Set the probe's port to {others}.")))
}

pub(super) fn last_failure<'a>(
    events: &'a [Value],
    container: &ContainerView<'_>,
    kind: ProbeKind,
) -> Option<&'a str> {
    let field_path = format!("{{{}}}", container.name());
    let is_for_container = |it: &&Value| {
        json::opt_text(it, "involvedObject.fieldPath").is_none_or(|it| it.ends_with(&field_path))
    };
    let mut errors = events.iter().filter(is_for_container).filter_map(|it| {
        let rest = message(it).strip_prefix(kind.name)?.strip_prefix(" probe ")?;
        rest.strip_prefix("failed:").or_else(|| rest.strip_prefix("errored:"))
    });
    // Each restart refuses connections for a moment, which would hide the error that caused it.
    let newest = errors.next()?;
    let is_restart = container.last_exit().is_some() && mentions(newest, &["refused"]);
    let error = errors.find(|it| is_restart && it.contains("statuscode")).unwrap_or(newest);
    Some(Some(error.trim()).filter(|it| !it.is_empty()).unwrap_or(NO_OUTPUT))
}

fn describe(probe: &Value) -> String {
    let port = port_of(probe).map(port_text).unwrap_or_default();
    if probe["httpGet"].is_object() {
        format!("GET {} on port {port}", json::opt_text(probe, "httpGet.path").unwrap_or("/"))
    } else if probe["tcpSocket"].is_object() {
        format!("TCP port {port}")
    } else if probe["grpc"].is_object() {
        format!("gRPC on port {port}")
    } else {
        format!("exec {}", json::texts(probe, "exec.command").join(" "))
    }
}
