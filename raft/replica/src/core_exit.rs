//! Detects an unexpected exit of openraft's core, from a panic or a fatal error. The process would keep running without
//! Raft, so this is treated like a failed sync: the status reports the cause and the process exits, to be restarted by
//! its supervisor.
//!
//! An entry that cannot be applied also stops Raft, but is handled differently: a restart would stop at the same entry,
//! so the process stays up and keeps serving reads.

use std::sync::Arc;

use openraft::async_runtime::WatchReceiver;
use openraft::errors::Fatal;

use crate::raft_log::RaftLog;
use crate::raft_types::TypeConfig;

/// The Raft core exited unexpectedly.
#[derive(Debug, thiserror::Error)]
#[error(
    "Raft exited unexpectedly ({reason}); all acknowledged writes are on disk, and a restart continues \
         from there"
)]
pub(crate) struct RaftCoreExited {
    reason: String,
}

/// Waits for the Raft core to exit and reports the failure. Abort this task before an orderly shutdown.
pub(crate) async fn watch_for_core_exit(log: Arc<RaftLog>) {
    // The core closes this channel when it exits. Unlike the full metrics, it does not change with every write.
    let mut server_metrics = log.raft.server_metrics();
    while server_metrics.changed().await.is_ok() {}
    let reported = log.raft.metrics().borrow_watched().running_state.clone().err();
    if log.progress.apply_failure().is_some() {
        return;
    }
    let fatal = match reported {
        Some(fatal) => fatal,
        // A core that panicked publishes no metrics, but any request to it returns the error.
        None => log.raft.trigger().heartbeat().await.err().unwrap_or(Fatal::Panicked),
    };
    let error = RaftCoreExited { reason: describe_fatal(&fatal) };
    tracing::error!(%error, "the Raft core task failed");
    log.disk_failure.report(&error);
}

fn describe_fatal(fatal: &Fatal<TypeConfig>) -> String {
    match fatal {
        Fatal::Panicked => "it panicked; see standard error for the message".to_owned(),
        Fatal::Stopped => "one of its tasks exited".to_owned(),
        Fatal::StorageError(error) => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use kactor_protocol::store::{Precondition, Propose, Write};
    use kactor_protocol::time::Deadline;
    use kactor_runtime::env::{Env, HostRuntime};

    use crate::data_dir::ReplicaIdentity;
    use crate::state_db::InMemoryStateDb;
    use crate::{NoPeers, Replica, ReplicaConfig};

    /// Simulates a failed assertion in the Raft core.
    #[test]
    fn core_panic_is_reported_as_failure() {
        let dir = tempfile::tempdir().unwrap();
        let env = Env::host();
        let identity = ReplicaIdentity { cluster: "c".into(), replica: 1 };
        let config = ReplicaConfig::new(identity, dir.path().to_owned());
        let work = async move {
            let state_db = Box::new(InMemoryStateDb::default());
            let transport = std::sync::Arc::new(NoPeers);
            let replica = Replica::start(env.clone(), config, state_db, transport).await.unwrap();
            let key = kactor_protocol::store::Key::new("", "configmaps", "default", "a").unwrap();
            let write = Write::Delete { key, precondition: Precondition::None };
            let deadline = || Deadline::after(env.monotonic(), Duration::from_secs(20));
            let _ = replica.store().propose(Propose::single_write(write.clone()), deadline()).await;
            replica
                .log()
                .raft
                .external_request(|_| panic!("simulated assertion failure"))
                .await
                .unwrap();
            let message = replica.failed().await.to_string();
            assert!(
                message.contains("Raft exited unexpectedly") && message.contains("panicked"),
                "{message}"
            );
            let result = replica.store().propose(Propose::single_write(write), deadline()).await;
            assert!(result.is_err(), "{result:?}");
            replica.stop().await;
        };
        HostRuntime::with_http_executors(1).block_on(work).unwrap();
    }

    #[test]
    fn orderly_shutdown_is_not_a_failure() {
        let dir = tempfile::tempdir().unwrap();
        let env = Env::host();
        let identity = ReplicaIdentity { cluster: "c".into(), replica: 1 };
        let config = ReplicaConfig::new(identity, dir.path().to_owned());
        let work = async move {
            let state_db = Box::new(InMemoryStateDb::default());
            let transport = std::sync::Arc::new(NoPeers);
            let replica = Replica::start(env.clone(), config, state_db, transport).await.unwrap();
            replica.shutdown().await;
            env.sleep(Duration::from_millis(50)).await;
            assert!(replica.log().disk_failure.message().is_none());
        };
        HostRuntime::with_http_executors(1).block_on(work).unwrap();
    }
}
