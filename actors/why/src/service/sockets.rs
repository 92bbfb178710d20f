//! Compares the port that traffic is sent to with the sockets that listen in the pods.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use kactor_json::Value;
use kactor_model::json;

use super::names::{port_text, target_port};
use crate::cluster::Cluster;
use crate::code;
use crate::evidence::describe_duration;
use crate::finding::Finding;
use crate::fix::Fix;
use crate::listeners::{Listener, Listeners, PortState};
use crate::object::{join_truncated, title};
use crate::selection::{describe_labels, is_behind, stable_labels, workload_title};

/// The most pods whose sockets are read for one port.
const PODS_MAX: usize = 6;
/// A pod without a readiness probe is ready before its program listens.
const STARTUP_MAX: Duration = Duration::from_secs(30);

/// In how many pods a program was seen to listen on the port. It prints as a sentence.
pub(crate) struct Listening {
    pub seen: usize,
    total: usize,
}

impl fmt::Display for Listening {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.seen {
            0 => write!(f, "Whether a program listens on the port was not checked."),
            seen if seen == self.total => write!(f, "A program listens on the port."),
            seen => write!(f, "A program listens on the port in the {seen} pods checked."),
        }
    }
}

/// A pod, and the port that traffic arrives on.
pub(crate) type Target<'a> = (&'a Value, i64);

/// The Service that forwards the traffic, and the index of its port. There is none if clients connect to the pod.
pub(crate) type Forwarder<'a> = Option<(&'a Value, usize)>;

/// Returns what was checked, or the reason why connections are refused.
pub(crate) async fn check(
    cluster: &Cluster<'_>,
    forwarder: Forwarder<'_>,
    targets: &[Target<'_>],
    protocol: &str,
) -> Result<Listening, Finding> {
    // One pod of each workload goes first, because a selector may match the pods of a second workload by mistake.
    let mut workloads = BTreeSet::new();
    let (mut sample, rest): (Vec<Target<'_>>, Vec<Target<'_>>) =
        targets.iter().partition(|it| workloads.insert(workload_title(it.0)));
    sample.extend(rest);
    sample.truncate(if protocol == "SCTP" { 0 } else { PODS_MAX });
    let (mut open, mut closed) = (Vec::new(), Vec::new());
    for (pod, port) in sample {
        let Some(listeners) = cluster.listeners(pod).await else { continue };
        match listeners.state(port, protocol) == PortState::Open {
            true => open.push(pod),
            false => closed.push(((pod, port), listeners)),
        }
    }
    // A pod that listens somewhere is more likely to be the intended one.
    closed.sort_by_key(|it| it.1.0.is_empty());
    let Some((target, listeners)) = closed.first() else {
        return Ok(Listening { seen: open.len(), total: targets.len() });
    };
    let other = open.first().filter(|it| stable_labels(it) != stable_labels(target.0));
    // A Service that works for some pods has the right port.
    let suspect = forwarder.filter(|_| open.is_empty());
    let finding = match forwarder.zip(other) {
        Some(((service, _), serving)) => explain_wide_selector(service, serving, *target, protocol),
        None => explain_closed(cluster, suspect, *target, protocol, listeners).await,
    };
    Err(finding.with_link(target.0, format!("refuses connections to port {}/{protocol}", target.1)))
}

fn explain_wide_selector(
    service: &Value,
    serving: &Value,
    (pod, port): Target<'_>,
    protocol: &str,
) -> Finding {
    let (intended, other) = (workload_title(serving), workload_title(pod));
    let cause = format!(
        "The selector {} of {} matches {intended} and also {other}, where nothing listens on port {port}/{protocol}, \
         so some connections are refused.",
        describe_labels(&json::text_map(service, "spec.selector")),
        title(service)
    );
    let labels = describe_labels(&stable_labels(serving));
    let fix =
        format!("Add a label to the selector that only {intended} has. Its pods have {labels}.");
    code::SELECTOR_TOO_WIDE.proved(cause).with_fix(fix)
}

/// States the sockets that the pod has instead. Their kind decides the code.
async fn explain_closed(
    cluster: &Cluster<'_>,
    forwarder: Forwarder<'_>,
    (pod, port): Target<'_>,
    protocol: &str,
    listeners: &Listeners,
) -> Finding {
    let describe = |it: &Listener| format!("{}/{} of {}", it.port, it.protocol, it.address);
    let cause = format!(
        "{} refuses connections to port {port}/{protocol}. It listens on [{}].",
        title(pod),
        join_truncated(listeners.0.iter().map(describe))
    );
    // A socket that serves another port of any Service is not meant for this one.
    let own = forwarder.map_or(&Value::Null, |(service, index)| &service["spec"]["ports"][index]);
    let services = cluster.services_near(pod).await;
    let ports = services.iter().filter(|it| forwarder.is_some() && is_behind(it, pod));
    let ports =
        ports.flat_map(|it| json::list(it, "spec.ports")).filter(|it| it["port"] != own["port"]);
    let is_free = |number: &i64| ports.clone().all(|it| target_port(it, pod) != Some(*number));
    let open = listeners.open_ports(protocol);
    let spare = open.iter().map(|it| i64::from(*it)).find(is_free);
    let is_only_local = open.is_empty() && listeners.0.iter().any(|it| it.protocol == protocol);
    let redirect = |field: &str, value: Value| match forwarder {
        Some((service, index)) => {
            let lead = format!("Set {field} to {}, if that is meant:", port_text(&value));
            Fix::set(&lead, service, &format!("/spec/ports/{index}/{field}"), value)
        }
        None => format!("Connect to {} instead.", port_text(&value)).into(),
    };
    let listen = Fix::from(format!("Make the program listen on 0.0.0.0:{port}."));
    let age = cluster.age_of(pod, "status.startTime").filter(|it| *it < STARTUP_MAX);
    let (code, fix) = match (listeners.state(port, protocol), spare, age) {
        (PortState::Loopback(_), ..) => (code::LOOPBACK_PORT, listen),
        (PortState::OtherProtocol(it), ..) => {
            (code::WRONG_TARGET_PORT, redirect("protocol", it.into()))
        }
        (_, Some(it), _) => (code::WRONG_TARGET_PORT, redirect("targetPort", it.into())),
        _ if is_only_local => (code::LOOPBACK_PORT, listen),
        (.., Some(age)) if open.is_empty() => {
            let cause = format!("{cause} It started {} ago.", describe_duration(age));
            let fix = "Add a readiness probe, so that the pod gets traffic only once it listens.";
            return code::IN_PROGRESS.waiting(cause).with_fix(fix);
        }
        _ => (code::PORT_CLOSED, listen),
    };
    code.proved(cause).with_fix(fix)
}
