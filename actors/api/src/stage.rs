//! Lets the concurrent writes of one executor pass through the pipeline together, one stage at a time.
//!
//! The code of a whole write does not fit into the CPU's caches, but that of one stage does. Writes that are proposed
//! together also wake the Raft thread once, and share a sync.

/// Lets the executor's other writes catch up. A write that is alone continues immediately.
pub(crate) async fn begin_next() {
    kactor_runtime::yield_now().await;
}
