//! A no-op CNI network for the runtime. kactor configures pod network namespaces itself, as with the other runtimes.
//!
//! A CRI runtime creates a sandbox's network namespace only if a CNI network is configured, and requires an IP address
//! from it. So kactor installs a small shell plugin that changes nothing and returns a dummy address. All kactor nodes
//! on the host share the plugin.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::time::Duration;

use kactor_drivers::DriverError;
use kactor_runtime::env::Env;
use serde_json::Value;

use crate::api::RuntimeCondition;
use crate::runtime::CriRuntime;

const CONFIG_FILE: &str = "00-kactor.conflist";
const CONFIG_TEXT: &str =
    "{\"cniVersion\":\"0.3.1\",\"name\":\"kactor\",\"plugins\":[{\"type\":\"kactor\"}]}\n";
const PLUGIN_NAME: &str = "kactor";
/// containerd calls a plugin of this name for each sandbox. If that plugin is missing, the no-op plugin is linked in
/// its place, because kactor also brings up the loopback interface.
const LOOPBACK_PLUGIN_NAME: &str = "loopback";
const PLUGIN_SCRIPT: &str = r#"#!/bin/sh
# Installed by kactor, which configures pod networks itself. This plugin only reports success.
case "$CNI_COMMAND" in
ADD) printf '{"cniVersion":"0.3.1","interfaces":[{"name":"%s","sandbox":"%s"}],"ips":[{"version":"4","interface":0,"address":"127.0.0.1/8"}]}' "$CNI_IFNAME" "$CNI_NETNS" ;;
VERSION) printf '{"cniVersion":"0.3.1","supportedVersions":["0.3.1"]}' ;;
esac
"#;

const READY_POLL_INTERVAL: Duration = Duration::from_millis(100);
const READY_POLLS_MAX: u32 = 150;

/// The runtime's CNI configuration and binary directories.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CniDirs {
    conf_dir: PathBuf,
    bin_dir: PathBuf,
}

impl CniDirs {
    /// Reads the directories from the runtime's configuration, falling back to the CNI defaults.
    pub fn from_runtime_config(config: &Value) -> Self {
        let cni = &config["cni"];
        // An unset value may be an empty string.
        let configured = |it: &Value| it.as_str().filter(|it| !it.is_empty()).map(PathBuf::from);
        let plugins = configured(&cni["binDir"]).or_else(|| configured(&cni["binDirs"][0]));
        Self {
            conf_dir: configured(&cni["confDir"])
                .unwrap_or_else(|| PathBuf::from("/etc/cni/net.d")),
            bin_dir: plugins.unwrap_or_else(|| PathBuf::from("/opt/cni/bin")),
        }
    }

    /// Installs the no-op network. Fails rather than override an existing CNI network.
    pub fn install(&self) -> Result<(), DriverError> {
        if let Some(other) = self.other_network() {
            return Err(DriverError::Runtime {
                operation: "installing kactor's CNI configuration for the runtime".to_owned(),
                reason: format!(
                    "{} configures another CNI network; move that file away if it is unused, or use \
                         --runtime embedded",
                    other.display()
                ),
            });
        }
        let write_error = |it| {
            let dirs = (self.bin_dir.display(), self.conf_dir.display());
            DriverError::io(format!("writing to {} and {}", dirs.0, dirs.1), it)
        };
        self.write().map_err(write_error)
    }

    fn write(&self) -> io::Result<()> {
        fs::create_dir_all(&self.bin_dir)?;
        fs::create_dir_all(&self.conf_dir)?;
        let plugin = self.bin_dir.join(PLUGIN_NAME);
        write_if_changed(&plugin, PLUGIN_SCRIPT)?;
        fs::set_permissions(&plugin, Permissions::from_mode(0o755))?;
        match symlink(PLUGIN_NAME, self.bin_dir.join(LOOPBACK_PLUGIN_NAME)) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
        write_if_changed(&self.conf_dir.join(CONFIG_FILE), CONFIG_TEXT)
    }

    fn other_network(&self) -> Option<PathBuf> {
        let entries = fs::read_dir(&self.conf_dir).into_iter().flatten().flatten();
        let is_network = |it: &Path| {
            let extension = it.extension().and_then(|it| it.to_str());
            matches!(extension, Some("conf" | "conflist" | "json")) && !it.ends_with(CONFIG_FILE)
        };
        entries.map(|it| it.path()).filter(|it| is_network(it)).min()
    }

