//! File systems that programs of the host mount for a pod: folders of NFS servers, and disks of `local` volumes. Pure.
//!
//! What people write is an argument of its own, and checked where a program could take it for something else. `ro` is the last
//! option: none before it takes it back.

use std::path::Path;

use serde::Deserialize;
use serde_json::Value;

/// Of a disk whose volume names none (as the kubelet has it).
const FS_TYPE: &str = "ext4";
/// Where each kind has its mount points, below the pod's volumes.
pub(crate) const FOLDERS: [&str; 2] = ["kubernetes.io~nfs", "kubernetes.io~local-volume"];

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileSystem {
    pub origin: Origin,
    /// The `mountOptions` of a PersistentVolume.
    pub options: Vec<String>,
    pub is_read_only: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Origin {
    Nfs {
        server: String,
        path: String,
    },
    /// A disk, or a plain folder: only the host knows which.
    Local {
        path: String,
        fs_type: String,
    },
    /// A disk that this pod only reads, while others on this node may write: it gets no file system and no group from this pod.
    Lent {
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
    /// Refuses a server that is no name and no address: `mount` would read options or several servers.
    pub(crate) fn with(self, options: Vec<String>) -> Result<FileSystem, String> {
        let Self { server, path, read_only } = self;
        let is_plain = |it: char| it.is_ascii_alphanumeric() || ".:-_%".contains(it);
        if server.is_empty() || server.starts_with('-') || !server.chars().all(is_plain) {
            return Err(format!("nfs.server: {server:?} is no host"));
        }
        Ok(FileSystem { origin: Origin::Nfs { server, path }, options, is_read_only: read_only })
    }
}

/// Reads a PersistentVolume; `None` if its kind is another one.
///
/// # Errors
/// Names what no program of the host is told.
pub fn of_volume(volume: &Value) -> Result<Option<FileSystem>, String> {
    let spec = &volume["spec"];
    let options = mount_options(spec);
    if spec["nfs"].is_object() {
        let nfs = RawNfs::deserialize(&spec["nfs"]).map_err(|error| format!("nfs: {error}"))?;
        return nfs.with(options).map(Some);
    }
    let Some(path) = spec["local"]["path"].as_str() else { return Ok(None) };
    let fs_type = fs_type("local", spec["local"]["fsType"].as_str().unwrap_or_default())?;
    let origin = Origin::Local { path: path.to_owned(), fs_type };
    Ok(Some(FileSystem { origin, options, is_read_only: false }))
}

pub(crate) fn mount_options(spec: &Value) -> Vec<String> {
    let options = spec["mountOptions"].as_array().into_iter().flatten();
    options.filter_map(Value::as_str).map(str::to_owned).collect()
}

/// Of a disk of this kind. It is a part of a program's name, too.
pub(crate) fn fs_type(kind: &str, named: &str) -> Result<String, String> {
    match named {
        "" => Ok(FS_TYPE.to_owned()),
        _ if named.chars().all(|it| it.is_ascii_alphanumeric()) => Ok(named.to_owned()),
        _ => Err(format!("{kind}.fsType: {named:?} is no file system")),
    }
}

impl FileSystem {
    pub(crate) fn folder(&self) -> &'static str {
        match self.origin {
            Origin::Nfs { .. } => FOLDERS[0],
            Origin::Local { .. } | Origin::Lent { .. } => FOLDERS[1],
        }
    }

    /// Files on a server are given to nobody.
    pub(crate) fn is_given_to_group(&self) -> bool {
        matches!(self.origin, Origin::Local { .. }) && !self.is_read_only
    }

    /// Where it is on this host, unless a server has it.
    pub fn path(&self) -> Option<&str> {
        match &self.origin {
            Origin::Nfs { .. } => None,
            Origin::Local { path, .. } | Origin::Lent { path, .. } => Some(path),
        }
    }

    /// Whether an empty disk may get its file system.
    pub fn may_be_made(&self) -> bool {
        let mut options = self.options.iter().flat_map(|it| it.split(','));
        self.is_given_to_group() && !options.any(|it| it == "ro")
    }

    pub fn fs_type(&self) -> &str {
        match &self.origin {
            Origin::Nfs { .. } => "nfs",
            Origin::Local { fs_type, .. } | Origin::Lent { fs_type, .. } => fs_type,
        }
    }

    /// What `mount` is told.
    pub fn arguments(&self, at: &Path) -> Vec<String> {
        let mut out = vec!["-t".to_owned(), self.fs_type().to_owned()];
        let read_only = self.is_read_only.then_some("ro");
        let options: Vec<&str> = self.options.iter().map(String::as_str).chain(read_only).collect();
        if !options.is_empty() {
            out.extend(["-o".to_owned(), options.join(",")]);
        }
        let device = match &self.origin {
            Origin::Nfs { server, path } if server.contains(':') => format!("[{server}]:{path}"),
            Origin::Nfs { server, path } => format!("{server}:{path}"),
            Origin::Local { path, .. } | Origin::Lent { path, .. } => path.clone(),
        };
        out.extend(["--".to_owned(), device, at.display().to_string()]);
        out
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_volume_becomes_arguments_of_mount() {
        for (spec, expected) in [
            (
                json!({"nfs": {"server": "files.example", "path": "/a b,rw"}}),
                "-t|nfs|--|files.example:/a b,rw|/at",
            ),
            (
                json!({"nfs": {"server": "fd00::1", "path": "/", "readOnly": true}, "mountOptions": ["rw,hard", "nfsvers=4.2"]}),
                "-t|nfs|-o|rw,hard,nfsvers=4.2,ro|--|[fd00::1]:/|/at",
            ),
            (json!({"local": {"path": "/dev/sdb"}}), "-t|ext4|--|/dev/sdb|/at"),
            (
                json!({"local": {"path": "/dev/sdb", "fsType": "xfs"}, "mountOptions": ["noatime"]}),
                "-t|xfs|-o|noatime|--|/dev/sdb|/at",
            ),
        ] {
            let found = of_volume(&json!({ "spec": spec })).unwrap().unwrap();
            assert_eq!(found.arguments(Path::new("/at")).join("|"), expected);
        }
        assert_eq!(of_volume(&json!({"spec": {"hostPath": {"path": "/"}}})), Ok(None));
    }

    #[test]
    fn words_that_a_program_could_take_for_others_are_refused() {
        for server in ["", "-o", "a,b", "a b", "a/b", "a;b"] {
            let volume = json!({"spec": {"nfs": {"server": server, "path": "/"}}});
            let why = of_volume(&volume).unwrap_err();
            assert_eq!(why, format!("nfs.server: {server:?} is no host"));
        }
        let volume = json!({"spec": {"local": {"path": "/dev/sdb", "fsType": "../ext4"}}});
        assert_eq!(of_volume(&volume).unwrap_err(), "local.fsType: \"../ext4\" is no file system");
    }
}
