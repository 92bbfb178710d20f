//! `--kubeconfig-mode` and `--kubeconfig-group`.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use kactor_data_dir::DataDir;
use kactor_json::Value;
use nix::unistd::Group;

use crate::flags::UpArgs;
use crate::kubeconfig_file;

/// The user's own kubeconfig is never shared, because it may hold the credentials of other clusters.
const SHARED_PATH: &str = "/etc/kactor/kubeconfig.yaml";

pub(super) fn group_id(args: &UpArgs) -> anyhow::Result<Option<u32>> {
    let Some(name) = &args.kubeconfig_group else { return Ok(None) };
    let id = name.parse().ok().or_else(|| Some(Group::from_name(name).ok()??.gid.as_raw()));
    id.map(Some).with_context(|| format!("--kubeconfig-group {name}: this host has no such group"))
}

/// Call it after the `--kubeconfig` file has been written.
pub(super) fn apply(dir: &DataDir, args: &UpArgs, admin_kubeconfig: &Value) -> anyhow::Result<()> {
    // The copy's certificate is still renewed after the flags that shared it are gone.
    kubeconfig_file::make_private(dir, Path::new(SHARED_PATH))?;
    if args.kubeconfig_mode.is_none() && args.kubeconfig_group.is_none() {
        return Ok(());
    }
    let file = args.kubeconfig.clone().unwrap_or_else(|| PathBuf::from(SHARED_PATH));
    if args.kubeconfig.is_none() {
        kubeconfig_file::add_context(dir, std::slice::from_ref(&file), admin_kubeconfig)?;
    }
    let mode = Permissions::from_mode(args.kubeconfig_mode.unwrap_or(0o600));
    std::os::unix::fs::chown(&file, None, group_id(args)?)
        .and_then(|()| std::fs::set_permissions(&file, mode))
        .with_context(|| format!("failed to set the mode and group of {}", file.display()))
}
