//! Runs asynchronous code from a command that has no runtime yet.

use anyhow::Context;

/// Runs a command's requests to completion on a new runtime.
pub fn block_on<T>(future: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("failed to start the async runtime")?;
    runtime.block_on(future)
}
