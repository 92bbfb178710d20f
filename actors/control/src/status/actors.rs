//! The actors that keep failing, as problems of `kactor status`.

use kactor_client::admin_api::problems::{Cause, Finding, ProblemKind, Problems};
use kactor_cluster::announce_actor::ANNOUNCE;
use kactor_cluster::failure_reports_actor::remote_failures;
use kactor_runtime::{ActorSystem, FailingActor, Failure};

/// These fail whenever the store takes no writes.
const STORE_WRITERS: [&str; 9] = [
    "controller",
    "hosts",
    "ingress-controller",
    "key-proof",
    "membership",
    "node-leases",
    "raft",
    "scheduler",
    "store",
];
/// The node agent copies the errors of these into the Node's condition `HostNetworkProblem`.
const NETWORK_WRITERS: [&str; 2] = ["network/routes", "network/services"];

/// Adds the failing actors of all hosts. Call it last, because it leaves out what `problems` explains.
pub async fn report(system: &ActorSystem, problems: &mut Problems) {
    let remote = if is_cut_off(problems) { Vec::new() } else { remote_failures(system).await };
    let remote = remote.into_iter().map(|it| Finding {
        cause: Cause::on_host(it.actor.as_str(), it.host.as_str()),
        message: it.message,
    });
    let local = local_failures(system, problems);
    problems.push_findings(ProblemKind::Actor, local.into_iter().chain(remote));
}

/// Without the API, most actors fail for that one reason.
fn is_cut_off(problems: &Problems) -> bool {
    [ProblemKind::NoQuorum, ProblemKind::SplitBrain].iter().any(|it| problems.contains(it))
}

/// Describes this host's failing actors, except those that `problems` explains.
pub fn local_failures(system: &ActorSystem, problems: &Problems) -> Vec<Finding> {
    let host = system.host().as_str();
    let is_explained = |it: &FailingActor| match &it.failure {
        Failure::Errors { .. } => explains_errors(problems, host, it.actor.as_str()),
        Failure::Panics { .. } | Failure::Stuck => false,
    };
    let describe = |it: FailingActor| Finding {
        cause: Cause::on_host(it.actor.as_str(), host),
        message: format!("on host {host}, {it}"),
    };
    system.failing_actors().into_iter().filter(|it| !is_explained(it)).map(describe).collect()
}

/// Whether a listed problem has the actor as its cause, or is about something that the actor depends on.
fn explains_errors(problems: &Problems, host: &str, actor: &str) -> bool {
    let group = actor.split_once('/').map_or(actor, |it| it.0);
    is_cut_off(problems)
        || problems.has_cause(&Cause::new(actor))
        || problems.has_cause(&Cause::on_host(actor, host))
        || (STORE_WRITERS.contains(&group) && problems.contains(&ProblemKind::Store))
        || ([ANNOUNCE, "uplink"].contains(&actor) && problems.contains(&ProblemKind::Hosts))
        || (NETWORK_WRITERS.contains(&actor)
            && problems.has_cause(&Cause::on_host("HostNetworkProblem", host)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cause_is_reported_once() {
        for (kind, cause, actor, expected) in [
            (ProblemKind::Store, "store", "controller/job", true),
            (ProblemKind::Clock, "clock", "controller/job", false),
            (ProblemKind::Store, "store", "network/services", false),
            (ProblemKind::NodeCondition, "HostNetworkProblem@a", "network/services", true),
            (ProblemKind::NodeCondition, "HostNetworkProblem@b", "network/services", false),
            (ProblemKind::NodeCondition, "DiskPressure@a", "network/services", false),
            (ProblemKind::Snapshot, "snapshots", "snapshots", true),
            (ProblemKind::Snapshot, "snapshots", "manifests", false),
            (ProblemKind::NodeAddress, "address-check@a", "address-check", true),
            (ProblemKind::NodeAddress, "address-check@b", "address-check", false),
            (ProblemKind::Hosts, "hosts", ANNOUNCE, true),
            (ProblemKind::NoQuorum, "no-quorum", "manifests", true),
        ] {
            let mut problems = Problems::default();
            problems.push_caused_by(kind, &Cause::new(cause), Some(String::new()));
            assert_eq!(explains_errors(&problems, "a", actor), expected, "{cause}: {actor}");
        }
    }
}
