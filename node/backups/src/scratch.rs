//! Makes sure that a backup's snapshot or copy of a volume is removed, even if the volume is never backed up again.

use std::path::Path;

use kactor_runtime::env::Executor;
use kactor_text::format::error_chain;

use crate::engine::remove_scratch;
use crate::service::VolumeBackups;
use crate::unfinished::UnfinishedWork;

impl VolumeBackups {
    /// A full disk must not prevent a backup, so the path may be remembered only in memory.
    pub(super) async fn remember_scratch(&self, path: &Path) {
        let add = |work: &mut UnfinishedWork| {
            work.scratch.insert(path.to_owned());
        };
        if let Err(error) = self.update_unfinished(&add).await {
            tracing::warn!(error = %error_chain(&error), "failed to record a backup's temporary copy");
        }
    }

    /// The caller holds `backup_turn`. Returns whether no copy is left.
    pub(super) async fn clear_scratch(&self) -> bool {
        let paths = self.unfinished.lock().await.scratch.clone();
        for path in paths {
            let owned = path.clone();
            let remove = async move { remove_scratch(&owned) };
            if let Err(error) = self.env.run_on(Executor::Blocking, remove).await {
                tracing::warn!(path = %path.display(), %error, "failed to remove a backup's temporary copy");
                continue;
            }
            let forget = |work: &mut UnfinishedWork| work.scratch.retain(|it| *it != path);
            // If this fails, the next start finds nothing to remove.
            let _ = self.update_unfinished(&forget).await;
        }
        self.unfinished.lock().await.scratch.is_empty()
    }

    /// Returns whether no copy is left.
    pub(super) async fn retry_clear_scratch(&self) -> bool {
        match self.backup_turn.try_lock() {
            Ok(_turn) => self.clear_scratch().await,
            Err(_) => self.unfinished.lock().await.scratch.is_empty(),
        }
    }
}
