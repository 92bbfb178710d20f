//! `kactor recover --rebuild-store`: discards a store that can be opened but is known to be corrupt.

use std::process::ExitCode;

use anyhow::{Context, bail};
use kactor_data_dir::DataDir;
use kactor_host::replica::rebuild::{
    SINGLE_HOST_ADVICE, install_placeholder, is_placeholder, is_possible,
};
use kactor_runtime::env::HostRuntime;

use crate::prompt::confirm;

pub fn run(dir: &DataDir, yes: bool) -> anyhow::Result<ExitCode> {
    if !is_possible(dir) {
        bail!("cannot rebuild the store in {}. {SINGLE_HOST_ADVICE}", dir.root().display());
    }
    println!(
        "the store of this host will be moved aside and copied again from the other control hosts"
    );
    println!("  - they must have a quorum without this host");
    println!("  - volumes, images, keys and pods are kept");
    if !yes && !confirm("a rebuild")? {
        println!("nothing was changed");
        return Ok(ExitCode::FAILURE);
    }
    let _lock = dir.lock_for_command("recover")?;
    let runtime = HostRuntime::start();
    // A placeholder store lets the host start and then rejoin the cluster as a new replica.
    if !is_placeholder(runtime.env(), dir) {
        let result = runtime.block_on(install_placeholder(runtime.env(), dir));
        if let (_, Some(backup)) = result.context("failed to start the async runtime")?? {
            println!("the old store was moved to {}", backup.display());
        }
    }
    runtime.stop();
    println!("start it with: kactor up --data-dir {}", dir.root().display());
    Ok(ExitCode::SUCCESS)
}
