//! The configuration file that a takeover adds for kactor's service. It also marks the machine as taken over.

use std::ffi::OsString;
use std::path::Path;

use anyhow::{Context, bail};
use kactor_data_dir::DataDir;
use kactor_migration::settings::{ClusterSettings, is_credential};
use kactor_runtime::env::durable::{self, FileAccess};

use crate::command_line;
use crate::flags::{CliCommand, UpArgs};

const DIR: &str = "/etc/kactor/config.yaml.d";
const PATH: &str = "/etc/kactor/config.yaml.d/10-takeover.yaml";
const HEADER: &str = "# Written by `kactor takeover`, and removed by `kactor takeover --back`.\n";

pub fn exists() -> bool {
    Path::new(PATH).exists()
}

pub fn write(dir: &DataDir, machine: &ClusterSettings) -> anyhow::Result<()> {
    let mut settings = machine.clone();
    settings.set("data-dir", &dir.root().to_string_lossy());
    settings.set("host-log-dir", "/var/log");
    // Every command reads the configuration, also those of other users.
    let has_credentials = settings.iter().any(|it| is_credential(it.0));
    let access = if has_credentials { FileAccess::Owner } else { FileAccess::Everyone };
    let text = format!("{HEADER}{}", settings.to_yaml());
    durable::create_dir_all(Path::new(DIR))
        .and_then(|()| durable::replace(Path::new(PATH), text.as_bytes(), access))
        .with_context(|| format!("failed to write {PATH}"))
}

pub fn remove() -> anyhow::Result<()> {
    std::fs::remove_file(PATH)
        .and_then(|()| durable::sync_dir(Path::new(DIR)))
        .with_context(|| format!("failed to remove {PATH}"))
}

/// The settings that the service gets from all its files.
pub fn effective_args(dir: &DataDir) -> anyhow::Result<UpArgs> {
    let argv: [OsString; 4] =
        ["kactor".into(), "up".into(), "--data-dir".into(), dir.root().into()];
    match command_line::parse(argv.to_vec())?.command {
        CliCommand::Up(args) => Ok(args),
        _ => bail!("expected the `up` command"),
    }
}
