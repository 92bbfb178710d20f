//! Removes the files that execs leave in the pods of shims from earlier versions. Current shims leave none.

use std::path::PathBuf;

use kactor_drivers::{DriverError, SandboxId};
use kactor_runtime::env::Executor;

use super::EmbeddedDriver;
use crate::layout::ContainerLayout;
use crate::protocol::ShimRequest;

/// How many files are listed at a time. An old container can have hundreds of thousands.
const BATCH_FILES_MAX: usize = 4096;

impl EmbeddedDriver {
    /// Spawns a task that removes the files of a pod's past execs.
    pub(super) fn remove_exec_files(&self, id: SandboxId) {
        let driver = self.clone();
        self.inner.env.spawn(Executor::Node, async move {
            // After a failure, the files are removed after the next exec or with the container.
            while driver.remove_exec_file_batch(&id).await.is_ok_and(|n| n == BATCH_FILES_MAX) {}
        });
    }

    /// Returns how many files were removed.
    async fn remove_exec_file_batch(&self, id: &SandboxId) -> Result<usize, DriverError> {
        let containers = self.inner.layout.pod(id).containers();
        let list = self.blocking(move |_| {
            let dirs = std::fs::read_dir(containers).into_iter().flatten().flatten();
            let files = dirs.flat_map(|it| ContainerLayout::new(it.path()).exec_files());
            Ok(files.take(BATCH_FILES_MAX).collect::<Vec<PathBuf>>())
        });
        let files = list.await?;
        if files.is_empty() {
            return Ok(0);
        }
        // Such a shim handles one request at a time. Once it has answered, it no longer needs any of the listed files.
        self.connect(id)?.call(&ShimRequest::Hello, &self.inner.env).await?;
        self.blocking(move |_| {
            Ok(files.iter().filter(|it| std::fs::remove_file(it).is_ok()).count())
        })
        .await
    }
}
