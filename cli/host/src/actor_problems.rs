//! Adds the actors that keep failing to the problems of `kactor status`.

use kactor_access::admission_files::ADMISSION_FILES;
use kactor_backups::service::STORE_CHECK;
use kactor_client::admin_api::problems::{ProblemKind, Problems};
use kactor_cluster::rejoin_actor::REJOIN;
use kactor_control::manifest_sync::MANIFESTS;
use kactor_data_dir::file_monitor::FILE_MONITOR;
use kactor_runtime::ActorSystem;
use kactor_snapshots::scheduler::SNAPSHOTS;

/// Their own host reports the errors of these actors at once, under the kinds that scripts already look for.
const WITH_OWN_KIND: [&str; 7] =
    [MANIFESTS, ADMISSION_FILES, SNAPSHOTS, STORE_CHECK, FILE_MONITOR, REJOIN, "dataplane"];

pub(crate) async fn report(system: &ActorSystem, problems: &mut Problems) {
    problems.push(ProblemKind::VolumeBackup, system.current_errors(STORE_CHECK));
    kactor_control::status::actors::report(system, &WITH_OWN_KIND, problems).await;
}
