//! Finds the installed OCI runtime for the handler of a RuntimeClass.
//!
//! The search runs for each new pod, so a runtime that is installed later needs no restart. A handler without a runtime
//! is an error, because any other runtime could confine the pod less.

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use kactor_drivers::DriverError;

/// The conventional name of a node's default runtime.
const DEFAULT_HANDLER: &str = "runc";
/// Handlers with their programs: those of k3s that take runc's command line, and gVisor under both of its usual names.
const KNOWN_HANDLERS: [(&str, &str); 6] = [
    ("crun", "crun"),
    ("gvisor", "runsc"),
    ("nvidia", "nvidia-container-runtime"),
    ("nvidia-cdi", "nvidia-container-runtime.cdi"),
    ("nvidia-experimental", "nvidia-container-runtime-experimental"),
    ("runsc", "runsc"),
];
/// Where NVIDIA's GPU Operator installs its runtimes.
const NVIDIA_TOOLKIT_DIR: &str = "/usr/local/nvidia/toolkit";
const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// One value of `--runtime-handler`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RuntimeHandler {
    name: String,
    program: PathBuf,
}

impl FromStr for RuntimeHandler {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (name, program) =
            text.split_once('=').ok_or("expected NAME=PATH, such as youki=/usr/bin/youki")?;
        let (name, program) = (name.trim(), Path::new(program.trim()));
        let is_name_char = |it: char| it.is_ascii_lowercase() || it.is_ascii_digit() || it == '-';
        if name.is_empty() || !name.chars().all(is_name_char) {
            return Err("the name of a handler has only lowercase letters, digits and dashes");
        }
        if !program.is_absolute() {
            return Err("the path of the runtime must be absolute");
        }
        Ok(Self { name: name.to_owned(), program: program.to_owned() })
    }
}

/// The directories in which runtimes are searched, and in which they search their own helpers.
pub(crate) fn search_dirs() -> Vec<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let dirs = std::env::split_paths(&path).chain(std::env::split_paths(DEFAULT_PATH));
    dirs.filter(|it| it.is_absolute()).collect()
}

#[derive(Debug)]
pub struct RuntimeHandlers {
    configured: Vec<RuntimeHandler>,
    dirs: Vec<PathBuf>,
}

impl RuntimeHandlers {
    pub fn new(configured: Vec<RuntimeHandler>) -> Self {
        Self { configured, dirs: [vec![NVIDIA_TOOLKIT_DIR.into()], search_dirs()].concat() }
    }

    /// Returns the handler's program, or `None` for the built-in runtime.
    pub fn find(&self, handler: &str) -> Result<Option<PathBuf>, DriverError> {
        let flag = format!("start kactor with --runtime-handler {handler}=PATH");
        let remedy = if let Some(it) = self.configured.iter().rfind(|it| it.name == handler) {
            if is_executable(&it.program) {
                return Ok(Some(it.program.clone()));
            }
            let program = it.program.display();
            format!("{program} is not an executable file; install it, or correct --runtime-handler")
        } else if let Some((_, name)) = KNOWN_HANDLERS.iter().find(|it| it.0 == handler) {
            if let Some(found) =
                self.dirs.iter().map(|it| it.join(name)).find(|it| is_executable(it))
            {
                return Ok(Some(found));
            }
            format!("install {name} in a directory of kactor's PATH, or {flag}")
        } else if handler.is_empty() || handler == DEFAULT_HANDLER {
            return Ok(None);
        } else {
            format!("{flag}, or with --runtime cri if the runtime is a containerd shim")
        };
        let reason = format!("no runtime for \"{handler}\" is configured on this node: {remedy}");
        Err(DriverError::Invalid { field: "spec.runtimeClassName", reason })
    }

    /// The handlers, besides the default one, whose runtimes are installed now.
    pub fn installed(&self) -> BTreeSet<String> {
        let configured = self.configured.iter().map(|it| it.name.as_str());
        let names = configured.chain(KNOWN_HANDLERS.map(|it| it.0));
        names
            .filter(|it| *it != DEFAULT_HANDLER && self.find(it).is_ok())
            .map(str::to_owned)
            .collect()
    }
}

fn is_executable(path: &Path) -> bool {
    path.metadata().is_ok_and(|it| it.is_file() && it.permissions().mode() & 0o111 != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_handler_gets_its_own_runtime_or_an_error_with_the_remedy() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["runsc", "crun"] {
            std::os::unix::fs::symlink("/bin/sh", dir.path().join(name)).unwrap();
        }
        let configured = ["own=/bin/sh", " crun = /missing"].map(|it| it.parse().unwrap()).to_vec();
        let handlers = RuntimeHandlers { configured, dirs: vec![dir.path().to_owned()] };
        assert_eq!(handlers.find("runc").unwrap(), None);
        assert_eq!(handlers.find("own").unwrap(), Some("/bin/sh".into()));
        assert_eq!(handlers.find("gvisor").unwrap(), Some(dir.path().join("runsc")));
        for (handler, remedy) in [
            ("crun", "/missing is not an executable file"),
            ("nvidia", "install nvidia-container-runtime"),
            ("sh", "--runtime-handler sh=PATH"),
        ] {
            let error = handlers.find(handler).unwrap_err().to_string();
            assert!(error.contains(remedy), "{error}");
        }
        assert_eq!(Vec::from_iter(handlers.installed()), ["gvisor", "own", "runsc"]);
        for invalid in ["crun", "=/bin/sh", "Crun=/bin/sh", "crun=bin/crun"] {
            assert!(invalid.parse::<RuntimeHandler>().is_err(), "{invalid}");
        }
    }
}
