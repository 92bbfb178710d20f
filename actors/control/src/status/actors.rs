//! The actors that keep failing, as problems of `kactor status`.

use kactor_client::admin_api::problems::{ProblemKind, Problems};
use kactor_cluster::announce_actor::ANNOUNCE;
use kactor_cluster::failure_reports_actor::remote_failures;
use kactor_runtime::{ActorSystem, FailingActor, Failure};

/// These fail whenever the store takes no writes.
const STORE_WRITERS: [&str; 8] = [
    "controller",
    "hosts",
    "ingress-controller",
    "key-proof",
    "membership",
    "node-leases",
    "scheduler",
    "store",
];

/// Adds the failing actors of all hosts. The caller has reported the errors of those in `with_own_kind`.
pub async fn report(system: &ActorSystem, with_own_kind: &[&str], problems: &mut Problems) {
    let remote = if is_cut_off(problems) { Vec::new() } else { remote_failures(system).await };
    let local = local_failures(system, with_own_kind, problems);
    problems.push(ProblemKind::Actor, local.into_iter().chain(remote));
}

/// Without the API, most actors fail for that one reason.
fn is_cut_off(problems: &Problems) -> bool {
    [ProblemKind::NoQuorum, ProblemKind::SplitBrain].iter().any(|it| problems.contains(it))
}

/// Describes this host's failing actors, except those that `problems` explains.
pub fn local_failures(
    system: &ActorSystem,
    with_own_kind: &[&str],
    problems: &Problems,
) -> Vec<String> {
    let is_explained = |it: &FailingActor| match &it.failure {
        Failure::Errors { last } => {
            let actor = it.actor.as_str();
            is_cut_off(problems)
                || with_own_kind.contains(&actor)
                || has_own_line(problems, actor, last)
        }
        Failure::Panics { .. } | Failure::Stuck => false,
    };
    let local = system.failing_actors().into_iter().filter(|it| !is_explained(it));
    local.map(|it| format!("on host {}, {it}", system.host())).collect()
}

fn has_own_line(problems: &Problems, actor: &str, error: &str) -> bool {
    let group = actor.split_once('/').map_or(actor, |it| it.0);
    problems.mentions(error)
        || (STORE_WRITERS.contains(&group) && problems.contains(&ProblemKind::Store))
        || ([ANNOUNCE, "uplink"].contains(&actor) && problems.contains(&ProblemKind::Hosts))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cause_is_reported_once() {
        for (kind, actor, error, expected) in [
            (ProblemKind::Store, "controller/job", "timeout", true),
            (ProblemKind::Clock, "controller/job", "timeout", false),
            (ProblemKind::Store, "network/services", "timeout", false),
            (ProblemKind::NodeCondition, "network/services", "no rules", true),
            (ProblemKind::Hosts, ANNOUNCE, "timeout", true),
        ] {
            let mut problems = Problems::default();
            problems.push(kind, Some("node a has no rules".to_owned()));
            assert_eq!(has_own_line(&problems, actor, error), expected, "{actor}: {error}");
        }
    }
}
