//! The actors that keep failing, as problems of `kactor status`.

use kactor_access::admission_files::ADMISSION_FILES;
use kactor_backups::service::STORE_CHECK;
use kactor_client::admin_api::problems::{ProblemKind, Problems};
use kactor_cluster::announce_actor::ANNOUNCE;
use kactor_cluster::failure_reports_actor::remote_failures;
use kactor_cluster::rejoin_actor::REJOIN;
use kactor_control::manifest_sync::MANIFESTS;
use kactor_data_dir::file_monitor::FILE_MONITOR;
use kactor_runtime::{ActorSystem, FailingActor, Failure};
use kactor_snapshots::scheduler::SNAPSHOTS;

/// Their own host reports the errors of these actors at once, under the kinds that scripts already look for.
const WITH_OWN_KIND: [&str; 7] =
    [MANIFESTS, ADMISSION_FILES, SNAPSHOTS, STORE_CHECK, FILE_MONITOR, REJOIN, "dataplane"];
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

pub(crate) async fn report(system: &ActorSystem, problems: &mut Problems) {
    problems.push(ProblemKind::VolumeBackup, system.current_errors(STORE_CHECK));
    // Without the API, most actors fail for that one reason.
    let is_cut_off =
        [ProblemKind::NoQuorum, ProblemKind::SplitBrain].iter().any(|it| problems.contains(it));
    let remote = if is_cut_off { Vec::new() } else { remote_failures(system).await };
    let is_explained = |it: &FailingActor| match &it.failure {
        Failure::Errors { last } => is_cut_off || has_own_line(problems, it.actor.as_str(), last),
        Failure::Panics { .. } | Failure::Stuck => false,
    };
    let local = system.failing_actors().into_iter().filter(|it| !is_explained(it));
    let local: Vec<_> = local.map(|it| format!("on host {}, {it}", system.host())).collect();
    problems.push(ProblemKind::Actor, local.into_iter().chain(remote));
}

fn has_own_line(problems: &Problems, actor: &str, error: &str) -> bool {
    let group = actor.split_once('/').map_or(actor, |it| it.0);
    WITH_OWN_KIND.contains(&actor)
        || problems.mentions(error)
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
