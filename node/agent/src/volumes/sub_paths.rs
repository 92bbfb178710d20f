//! Resolves a container's `subPath` and `subPathExpr` mounts, which the `VolumeBackend` then bind-mounts.
//!
//! Upstream: kubelet `makeMounts`, whose messages are reused. Host details of a failure go only to the node's log,
//! because the pod's author may not be entitled to them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use kactor_mounts::sub_path::SubPath;
use kactor_pod::environment::{expand, index_by_name};
use kactor_pod::spec::{Container, Pod, VolumeMount};
use kactor_protocol::ErrorChain;

use crate::volumes::backend::VolumeBackend;

/// Linux's maximum path length (PATH_MAX).
const PATH_BYTES_MAX: usize = 4096;

/// Why a subPath could not be mounted.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SubPathError {
    #[error("error SubPath `{path}` must not be an absolute path")]
    Absolute { path: String },
    #[error("unable to provision SubPath `{path}`: must not contain '..'")]
    ParentDir { path: String },
    #[error("subPathExpr is too long: a path has at most {PATH_BYTES_MAX} bytes")]
    TooLong,
    #[error("missing value for {}", names.join(", "))]
    MissingVariables { names: Vec<String> },
    /// Has no source, because the cause may reveal details of the host.
    #[error("failed to prepare subPath for volumeMount \"{volume}\" of container \"{container}\"")]
    Bind { volume: String, container: String },
}

/// Returns a mount's validated subPath, or `None` if it mounts the entire volume.
fn resolve_sub_path(
    mount: &VolumeMount,
    env: &BTreeMap<&str, &str>,
) -> Result<Option<String>, SubPathError> {
    let path = match (mount.sub_path.is_empty(), mount.sub_path_expr.is_empty()) {
        (true, true) => return Ok(None),
        (false, _) => mount.sub_path.clone(),
        (true, false) => expand_sub_path(&mount.sub_path_expr, env)?,
    };
    if path.starts_with('/') {
        return Err(SubPathError::Absolute { path });
    }
    if path.split('/').any(|it| it == "..") {
        return Err(SubPathError::ParentDir { path });
    }
    Ok(Some(path))
}

/// Expands a `subPathExpr`. Every variable must have a value; otherwise a directory literally named `$(POD)` would be
/// created.
fn expand_sub_path(text: &str, env: &BTreeMap<&str, &str>) -> Result<String, SubPathError> {
    let mut missing = BTreeSet::new();
    let path = expand(text, PATH_BYTES_MAX, |name| {
        let value = env.get(name).copied().filter(|it| !it.is_empty());
        if value.is_none() {
            missing.insert(name.to_owned());
        }
        value
    });
    let path = path.ok_or(SubPathError::TooLong)?;
    if missing.is_empty() {
        Ok(path)
    } else {
        Err(SubPathError::MissingVariables { names: Vec::from_iter(missing) })
    }
}

/// Bind-mounts each subPath and returns the host paths by index in `volumeMounts`. `volume_dirs` are the directories of
/// the pod's volumes.
pub async fn prepare(
    volumes: &dyn VolumeBackend,
    pod: &Pod,
    container: &Container,
    volume_dirs: &BTreeMap<String, PathBuf>,
    env: &[(String, String)],
) -> Result<BTreeMap<usize, PathBuf>, SubPathError> {
    let mut host_paths = BTreeMap::new();
    let env = index_by_name(env);
    for (index, mount) in container.volume_mounts.iter().enumerate() {
        // A mount of a missing volume is rejected later, when the container spec is built.
        let (Some(path), Some(dir)) =
            (resolve_sub_path(mount, &env)?, volume_dirs.get(&mount.name))
        else {
            continue;
        };
        let (volume, container) = (mount.name.clone(), container.name.clone());
        let failure = SubPathError::Bind { volume: volume.clone(), container: container.clone() };
        let sub_path =
            SubPath { volume, volume_dir: dir.clone(), path: path.into(), container, index };
        let bound = volumes.bind_sub_path(&pod.metadata.uid, sub_path).await.map_err(|error| {
            tracing::warn!(pod = pod.metadata.name, error = %ErrorChain(&error), "{failure}");
            failure
        });
        host_paths.insert(index, bound?);
    }
    Ok(host_paths)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expands_sub_paths_and_rejects_escapes() {
        let long = "x".repeat(PATH_BYTES_MAX);
        let env = BTreeMap::from([("POD", "web-0"), ("EMPTY", ""), ("LONG", long.as_str())]);
        let resolve = |fields: &str| {
            let json = format!(r#"{{"name":"v","mountPath":"/v"{fields}}}"#);
            resolve_sub_path(&serde_json::from_str(&json).unwrap(), &env)
        };
        assert_eq!(resolve("").unwrap(), None);
        assert_eq!(resolve(r#","subPath":"$(POD)""#).unwrap().as_deref(), Some("$(POD)"));
        assert_eq!(resolve(r#","subPathExpr":"a/$(POD)""#).unwrap().as_deref(), Some("a/web-0"));
        for (fields, message) in [
            (r#","subPath":"/etc""#, "error SubPath `/etc` must not be an absolute path"),
            (
                r#","subPath":"a/../b""#,
                "unable to provision SubPath `a/../b`: must not contain '..'",
            ),
            (r#","subPathExpr":"$(NO)/$(EMPTY)""#, "missing value for EMPTY, NO"),
            (
                r#","subPathExpr":"a/$(LONG)""#,
                "subPathExpr is too long: a path has at most 4096 bytes",
            ),
        ] {
            assert_eq!(resolve(fields).unwrap_err().to_string(), message);
        }
    }
}
