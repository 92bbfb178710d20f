//! `kactor snapshot save`: writes a snapshot file, from the running kactor process or from the data directory of a
//! stopped one.

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use kactor_host::backup::writer::SnapshotFileWriter;
use kactor_host::blocking::block_on;
use kactor_host::client::ApiClient;
use kactor_host::data_dir::host_identity::HostIdentity;
use kactor_host::data_dir::{DataDir, integrity};
use kactor_host::replica::RunningStore;
use kactor_host::replica::snapshot::encode_snapshot;
use kactor_replica::snapshot_file::SnapshotFileInfo;
use kactor_runtime::env::{Env, HostRuntime};

use crate::flags::{OutputFormat, SnapshotSaveArgs};

/// How long the store of a stopped kactor may take to recover.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// How often to check whether that recovery has failed.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub fn run(args: &SnapshotSaveArgs) -> anyhow::Result<ExitCode> {
    let file = &args.file;
    if !args.force && file.exists() {
        bail!(
            "{} already exists; choose another file, or overwrite it with --force",
            file.display()
        );
    }
    ensure!(!file.is_dir(), "{} is a directory; give a file name", file.display());
    let (snapshot, source) = if args.remote.is_remote() {
        let client = args.remote.client(None)?;
        (save_running(&client, file)?, format!("the kactor at {}", client.address()))
    } else {
        let dir = DataDir::find(args.data_dir.as_deref())?;
        let (snapshot, process_state) = if dir.lock_holder()?.is_some() {
            (save_running(&ApiClient::for_data_dir(&dir)?, file)?, "running")
        } else {
            (save_stopped(&dir, file)?, "stopped")
        };
        (snapshot, format!("the {process_state} kactor of {}", dir.root().display()))
    };
    match args.output {
        OutputFormat::Json => println!("{:#}", super::summary(file, &snapshot)),
        OutputFormat::Text => {
            println!("saved {} from {source}", file.display());
            print!("{}", super::render(&snapshot));
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn save_running(client: &ApiClient, file: &Path) -> anyhow::Result<SnapshotFileInfo> {
    let mut writer = SnapshotFileWriter::create(file)?.with_decoding();
    block_on(client.download("/kactor/v1/snapshot", |chunk| writer.write(chunk)))?;
    Ok(block_on(writer.finish())?.info)
}

/// Starts only the store. It replays its journal (WAL) as usual, so the snapshot includes the latest writes.
fn save_stopped(dir: &DataDir, file: &Path) -> anyhow::Result<SnapshotFileInfo> {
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
    let _lock = dir.lock_for_command("snapshot save")?;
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
        let mut writer = SnapshotFileWriter::create(file)?.with_decoding();
        for chunk in encode_snapshot(&store, running.cluster(), dir, cidrs, is_current)? {
            writer.write(&chunk)?;
        }
        let snapshot = writer.finish().await.map(|it| it.info);
        running.stop().await;
        snapshot
    });
    let saved = saved.context("failed to start the async runtime")?;
    runtime.stop();
    saved
}
