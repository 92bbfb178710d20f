//! Encodes a snapshot of the data directory of a stopped kactor.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use kactor_data_dir::host_identity::HostIdentity;
use kactor_data_dir::{DataDir, integrity};
use kactor_host::replica::RunningStore;
use kactor_runtime::env::{Env, HostRuntime};
use kactor_snapshots::encode::encode_snapshot;

/// How long the store of a stopped kactor may take to recover.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// How often to check whether that recovery has failed.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Starts only the store. It replays its journal (WAL) as usual, so the snapshot includes the latest writes.
pub(super) fn encode(
    dir: &DataDir,
    command: &str,
    on_chunk: &mut dyn FnMut(&[u8]) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    kactor_host::data_disk::check_mounted(dir)?;
    ensure!(
        dir.store().exists(),
        "{} contains no cluster and no kactor is running with it; use another --data-dir",
        dir.root().display()
    );
    integrity::repair_stopped(&Env::host(), dir, false)?;
    let identity = HostIdentity::read(dir)?;
    // Only the other hosts can confirm the journal entries after the last checkpoint, and a snapshot without them would
    // be stale.
    if let Some(identity) = identity.as_ref().filter(|it| it.joined || it.hosts.len() > 1) {
        bail!(
            "{} is one of several control hosts and is stopped, so its data may be stale; start it with \
                 `kactor up` first, or save on another host",
            identity.node
        );
    }
    let cidrs = identity.map_or_else(Vec::new, |it| {
        vec![("pod_cidr".to_owned(), it.pod_cidr), ("service_cidr".to_owned(), it.service_cidr)]
    });
    kactor_host::replica::require_store(&Env::host(), dir)?;
    let _lock = dir.lock_for_command(command)?;
    let runtime = HostRuntime::start();
    let env = runtime.env().clone();
    let saved = runtime.block_on(async {
        let running = RunningStore::start_offline(&env, dir).await?;
        let store = running.store().clone();
        let mut leadership = store.leadership();
        let deadline = env.monotonic() + RECOVERY_TIMEOUT;
        while leadership.current().local_epoch.is_none()
            && store.status().apply_failure.is_none()
            && env.monotonic() < deadline
        {
            tokio::select! {
                biased;
                _ = leadership.changed() => {}
                () = env.sleep(POLL_INTERVAL) => {}
            }
        }
        let is_current = store.leadership().current().local_epoch.is_some();
        if let Some(problem) = store.status().problem {
            eprintln!("kactor: {problem}");
        }
        for chunk in encode_snapshot(&store, running.cluster(), dir, cidrs, is_current)? {
            on_chunk(&chunk)?;
        }
        running.stop().await;
        anyhow::Ok(())
    });
    let saved = saved.context("failed to start the async runtime")?;
    runtime.stop();
    saved
}
