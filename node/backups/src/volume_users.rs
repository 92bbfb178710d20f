//! Finds the pods of this node whose containers have a volume, or a subPath of it, mounted.

use std::path::Path;

use kactor_drivers::{Driver, MountSource, SandboxId};

pub(super) async fn pods_using(driver: &dyn Driver, dir: &Path) -> anyhow::Result<Vec<SandboxId>> {
    let mut pods = driver.list().await?;
    let mountinfo = tokio::fs::read("/proc/self/mountinfo").await?;
    let mountinfo = String::from_utf8_lossy(&mountinfo);
    let paths = paths_of(dir, &mountinfo);
    pods.retain(|pod| {
        pod.containers.iter().flat_map(|it| &it.spec.mounts).any(|mount| {
            matches!(&mount.source, MountSource::Host(path) if paths.iter().any(|it| path.starts_with(it)))
        })
    });
    Ok(pods.into_iter().map(|it| it.spec.id).collect())
}

/// Returns the directory and the bind mounts from it. Its name is unique on the host.
fn paths_of<'a>(dir: &'a Path, mountinfo: &'a str) -> Vec<&'a Path> {
    let binds = mountinfo.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(3).map(Path::new);
        let (root, target) = (fields.next()?, fields.next()?);
        root.iter().any(|it| Some(it) == dir.file_name()).then_some(target)
    });
    binds.chain([dir]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_sub_paths_of_only_this_volume() {
        let mountinfo =
            "1 0 8:1 / /disk rw\n2 1 8:1 /pvc-1/db /pods/a/0 rw\n3 1 8:1 /pvc-12 /pods/b/0 rw";
        let paths = paths_of(Path::new("/disk/pvc-1"), mountinfo);
        assert_eq!(paths, ["/pods/a/0", "/disk/pvc-1"].map(Path::new));
    }
}
