//! The configuration file that a takeover adds for kactor's service. It also marks the machine as taken over.

use std::ffi::OsString;
use std::path::Path;

use anyhow::{Context, anyhow, bail, ensure};
use kactor_data_dir::DataDir;
use kactor_data_dir::runtime_kind::RuntimeKind;
use kactor_migration::settings::{ClusterSettings, is_credential};
use kactor_runtime::env::durable::{self, FileAccess};

use crate::command_line;
use crate::commands::up::checks::check_values;
use crate::flags::{CliCommand, UpArgs};

const DIR: &str = "/etc/kactor/config.yaml.d";
const PATH: &str = "/etc/kactor/config.yaml.d/10-takeover.yaml";
pub const SERVICE_DEFAULTS: &str = "/etc/default/kactor";
/// The files that a server or an agent changes when it runs.
const K3S_STATE: [&str; 4] = [
    "agent/containerd/io.containerd.metadata.v1.bolt/meta.db",
    "server/db/etcd/member/snap/db",
    "server/db/state.db",
    "server/db/state.db-wal",
];
const HEADER: &str = "# Written by `kactor takeover`, and removed by `kactor takeover --back`.\n";

pub fn exists() -> bool {
    Path::new(PATH).exists()
}

/// Whether k3s has run since the file was written, which is after it was stopped and before its cluster was copied.
pub fn is_older_than_k3s(k3s_dir: &Path) -> bool {
    let modified = |it: &Path| it.metadata().and_then(|it| it.modified()).ok();
    let written = modified(Path::new(PATH));
    K3S_STATE.iter().any(|it| modified(&k3s_dir.join(it)) > written)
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

/// The settings that the service gets from all its files, checked as `kactor up` checks them.
pub fn effective_args(dir: &DataDir) -> anyhow::Result<UpArgs> {
    let flags = service_flags(&std::fs::read_to_string(SERVICE_DEFAULTS).unwrap_or_default());
    let mut argv: Vec<OsString> = vec!["kactor".into(), "up".into()];
    if !flags.iter().any(|it| it.starts_with("--data-dir")) {
        argv.extend(["--data-dir".into(), dir.root().into()]);
    }
    argv.extend(flags.into_iter().map(OsString::from));
    let context = "kactor's service would not start";
    let CliCommand::Up(args) =
        command_line::parse(argv).map_err(|it| anyhow!("{context}: {it:#}"))?.command
    else {
        bail!("expected the `up` command")
    };
    let used = DataDir::find(args.data_dir.as_deref())?;
    ensure!(
        used.root() == dir.root(),
        "{SERVICE_DEFAULTS} gives the service another data directory; pass --data-dir {}",
        used.root().display()
    );
    check_values(&args, args.runtime.unwrap_or(RuntimeKind::Embedded)).context(context)?;
    Ok(args)
}

pub fn service_flags(defaults: &str) -> Vec<String> {
    let defaults = defaults.replace("\\\n", "");
    let value = defaults.lines().rev().find_map(|it| it.trim().strip_prefix("KACTOR_UP_FLAGS="));
    let words = value.unwrap_or_default().split_whitespace();
    words.map(|it| it.replace(['"', '\''], "")).filter(|it| !it.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_flags_of_the_service() {
        for (text, expected) in [
            ("# KACTOR_UP_FLAGS=-v\nKACTOR_UP_FLAGS=\"\"\n", ""),
            (
                "KACTOR_UP_FLAGS=-v\nKACTOR_UP_FLAGS='--data-dir /a \\\n  -v'\r\n",
                "--data-dir /a -v",
            ),
        ] {
            assert_eq!(service_flags(text).join(" "), expected);
        }
    }
}
