//! `kactor snapshot save`: writes a snapshot file, from the running kactor process or from the data directory of a
//! stopped one.

use std::path::Path;
use std::process::ExitCode;

use anyhow::{bail, ensure};
use kactor_client::ApiClient;
use kactor_client::blocking::block_on;
use kactor_data_dir::DataDir;
use kactor_replica::snapshot_file::SnapshotFileInfo;
use kactor_snapshots::writer::SnapshotFileWriter;

use crate::flags::{OutputFormat, SnapshotSaveArgs};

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

fn save_stopped(dir: &DataDir, file: &Path) -> anyhow::Result<SnapshotFileInfo> {
    let mut writer = SnapshotFileWriter::create(file)?.with_decoding();
    super::stopped::encode(dir, "snapshot save", &mut |chunk| writer.write(chunk))?;
    Ok(block_on(writer.finish())?.info)
}
