//! Serves `kactor snapshot save` without a file.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kactor_api::Status;
use kactor_snapshots::scheduler::{SnapshotOutcome, SnapshotScheduler};
use kactor_text::format::error_chain;
use kactor_volume_ops::backups::SettingsPublisher;

pub(super) struct SnapshotRequests {
    pub scheduler: Option<Arc<SnapshotScheduler>>,
    pub publisher: SettingsPublisher,
    pub ready: Arc<AtomicBool>,
}

impl SnapshotRequests {
    pub async fn save(&self) -> Result<SnapshotOutcome, Status> {
        let Some(scheduler) = &self.scheduler else {
            return Err(Status::bad_request(
                "this host runs with --disable-snapshots; give a FILE",
            ));
        };
        if !self.ready.load(Ordering::Acquire) {
            return Err(Status::service_unavailable(
                "this host is starting, or has no quorum; give a FILE",
            ));
        }
        // Right after a start, the key and the settings may not be stored yet. A lasting failure is in the status.
        if let Err(error) = self.publisher.store().await {
            tracing::warn!(error = %error_chain(&error), "the snapshot may lack the backup key or settings");
        }
        scheduler.save_now().await.map_err(|it| Status::service_unavailable(error_chain(&it)))
    }
}
