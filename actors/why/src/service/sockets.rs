//! Compares the port that traffic is sent to with the sockets that listen in the pods.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kactor_json::Value;
use kactor_model::{json, meta};

use super::names::set_command;
use super::selector::{describe_labels, labels_value, stable_labels, workload_title};
use crate::cluster::Cluster;
use crate::code;
use crate::evidence::{Listener, Transport, describe_duration};
use crate::finding::Finding;
use crate::network_policy::{self, container_ports};
use crate::object::{join_truncated, kubectl_name, title};

/// The most pods whose sockets are read for one port.
const PODS_MAX: usize = 6;
/// A pod without a readiness probe is ready before its program listens.
const STARTUP_MAX: Duration = Duration::from_secs(30);

pub(crate) const NOT_CHECKED: &str = "Whether a program listens on the port was not checked.";

/// A pod, and the port that traffic arrives on.
pub(crate) type Target<'a> = (&'a Value, i64);

/// The Service that forwards the traffic, and the index of its port. There is none if clients connect to the pod.
pub(crate) type Forwarder<'a> = Option<(&'a Value, usize)>;

/// Returns a sentence that says what was checked, or the reason why connections are refused.
pub(crate) async fn check(
    cluster: &Cluster<'_>,
    forwarder: Forwarder<'_>,
    targets: &[Target<'_>],
    protocol: &str,
) -> Result<String, Finding> {
    // One pod of each workload goes first, because a selector may match the pods of a second workload by mistake.
    let mut workloads = BTreeSet::new();
    let (mut sample, rest): (Vec<Target<'_>>, Vec<Target<'_>>) =
        targets.iter().partition(|it| workloads.insert(workload_title(it.0)));
    sample.extend(rest);
    sample.truncate(if protocol == "SCTP" { 0 } else { PODS_MAX });
    let (mut open, mut closed) = (Vec::new(), Vec::new());
    for (pod, port) in sample {
        let Some(listeners) = cluster.listeners(pod).await else { continue };
        let accepts = |it: &Listener| is_at(it, port, protocol) && !is_loopback(it);
        match listeners.iter().any(accepts) {
            true => open.push(pod),
            false => closed.push(((pod, port), listeners)),
        }
    }
    // A pod that listens somewhere is more likely to be the intended one.
    closed.sort_by_key(|it| it.1.is_empty());
    let Some((target, listeners)) = closed.first() else {
        return Ok(match open.len() {
            0 => NOT_CHECKED.to_owned(),
            count if count == targets.len() => "A program listens on the port.".to_owned(),
            count => {
                format!("A program listens on the port in the {count} pods that were checked.")
            }
        });
    };
    let finding = match (forwarder, open.first()) {
        (Some((service, _)), Some(serving))
            if stable_labels(serving) != stable_labels(target.0) =>
        {
            explain_wide_selector(service, serving, *target, protocol)
        }
        _ => explain_closed(
            cluster,
            forwarder.filter(|_| open.is_empty()),
            *target,
            protocol,
            listeners,
        ),
    };
    Err(finding.with_link(target.0, format!("refuses connections to port {}/{protocol}", target.1)))
}

/// Explains a named targetPort that the pod declares only for another protocol.
pub(crate) async fn explain_named_protocol(
    cluster: &Cluster<'_>,
    service: &Value,
    index: usize,
    pod: &Value,
) -> Option<Finding> {
    let port = &service["spec"]["ports"][index];
    let (name, wanted) = (port["targetPort"].as_str()?, network_policy::protocol_of(port));
    if network_policy::named_port(pod, name, wanted).is_some() {
        return None;
    }
    let declared = container_ports(pod).find(|it| it["name"] == name)?;
    let (number, actual) =
        (declared["containerPort"].as_i64()?, network_policy::protocol_of(declared));
    let cause = format!(
        "Port {} of {} has the protocol {wanted}, but its targetPort {name} is {number}/{actual} in {}, so it has no endpoints.",
        port["port"],
        title(service),
        title(pod)
    );
    let listeners = cluster.listeners(pod).await.unwrap_or_default();
    let pointer = format!("/spec/ports/{index}");
    let fix = match listeners.iter().any(|it| is_at(it, number, wanted)) {
        true => format!(
            "The program listens on {number}/{wanted}, so use the number: {}.",
            set_command(service, &format!("{pointer}/targetPort"), number)
        ),
        false => format!(
            "Set the port's protocol: {}.",
            set_command(service, &format!("{pointer}/protocol"), actual)
        ),
    };
    Some(
        code::WRONG_TARGET_PORT
            .proved(cause)
            .with_fix(fix)
            .with_link(service, "has a port with another protocol"),
    )
}

fn protocol_of(listener: &Listener) -> &'static str {
    match listener.protocol {
        Transport::Tcp => "TCP",
        Transport::Udp => "UDP",
    }
}

fn is_at(listener: &Listener, port: i64, protocol: &str) -> bool {
    i64::from(listener.port) == port && protocol_of(listener) == protocol
}

fn is_loopback(listener: &Listener) -> bool {
    listener.address.to_canonical().is_loopback()
}

