//! `recursiveReadOnly`: which of a container's mounts are read-only including their submounts.
//!
//! Upstream: kubelet `resolveRecursiveReadOnly`, KEP-3857. The API allows the field only for read-only mounts without
//! propagation.

use std::collections::BTreeSet;

use kactor_drivers::{Features, Mount};

use crate::container_spec::normalize_path;
use crate::spec::{Container, RecursiveReadOnly, VolumeMount};

/// A mount requires `recursiveReadOnly`, which the runtime does not support.
#[derive(Debug, thiserror::Error)]
#[error(
    "failed to resolve recursive read-only mode: volume {volume:?} requested recursive read-only mode, but it is \
     not supported by the runtime; `recursiveReadOnly: IfPossible` makes it optional"
)]
pub struct RecursiveReadOnlyError {
    volume: String,
}

fn requesting_mounts(container: &Container) -> impl Iterator<Item = &VolumeMount> {
    let mounts = container.volume_mounts.iter();
    mounts.filter(|it| it.read_only && it.recursive_read_only != RecursiveReadOnly::Disabled)
}

pub fn is_requested(container: &Container) -> bool {
    requesting_mounts(container).next().is_some()
}

/// Makes the mounts that request it recursively read-only. If the runtime does not support that, `IfPossible` is
/// ignored and `Enabled` is an error.
pub fn resolve(
    container: &Container,
    features: Features,
    mounts: &mut [Mount],
) -> Result<(), RecursiveReadOnlyError> {
    for it in requesting_mounts(container) {
        if !features.recursive_read_only && it.recursive_read_only == RecursiveReadOnly::Enabled {
            return Err(RecursiveReadOnlyError { volume: it.name.clone() });
        }
        let target = normalize_path(&it.mount_path);
        for mount in mounts.iter_mut().filter(|it| it.target == target && it.read_only) {
            mount.recursive_read_only = features.recursive_read_only;
        }
    }
    Ok(())
}

/// Returns the `mountPath`s that are recursively read-only in `mounts`.
pub fn enabled_paths(container: &Container, mounts: &[Mount]) -> BTreeSet<String> {
    let is_enabled =
        |target: String| mounts.iter().any(|it| it.target == target && it.recursive_read_only);
    let paths = requesting_mounts(container).map(|it| &it.mount_path);
    paths.filter(|it| is_enabled(normalize_path(it))).cloned().collect()
}

#[cfg(test)]
mod tests {
    use kactor_drivers::{MountSource, Propagation};
    use kactor_json::json;

    use super::*;

    #[test]
    fn rejects_enabled_without_support_and_degrades_if_possible() {
        for (mode, is_supported, expected) in [
            ("Disabled", true, Ok(false)),
            ("IfPossible", true, Ok(true)),
            ("IfPossible", false, Ok(false)),
            ("Enabled", true, Ok(true)),
            ("Enabled", false, Err("volume \"v\" requested recursive read-only mode")),
        ] {
            let mount = json!({ "name": "v", "mountPath": "/v/", "readOnly": true, "recursiveReadOnly": mode });
            let container = json!({ "name": "a", "volumeMounts": [mount] });
            let container: Container = kactor_json::from_value(container).unwrap();
            let mut mounts = ["/v", "/w"].map(|it| Mount {
                source: MountSource::Host("/host".into()),
                target: it.to_owned(),
                read_only: true,
                propagation: Propagation::Private,
                no_exec: false,
                recursive_read_only: false,
            });
            let features = Features { recursive_read_only: is_supported, ..Features::default() };
            match (resolve(&container, features, &mut mounts), expected) {
                (Ok(()), Ok(is_enabled)) => {
                    assert_eq!(
                        enabled_paths(&container, &mounts).contains("/v/"),
                        is_enabled,
                        "{mode} {is_supported}"
                    );
                    assert_eq!(mounts.map(|it| it.recursive_read_only), [is_enabled, false]);
                }
                (Err(reason), Err(cause)) => {
                    assert!(reason.to_string().contains(cause), "{reason}")
                }
                (other, _) => panic!("{mode} {is_supported}: {other:?}"),
            }
        }
    }
}
