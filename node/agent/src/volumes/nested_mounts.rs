//! Mount points inside configMap, secret, downwardAPI and projected volumes.
//!
//! These volumes are mounted read-only, so the runtime cannot create a mount point in them; the node does it
//! beforehand. Upstream: `MakeNestedMountpoints` in pkg/volume/util.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use kactor_drivers::spec::{Mount, MountSource};
use kactor_pod::container_spec::normalize_path;
use kactor_pod::spec::{Container, Pod, VolumeList};

use crate::volumes::backend::{NestedMount, VolumeBackend, VolumeBackendError};

/// Creates the mount points that the container's `mounts` need.
pub(crate) async fn prepare(
    volumes: &dyn VolumeBackend,
    pod: &Pod,
    container: &Container,
    mounts: &[Mount],
) -> Result<(), VolumeBackendError> {
    for nested in find_nested_mounts(pod, container, mounts) {
        volumes.create_mount_point(nested).await?;
    }
    Ok(())
}

fn find_nested_mounts(pod: &Pod, container: &Container, mounts: &[Mount]) -> Vec<NestedMount> {
    let volumes: BTreeSet<&str> = pod.spec.volumes.names_of(VolumeList::PROJECTED_KINDS).collect();
    let read_only = container.volume_mounts.iter().filter(|it| volumes.contains(it.name.as_str()));
    let read_only: BTreeSet<String> = read_only.map(|it| normalize_path(&it.mount_path)).collect();
    let sources: BTreeMap<&str, &MountSource> =
        mounts.iter().map(|it| (it.target.as_str(), &it.source)).collect();
    let nested = |mount: &Mount| {
        let target = Path::new(&mount.target);
        // The mount point is created only in the closest enclosing mount.
        let mut parents = target.ancestors().skip(1).filter_map(Path::to_str);
        let (parent, source) = parents.find_map(|it| sources.get_key_value(it))?;
        let MountSource::Host(parent_dir) = source else { return None };
        let path = target.strip_prefix(parent).ok()?.to_owned();
        read_only.contains(*parent).then(|| NestedMount {
            parent_dir: parent_dir.clone(),
            path,
            source: mount.source.clone(),
        })
    };
    mounts.iter().filter_map(nested).collect()
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use kactor_drivers::spec::Propagation;
    use kactor_json::json;

    use super::*;

    #[test]
    fn mount_point_is_created_in_closest_enclosing_volume() {
        let mounts_by_volume = [
            ("config", "/app"),
            ("scratch", "/app-other"),
            ("scratch", "/app/a/b"),
            ("secret", "/app/a/b/c"),
            ("secret", "/app/tls"),
            ("scratch", "/app/tls/x/y"),
        ];
        let volume_mounts = mounts_by_volume
            .map(|(name, path)| json!({"name": name, "mountPath": format!("{path}/")}));
        let pod = json!({"metadata": {"uid": "u"}, "spec": {
            "containers": [{"name": "a", "volumeMounts": volume_mounts}],
            "volumes": [
                {"name": "config", "configMap": {"name": "c"}},
                {"name": "secret", "secret": {"secretName": "s"}},
                {"name": "scratch", "emptyDir": {}},
            ],
        }});
        let pod = kactor_pod::spec::parse(pod.to_string().as_bytes()).unwrap();
        let mounts = mounts_by_volume.map(|(name, path)| Mount {
            source: MountSource::Host(name.into()),
            target: path.to_owned(),
            read_only: false,
            propagation: Propagation::Private,
            no_exec: false,
            recursive_read_only: false,
        });
        let nested = find_nested_mounts(&pod, &pod.spec.containers[0], &mounts);
        let nested: Vec<PathBuf> = nested.iter().map(|it| it.parent_dir.join(&it.path)).collect();
        assert_eq!(nested, ["config/a/b", "config/tls", "secret/x/y"].map(PathBuf::from));
    }
}
