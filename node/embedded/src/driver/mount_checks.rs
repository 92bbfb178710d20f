//! Refuses a container that a runtime other than the built-in one may set up unsafely. The installed versions of runc
//! and crun, and the shims of kactor 0.2, can lack guards: with a link at /dev, they write on the host.

use std::path::Path;

use kactor_drivers::{ContainerSpec, DriverError, MountSource};
use kactor_images::rooted_dir::RootedDir;
use rustix::fs::{PROC_SUPER_MAGIC, statfs};

pub(super) fn check(spec: &ContainerSpec, rootfs: &Path) -> Result<(), DriverError> {
    if let Some(link) = ["dev", "proc", "sys"].iter().find(|it| rootfs.join(it).is_symlink()) {
        let reason =
            format!("its /{link} is a link, which this pod's runtime may follow on the host");
        return Err(DriverError::InvalidImage { reference: spec.image.clone(), reason });
    }
    let root = RootedDir::open(rootfs).map_err(|it| DriverError::io("opening the image", it))?;
    for mount in &spec.mounts {
        let is_procfs = || matches!(&mount.source, MountSource::Host(it) if statfs(it).is_ok_and(|it| it.f_type == PROC_SUPER_MAGIC));
        // A volume on the root could bring links of its own.
        let target = root.resolve(Path::new(&mount.target));
        if target.is_ok_and(|it| it == Path::new("") || it == Path::new("proc") && !is_procfs()) {
            let reason = format!("{:?} would replace / or /proc", mount.target);
            return Err(DriverError::Invalid { field: "volumeMounts[].mountPath", reason });
        }
    }
    Ok(())
}