    pub fn remove(&self) -> Result<(), DriverError> {
        let mut installed_files =
            vec![self.conf_dir.join(CONFIG_FILE), self.bin_dir.join(PLUGIN_NAME)];
        let loopback = self.bin_dir.join(LOOPBACK_PLUGIN_NAME);
        if fs::read_link(&loopback).is_ok_and(|it| it == Path::new(PLUGIN_NAME)) {
            installed_files.push(loopback);
        }
        for file in installed_files {
            match fs::remove_file(&file) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(DriverError::io(format!("removing {}", file.display()), error));
                }
                _ => {}
            }
        }
        Ok(())
    }
}

/// Writes the file only if its content differs, because a write makes the runtime reload its CNI configuration.
fn write_if_changed(path: &Path, text: &str) -> io::Result<()> {
    match fs::read_to_string(path) {
        Ok(existing) if existing == text => Ok(()),
        _ => fs::write(path, text),
    }
}

/// Waits until the runtime reports that it is ready. The runtime loads a CNI configuration shortly after the file is
/// written.
pub async fn wait_until_ready(runtime: &CriRuntime, env: &Env) -> Result<(), DriverError> {
    let mut reason = String::new();
    for _ in 0..READY_POLLS_MAX {
        let (response, _) = runtime.status().await?;
        let conditions = response.status.unwrap_or_default().conditions;
        // Conditions that do not end in `Ready` are only warnings.
        let is_ready = |it: &RuntimeCondition| it.status || !it.kind.ends_with("Ready");
        match conditions.into_iter().find(|it| !is_ready(it)) {
            None => return Ok(()),
            Some(it) => reason = format!("{} is false: {}", it.kind, it.message),
        }
        env.sleep(READY_POLL_INTERVAL).await;
    }
    let operation = format!("waiting for the runtime at {}", runtime.socket().display());
    Err(DriverError::Runtime { operation, reason })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_cni_directories_from_runtime_config() {
        let config = serde_json::json!({ "cni": { "binDir": "/b", "confDir": "/c" } });
        let dirs = |plugins: &str, configs: &str| CniDirs {
            conf_dir: PathBuf::from(configs),
            bin_dir: PathBuf::from(plugins),
        };
        assert_eq!(CniDirs::from_runtime_config(&config), dirs("/b", "/c"));
        let config = serde_json::json!({ "cni": { "binDir": "", "binDirs": ["/b2"] } });
        assert_eq!(CniDirs::from_runtime_config(&config), dirs("/b2", "/etc/cni/net.d"));
        assert_eq!(
            CniDirs::from_runtime_config(&Value::Null),
            dirs("/opt/cni/bin", "/etc/cni/net.d")
        );
    }

    #[test]
    fn install_and_remove_leave_other_cni_networks_alone() {
        let dir = tempfile::tempdir().unwrap();
        let path_of = |name: &str| dir.path().join(name);
        let dirs = CniDirs { conf_dir: path_of("conf"), bin_dir: path_of("bin") };
        dirs.install().unwrap();
        dirs.install().unwrap();
        assert!(path_of("conf/00-kactor.conflist").exists() && path_of("bin/loopback").exists());
        let added = std::process::Command::new("sh")
            .arg(path_of("bin/kactor"))
            .envs([("CNI_COMMAND", "ADD"), ("CNI_IFNAME", "eth0"), ("CNI_NETNS", "/n")])
            .output()
            .unwrap();
        let added: Value = serde_json::from_slice(&added.stdout).unwrap();
        assert_eq!(added["interfaces"][0]["sandbox"], "/n");
        dirs.remove().unwrap();
        assert!(!path_of("conf/00-kactor.conflist").exists() && !path_of("bin/kactor").exists());

        std::fs::write(path_of("conf/10-calico.conflist"), "{}").unwrap();
        std::fs::write(path_of("bin/loopback"), "another plugin").unwrap();
        let error = dirs.install().unwrap_err().to_string();
        assert!(error.contains("10-calico.conflist configures another CNI network"), "{error}");
        dirs.remove().unwrap();
        assert!(path_of("bin/loopback").exists());
    }
}
