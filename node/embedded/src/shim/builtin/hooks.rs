//! Runs OCI hooks. Only the host's CDI files can add them to a container.

use std::io;
use std::os::unix::process::CommandExt;
use std::time::Duration;

use rustix::process::Pid;
use serde_json::json;

use crate::oci_spec::OciHook;
use crate::shim::error_context::with_context;
use crate::shim::runtime::Bundle;
use crate::shim::subprocess::{self, MemoryFile, STEP_TIMEOUT};

/// Runs the hooks in the caller's namespaces, until one fails. `status` and `pid` are part of their input.
pub async fn run(
    hooks: &[OciHook],
    bundle: &Bundle<'_>,
    status: &str,
    pid: Option<Pid>,
) -> io::Result<()> {
    for hook in hooks {
        let state = json!({
            "ociVersion": bundle.json["ociVersion"],
            "id": bundle.spec.id(),
            "status": status,
            "pid": Pid::as_raw(pid),
            "bundle": bundle.layout.bundle(),
        });
        run_hook(hook, &state.to_string())
            .await
            .map_err(with_context(format_args!("the hook {} failed", hook.path.display())))?;
    }
    Ok(())
}

async fn run_hook(hook: &OciHook, state: &str) -> io::Result<()> {
    let (input, output) = (MemoryFile::new(state.as_bytes())?, MemoryFile::new(b"")?);
    let mut command = subprocess::command(&hook.path);
    if let Some((first, rest)) = hook.args.split_first() {
        command.arg0(first).args(rest);
    }
    // A hook never gets the container's variables, with which an image could make it load a library.
    command.env_clear().envs(hook.env.iter().filter_map(|it| it.split_once('=')));
    command.stdin(input.stdio()?).stdout(output.stdio()?).stderr(output.stdio()?);
    match subprocess::run(command, hook.timeout.map_or(STEP_TIMEOUT, Duration::from_secs)).await? {
        status if status.success() => Ok(()),
        status => Err(io::Error::other(format!("{status}: {}", output.tail()))),
    }
}
