//! Chooses a container's AppArmor profile and loads the default profile into the kernel.
//!
//! The rules are containerd's: a container that specifies no profile gets the default one unless it is privileged or
//! the host lacks AppArmor or `apparmor_parser`. A profile that the pod specifies must be applied, or the container is
//! not created.

use std::io;
use std::path::{Path, PathBuf};

use kactor_drivers::features::has_apparmor;
use kactor_drivers::{AppArmorProfile, ContainerSpec, DriverError};
use kactor_protocol::ErrorChain;
use kactor_runtime::env::{Env, ProcessSpec};
use tokio::sync::OnceCell;

const DEFAULT_PROFILE_NAME: &str = "kactor-default";
const DEFAULT_PROFILE: &str = include_str!("apparmor/kactor-default");
/// The rules mean what they did in AppArmor 3.0, as containerd's do. Otherwise the host's parser decides, and Debian
/// 13's denies what the profile does not name, such as creating a user namespace. AppArmor 2 cannot parse the line.
const ABI_LINE: &str = "abi <abi/3.0>,\n";
const ABI_FILE: &str = "/etc/apparmor.d/abi/3.0";
/// One line for each loaded profile: `NAME (MODE)`.
const LOADED_PROFILES: &str = "/sys/kernel/security/apparmor/profiles";
const PARSERS: [&str; 2] = ["/usr/sbin/apparmor_parser", "/sbin/apparmor_parser"];
const PARSER_OUTPUT_BYTES_MAX: usize = 1024;

/// How AppArmor confines one container.
#[derive(Debug, Default)]
pub(crate) struct AppArmorConfinement {
    /// The name of a loaded profile; `None` is unconfined.
    pub profile: Option<String>,
    /// Why a container that specifies no profile does not get the default one.
    pub warning: Option<String>,
}

