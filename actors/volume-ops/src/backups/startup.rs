//! What a control host does for backups of volumes before it starts any pod.

use kactor_api::Api;
use kactor_data_dir::DataDir;
use kactor_json::{Value, json};
use kactor_model::well_known::{DIRECTORY_ANNOTATION, DIRECTORY_CREATED, RESTORE_ANNOTATION};
use kactor_model::{json, meta};
use kactor_protocol::node_calls::ClaimSelection;
use kactor_text::format::error_chain;

use super::{claimed_volumes, client, core, host_of};
use crate::recovery_marker::RecoveryMarker;
use crate::settings::is_selected;
use kactor_volume_model::records::{BackupRecord, RestoreOrder};

/// The settings of the starting host.
pub struct BackupStartup<'a> {
    pub dir: &'a DataDir,
    pub node_name: &'a str,
    pub selection: ClaimSelection,
}

pub async fn prepare(api: &Api, config: &BackupStartup<'_>) {
    // The pods of a lost volume wait in any case, so the rest of the cluster may start.
    if let Err(error) = order_restores(api, config).await {
        tracing::error!(
            error = %error_chain(&error),
            "failed to start restoring the snapshot's volumes; run `kactor volume restore --lost`"
        );
    }
}

/// After `kactor snapshot restore`, orders every volume that may have a backup to be restored if it is missing.
async fn order_restores(api: &Api, config: &BackupStartup<'_>) -> anyhow::Result<()> {
    let Some(marker) = RecoveryMarker::read(config.dir)? else { return Ok(()) };
    let client = client(api);
    for (volume, claim) in claimed_volumes(&client, &|_: &Value| true).await? {
        let unfinished = RestoreOrder::of(&volume);
        // The first backup may be later than the snapshot.
        let may_have_backup = BackupRecord::of(&volume).is_some()
            || unfinished.is_some()
            || is_selected(&config.selection, &claim);
        if !may_have_backup || json::text(&volume, "status.phase") == "Released" {
            continue;
        }
        let old_host = unfinished.as_ref().map_or(host_of(&volume), |it| it.host.as_str());
        let host = marker.new_host(old_host, config.node_name);
        let order = RestoreOrder::for_lost_volume(&volume, host, api.env().wall());
        let order = serde_json::to_string(&order)?;
        // A volume that was still unused in the snapshot may have had data since, so it must not be created empty.
        let patch = json!({ "metadata": { "annotations": {
            RESTORE_ANNOTATION: order,
            DIRECTORY_ANNOTATION: DIRECTORY_CREATED,
        } } });
        let resource = core("persistentvolumes").named(meta::name(&volume));
        client.merge_patch_at_startup(resource, patch).await?;
    }
    RecoveryMarker::remove(config.dir)
}