fn explain_wide_selector(
    service: &Value,
    serving: &Value,
    (pod, port): Target<'_>,
    protocol: &str,
) -> Finding {
    let (intended, other) = (workload_title(serving), workload_title(pod));
    let mut selector: BTreeMap<String, String> = json::text_map(service, "spec.selector");
    let cause = format!(
        "The selector {} of {} matches {intended} and also {other}, where nothing listens on port {port}/{protocol}, \
         so some connections are refused.",
        describe_labels(&selector),
        title(service)
    );
    let differs = |(key, value): &(String, String)| meta::label(pod, key) != Some(value);
    let fix = match stable_labels(serving).into_iter().find(differs) {
        Some((key, value)) => {
            selector.insert(key, value);
            let command = set_command(service, "/spec/selector", labels_value(&selector));
            format!("Select only the pods of {intended}: {command}.")
        }
        None => {
            format!("Give the pods of {intended} a label of their own, and add it to the selector.")
        }
    };
    code::SELECTOR_TOO_WIDE.proved(cause).with_fix(fix)
}

fn explain_closed(
    cluster: &Cluster<'_>,
    forwarder: Forwarder<'_>,
    (pod, port): Target<'_>,
    protocol: &str,
    listeners: &[Listener],
) -> Finding {
    let subject = title(pod);
    if let Some(it) = listeners.iter().find(|it| is_at(it, port, protocol)) {
        return code::LOOPBACK_PORT.proved(format!(
                "The program in {subject} listens on port {port} of {} only, so it refuses connections from outside \
                 the pod.",
                it.address
            )).with_fix(format!(
                "Make the program listen on 0.0.0.0:{port}, in its arguments or its configuration."
            ));
    }
    let start = match forwarder {
        Some((service, index)) => format!(
            "{} sends port {} to port {port}/{protocol} of {subject}, but nothing listens there",
            title(service),
            service["spec"]["ports"][index]["port"]
        ),
        None => format!("Nothing listens on port {port}/{protocol} in {subject}"),
    };
    let set = |field: &str, value: Value| {
        forwarder.map(|(it, index)| set_command(it, &format!("/spec/ports/{index}/{field}"), value))
    };
    if let Some(other) = listeners.iter().find(|it| i64::from(it.port) == port).map(protocol_of) {
        let fix = set("protocol", other.into()).map(|it| format!("Set the port's protocol: {it}."));
        let fix = fix.unwrap_or_else(|| format!("Connect with {other}."));
        return code::WRONG_TARGET_PORT
            .proved(format!("{start}: the program listens on {port}/{other}."))
            .with_fix(fix);
    }
    let candidates = listeners.iter().filter(|it| protocol_of(it) == protocol);
    let (local, public): (Vec<&Listener>, Vec<&Listener>) =
        candidates.partition(|it| is_loopback(it));
    let ports: BTreeSet<u16> = public.iter().map(|it| it.port).collect();
    let listed = join_truncated(ports.iter().map(u16::to_string));
    let siblings = forwarder.map_or(&[][..], |it| json::list(it.0, "spec.ports"));
    let leads_to = |it: &Value, number: i64| match it["targetPort"].as_str() {
        Some(name) => network_policy::named_port(pod, name, protocol) == Some(number),
        None => it["targetPort"] == number,
    };
    let mut unused =
        ports.iter().filter(|port| !siblings.iter().any(|it| leads_to(it, i64::from(**port))));
    if let Some(actual) = unused.next() {
        let choice = if unused.next().is_some() { ", or to the one that is meant" } else { "" };
        let fix = match set("targetPort", i64::from(*actual).into()) {
            Some(command) => format!("Set targetPort to {actual}{choice}: {command}."),
            None => format!("Connect to port {listed}, or make the program listen on {port}."),
        };
        return code::WRONG_TARGET_PORT
            .proved(format!("{start}: the pod listens on {listed}."))
            .with_fix(fix);
    }
    if !ports.is_empty() {
        let fix =
            format!("Make the program listen on {port} too, or remove that port from the Service.");
        return code::PORT_CLOSED
            .proved(format!("{start}: the pod listens only on {listed}."))
            .with_fix(fix);
    }
    if let Some(Listener { address, port: actual, .. }) = local.first() {
        let cause = format!("{start}: the program listens on port {actual} of {address} only.");
        return code::LOOPBACK_PORT
            .proved(cause)
            .with_fix(format!("Make the program listen on 0.0.0.0:{port}."));
    }
    let age = json::time(pod, "status.startTime").and_then(|it| cluster.age(it));
    match age.filter(|it| *it < STARTUP_MAX) {
        Some(age) => code::IN_PROGRESS.waiting(format!(
            "{start}. The pod started {} ago.",
            describe_duration(age)
        ))
        .with_fix(
            "Add a readiness probe, so that the pod gets traffic only once its program listens.",
        ),
        None => code::PORT_CLOSED.proved(format!("{start}, or on any other {protocol} port.")).with_fix(format!(
                "Check that the container's command starts the server on port {port}, and read `kubectl logs {}`.",
                kubectl_name(pod)
            )),
    }
}
