//! File systems that the host's `mount` command mounts for a pod: NFS exports and the disks of `local` volumes.
//!
//! Each user-supplied value is a separate argument, and is validated where a command could misinterpret it. `ro` is the
//! last option, so that no other option can override it.

use std::path::Path;

use kactor_json::Value;
use serde::Deserialize;

use crate::source_error::VolumeSourceError;

/// The default file system type, as in the kubelet.
const DEFAULT_FS_TYPE: &str = "ext4";
/// The plugin directories for the mount points, under the pod's volumes directory.
pub(crate) const PLUGIN_DIRS: [&str; 2] = ["kubernetes.io~nfs", "kubernetes.io~local-volume"];

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileSystemMount {
    pub origin: MountOrigin,
    /// The `mountOptions` of a PersistentVolume.
    pub options: Vec<String>,
    pub is_read_only: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MountOrigin {
    Nfs {
        server: String,
        path: String,
    },
    /// A block device or a plain directory; only the host can tell which.
    Local {
        path: String,
        fs_type: String,
    },
    /// A disk that this pod only reads while other pods on this node may write to it. This pod neither formats it nor
    /// applies its fsGroup.
    SharedReadOnly {
        path: String,
        fs_type: String,
    },
}

/// `nfs` of a pod's volume or of a PersistentVolume.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct RawNfs {
    server: String,
    path: String,
    #[serde(default)]
    read_only: bool,
}

impl RawNfs {
    /// Rejects a server that is not a plain hostname or address, which `mount` could parse as options or several
    /// servers.
    pub(crate) fn into_mount(
        self,
        options: Vec<String>,
    ) -> Result<FileSystemMount, VolumeSourceError> {
        let Self { server, path, read_only } = self;
        let is_allowed = |it: char| it.is_ascii_alphanumeric() || ".:-_%".contains(it);
        if server.is_empty() || server.starts_with('-') || !server.chars().all(is_allowed) {
            return Err(VolumeSourceError::NfsServer { server });
        }
        Ok(FileSystemMount {
            origin: MountOrigin::Nfs { server, path },
            options,
            is_read_only: read_only,
        })
    }
}

/// Parses a PersistentVolume. Returns `None` if it is neither `nfs` nor `local`.
///
/// # Errors
/// Names the field that is not safe to pass to a host command.
pub fn from_pv(volume: &Value) -> Result<Option<FileSystemMount>, VolumeSourceError> {
    let spec = &volume["spec"];
    let options = mount_options(spec);
    if spec["nfs"].is_object() {
        let nfs = RawNfs::deserialize(&spec["nfs"])
            .map_err(|source| VolumeSourceError::Malformed { field: "nfs", source })?;
        return nfs.into_mount(options).map(Some);
    }
    let Some(path) = spec["local"]["path"].as_str() else { return Ok(None) };
    let fs_type = fs_type("local", spec["local"]["fsType"].as_str().unwrap_or_default())?;
    let origin = MountOrigin::Local { path: path.to_owned(), fs_type };
    Ok(Some(FileSystemMount { origin, options, is_read_only: false }))
}

pub(crate) fn mount_options(spec: &Value) -> Vec<String> {
    let options = spec["mountOptions"].as_array().into_iter().flatten();
    options.filter_map(Value::as_str).map(str::to_owned).collect()
}

/// Validates and defaults the `fsType` of a volume of this kind. It becomes part of the `mkfs` command name.
pub(crate) fn fs_type(kind: &'static str, requested: &str) -> Result<String, VolumeSourceError> {
    match requested {
        "" => Ok(DEFAULT_FS_TYPE.to_owned()),
        _ if requested.chars().all(|it| it.is_ascii_alphanumeric()) => Ok(requested.to_owned()),
        _ => Err(VolumeSourceError::FsType { kind, fs_type: requested.to_owned() }),
    }
}

