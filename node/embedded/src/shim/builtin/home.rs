//! Finds a process's `HOME` in the /etc/passwd that the container sees now, as runc does. Charts mount that file, and
//! entrypoints append to it, so that programs work under an arbitrary user ID.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use kactor_images::rooted_dir::RootedDir;
use rustix::fs::{FileType, OFlags, fstat, fstatfs};

use crate::shim::runtime::Bundle;
use crate::user::{PASSWD_BYTES_MAX, find_home};

/// Returns the variables of a new process. The caller must be in the container's root.
pub fn environment(bundle: &Bundle<'_>) -> Vec<String> {
    let process = &bundle.spec.process;
    let mut env = process.env.clone();
    if bundle.launch.has_default_home {
        let home = find_home(&read_passwd().unwrap_or_default(), process.user.uid);
        env.retain(|it| !it.starts_with("HOME="));
        env.push(format!("HOME={home}"));
    }
    env
}

/// The container controls the path, and this process is not confined yet. So the file is checked before it is opened,
/// because opening a device can have an effect, and again afterward.
fn read_passwd() -> io::Result<String> {
    let root = RootedDir::open(Path::new("/"))?;
    let open = |flags| -> io::Result<File> {
        let file = root.open_at(Path::new("etc/passwd"), flags)?;
        let is_regular = FileType::from_raw_mode(fstat(&file)?.st_mode).is_file();
        // These have regular files whose reading has an effect, or shows the host's state.
        let is_kernel_file =
            [libc::PROC_SUPER_MAGIC, libc::SYSFS_MAGIC].contains(&fstatfs(&file)?.f_type);
        (is_regular && !is_kernel_file)
            .then(|| file.into())
            .ok_or(io::ErrorKind::InvalidInput.into())
    };
    open(OFlags::PATH)?;
    let mut bytes = Vec::new();
    let file = open(OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY)?;
    file.take(PASSWD_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