/// Why a profile is not loaded.
#[derive(Debug, thiserror::Error)]
pub enum AppArmorError {
    #[error("AppArmor is not enabled on the host")]
    Disabled,
    #[error("failed to read {LOADED_PROFILES}")]
    ListProfiles(#[source] io::Error),
    #[error("apparmor profile not found {0:?}; load it on this node")]
    ProfileNotFound(String),
    #[error("apparmor_parser is missing; install the package apparmor")]
    ParserMissing,
    #[error("failed to run apparmor_parser")]
    RunParser(#[source] io::Error),
    #[error("apparmor_parser failed: {stderr}")]
    ParserFailed { stderr: String },
}

/// `update` is set once this process has replaced the default profile that another version may have loaded.
pub(crate) async fn prepare(
    spec: &ContainerSpec,
    update: &OnceCell<()>,
    env: &Env,
) -> Result<AppArmorConfinement, DriverError> {
    let Some(name) = profile_name(spec) else { return Ok(AppArmorConfinement::default()) };
    let is_required = spec.apparmor_profile.is_some();
    if !is_required && (!has_apparmor() || find_parser().is_none()) {
        return Ok(AppArmorConfinement::default());
    }
    if name == DEFAULT_PROFILE_NAME {
        update.get_or_init(|| update_default(env)).await;
    }
    match ensure_loaded(name, env).await.map_err(|it| ErrorChain(&it).to_string()) {
        Ok(()) => Ok(AppArmorConfinement { profile: Some(name.to_owned()), warning: None }),
        Err(reason) if is_required => {
            Err(DriverError::Runtime { operation: "failed to apply AppArmor".to_owned(), reason })
        }
        Err(reason) => {
            tracing::warn!(error = reason, "failed to load the default AppArmor profile");
            let warning = Some(format!("the container runs without an AppArmor profile: {reason}"));
            Ok(AppArmorConfinement { profile: None, warning })
        }
    }
}

fn profile_name(spec: &ContainerSpec) -> Option<&str> {
    match &spec.apparmor_profile {
        Some(AppArmorProfile::Localhost(name)) => Some(name),
        _ if spec.security.privileged || spec.security.without_apparmor => None,
        _ => Some(DEFAULT_PROFILE_NAME),
    }
}

/// Loads the default profile if needed, and fails if another profile is not loaded. The result is not cached, because
/// an administrator can unload a profile (`aa-remove-unknown`).
async fn ensure_loaded(name: &str, env: &Env) -> Result<(), AppArmorError> {
    if !has_apparmor() {
        return Err(AppArmorError::Disabled);
    }
    let loaded = std::fs::read_to_string(LOADED_PROFILES).map_err(AppArmorError::ListProfiles)?;
    if is_listed(&loaded, name) {
        return Ok(());
    }
    if name != DEFAULT_PROFILE_NAME {
        return Err(AppArmorError::ProfileNotFound(name.to_owned()));
    }
    load_default(env).await
}

/// A loaded profile outlives an upgrade of kactor. Replacing it also changes the containers that are running.
async fn update_default(env: &Env) {
    if has_apparmor()
        && find_parser().is_some()
        && let Err(error) = load_default(env).await
    {
        tracing::warn!(error = %ErrorChain(&error), "failed to update the default AppArmor profile");
    }
}

/// Compiles the default profile for this kernel, and does not load it.
pub async fn check_default_profile(env: &Env) -> Result<(), AppArmorError> {
    run_parser(env, "--skip-kernel-load").await
}

async fn load_default(env: &Env) -> Result<(), AppArmorError> {
    run_parser(env, "--replace").await
}

async fn run_parser(env: &Env, action: &str) -> Result<(), AppArmorError> {
    let program = find_parser().ok_or(AppArmorError::ParserMissing)?;
    let args = vec![action.to_owned(), "--skip-cache".to_owned()];
    let command = ProcessSpec { program, args, env: Vec::new(), dir: None };
    let abi = if Path::new(ABI_FILE).exists() { ABI_LINE } else { "" };
    let profile = [abi, DEFAULT_PROFILE].concat();
    let run = env.processes.run(&command, profile.into(), PARSER_OUTPUT_BYTES_MAX);
    let output = run.await.map_err(AppArmorError::RunParser)?;
    match output.code {
        Some(0) => Ok(()),
        _ => Err(AppArmorError::ParserFailed {
            stderr: String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        }),
    }
}

fn find_parser() -> Option<PathBuf> {
    PARSERS.iter().map(Path::new).find(|it| it.exists()).map(Path::to_owned)
}

fn is_listed(loaded: &str, name: &str) -> bool {
    loaded.lines().any(|it| it.rsplit_once(" (").is_some_and(|(listed, _)| listed == name))
}

#[cfg(test)]
mod tests {
    use kactor_drivers::{ContainerId, SandboxId, Security};

    use super::*;

    #[test]
    fn default_profile_applies_unless_privileged_or_unconfined() {
        let local = || Some(AppArmorProfile::Localhost("custom".to_owned()));
        for (apparmor_profile, privileged, without_apparmor, expected) in [
            (None, false, false, Some(DEFAULT_PROFILE_NAME)),
            (None, true, false, None),
            (None, false, true, None),
            (Some(AppArmorProfile::RuntimeDefault), false, false, Some(DEFAULT_PROFILE_NAME)),
            (Some(AppArmorProfile::RuntimeDefault), true, false, None),
            (local(), false, false, Some("custom")),
            (local(), true, false, Some("custom")),
        ] {
            let id = ContainerId { sandbox: SandboxId("u".into()), name: "c".into(), attempt: 0 };
            let mut spec = ContainerSpec::new(id, "image", "/log");
            spec.apparmor_profile = apparmor_profile;
            spec.security = Security { privileged, without_apparmor, ..Security::default() };
            assert_eq!(profile_name(&spec), expected, "{spec:?}");
        }
    }

    #[test]
    fn matches_profile_by_full_name() {
        let loaded = "kactor-default-2 (enforce)\nmy (custom) (complain)\n";
        assert!(is_listed(loaded, "my (custom)"));
        assert!(!is_listed(loaded, "my") && !is_listed(loaded, DEFAULT_PROFILE_NAME));
    }
}
