//! The actors that keep failing, as problems of `kactor status`.

use kactor_access::admission_files::ADMISSION_FILES;
use kactor_backups::service::STORE_CHECK;
use kactor_client::admin_api::problems::{ProblemKind, Problems};
use kactor_cluster::failure_reports_actor::remote_failures;
use kactor_control::manifest_sync::MANIFESTS;
use kactor_data_dir::file_monitor::FILE_MONITOR;
use kactor_runtime::{ActorSystem, FailingActor, Failure};
use kactor_snapshots::scheduler::SNAPSHOTS;

/// Their own host reports the errors of these actors at once, under the kinds that scripts already look for.
const WITH_OWN_KIND: [&str; 6] =
    [MANIFESTS, ADMISSION_FILES, SNAPSHOTS, STORE_CHECK, FILE_MONITOR, "dataplane"];

pub(crate) async fn report(system: &ActorSystem, problems: &mut Problems) {
    problems.push(ProblemKind::VolumeBackup, system.current_errors(STORE_CHECK));
    // Without the API, most actors fail for that one reason.
    let is_cut_off =
        [ProblemKind::NoQuorum, ProblemKind::SplitBrain].iter().any(|it| problems.contains(it));
    let is_explained = |it: &FailingActor| {
        matches!(it.failure, Failure::Errors { .. })
            && (is_cut_off || WITH_OWN_KIND.contains(&it.actor.as_str()))
    };
    let remote = if is_cut_off { Vec::new() } else { remote_failures(system).await };
    let local = system.failing_actors().into_iter().filter(|it| !is_explained(it));
    let local = local.map(|it| format!("on host {}, {it}", system.host()));
    problems.push(ProblemKind::Actor, local.chain(remote));
}