impl FileSystemMount {
    pub(crate) fn plugin_dir(&self) -> &'static str {
        match self.origin {
            MountOrigin::Nfs { .. } => PLUGIN_DIRS[0],
            MountOrigin::Local { .. } | MountOrigin::SharedReadOnly { .. } => PLUGIN_DIRS[1],
        }
    }

    /// Whether fsGroup applies. It never applies to NFS.
    pub(crate) fn applies_fs_group(&self) -> bool {
        matches!(self.origin, MountOrigin::Local { .. }) && !self.is_read_only
    }

    /// The path on this host; `None` for NFS.
    pub fn path(&self) -> Option<&str> {
        match &self.origin {
            MountOrigin::Nfs { .. } => None,
            MountOrigin::Local { path, .. } | MountOrigin::SharedReadOnly { path, .. } => {
                Some(path)
            }
        }
    }

    /// Whether an empty disk may be formatted.
    pub fn may_format(&self) -> bool {
        let mut options = self.options.iter().flat_map(|it| it.split(','));
        self.applies_fs_group() && !options.any(|it| it == "ro")
    }

    pub fn fs_type(&self) -> &str {
        match &self.origin {
            MountOrigin::Nfs { .. } => "nfs",
            MountOrigin::Local { fs_type, .. } | MountOrigin::SharedReadOnly { fs_type, .. } => {
                fs_type
            }
        }
    }

    /// Returns the arguments for `mount`.
    pub fn arguments(&self, target: &Path) -> Vec<String> {
        let mut args = vec!["-t".to_owned(), self.fs_type().to_owned()];
        let read_only = self.is_read_only.then_some("ro");
        let options: Vec<&str> = self.options.iter().map(String::as_str).chain(read_only).collect();
        if !options.is_empty() {
            args.extend(["-o".to_owned(), options.join(",")]);
        }
        let device = match &self.origin {
            MountOrigin::Nfs { server, path } if server.contains(':') => {
                format!("[{server}]:{path}")
            }
            MountOrigin::Nfs { server, path } => format!("{server}:{path}"),
            MountOrigin::Local { path, .. } | MountOrigin::SharedReadOnly { path, .. } => {
                path.clone()
            }
        };
        args.extend(["--".to_owned(), device, target.display().to_string()]);
        args
    }
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    #[test]
    fn builds_mount_arguments() {
        for (spec, expected) in [
            (
                json!({"nfs": {"server": "files.example", "path": "/a b,rw"}}),
                "-t|nfs|--|files.example:/a b,rw|/mnt",
            ),
            (
                json!({"nfs": {"server": "fd00::1", "path": "/", "readOnly": true}, "mountOptions": ["rw,hard", "nfsvers=4.2"]}),
                "-t|nfs|-o|rw,hard,nfsvers=4.2,ro|--|[fd00::1]:/|/mnt",
            ),
            (json!({"local": {"path": "/dev/sdb"}}), "-t|ext4|--|/dev/sdb|/mnt"),
            (
                json!({"local": {"path": "/dev/sdb", "fsType": "xfs"}, "mountOptions": ["noatime"]}),
                "-t|xfs|-o|noatime|--|/dev/sdb|/mnt",
            ),
        ] {
            let mount = from_pv(&json!({ "spec": spec })).unwrap().unwrap();
            assert_eq!(mount.arguments(Path::new("/mnt")).join("|"), expected);
        }
        assert_eq!(from_pv(&json!({"spec": {"hostPath": {"path": "/"}}})).unwrap(), None);
    }

    #[test]
    fn rejects_values_that_mount_could_misparse() {
        for server in ["", "-o", "a,b", "a b", "a/b", "a;b"] {
            let volume = json!({"spec": {"nfs": {"server": server, "path": "/"}}});
            let error = from_pv(&volume).unwrap_err().to_string();
            assert_eq!(error, format!("nfs.server: {server:?} is not a valid host"));
        }
        let volume = json!({"spec": {"local": {"path": "/dev/sdb", "fsType": "../ext4"}}});
        assert_eq!(
            from_pv(&volume).unwrap_err().to_string(),
            "local.fsType: \"../ext4\" is not a valid file system type"
        );
    }
}
