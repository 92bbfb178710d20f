//! Which paths of local PVs are directories that kactor creates and removes.

use std::path::{Component, Path, PathBuf};

use kactor_json::Value;

/// Where a node with simulated pods claims to keep its volumes.
pub const HOLLOW_VOLUMES_DIR: &str = "/hollow/volumes";

/// Whether a provisioner made `path` for the PV `name`: it ends in `pvc-UID`, or in k3s' `pvc-UID_NAMESPACE_CLAIM`.
/// Nothing else is ever created or removed, so that a mistake in a PV cannot delete `/home`.
pub fn is_volume_path(path: &Path, name: &str) -> bool {
    let suffix = path.file_name().and_then(|it| it.to_str()?.strip_prefix(name));
    name.starts_with("pvc-")
        && suffix.is_some_and(|it| it.is_empty() || it.starts_with('_'))
        && path.is_absolute()
        && !path.components().any(|it| it == Component::ParentDir)
}

/// Whether volumes that claim to be in `dir` belong in the data directory, wherever that is now.
pub fn is_reserved_dir(dir: &Path) -> bool {
    dir.ends_with("kubelet/volumes") || dir == Path::new(HOLLOW_VOLUMES_DIR)
}

/// The directory of a local PV, unless it is in the data directory.
pub fn external_path(volume: &Value) -> Option<PathBuf> {
    let name = crate::meta::name(volume);
    let spec = &volume["spec"];
    let path = spec["local"]["path"].as_str().or(spec["hostPath"]["path"].as_str());
    let path = path.map(Path::new).filter(|path| {
        is_volume_path(path, name) && path.parent().is_some_and(|it| !is_reserved_dir(it))
    });
    // With a trailing `/` or `/.`, the kernel would follow a symlink in the volume's place.
    path.map(|it| it.components().collect())
}
