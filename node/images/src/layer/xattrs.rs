//! The extended attributes that a layer may set, including POSIX ACLs and file capabilities.

use std::ffi::{CStr, OsStr};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use kactor_drivers::features::is_in_user_namespace;
use rustix::fs::{XattrFlags, getxattr, lgetxattr, llistxattr, lsetxattr};
use rustix::io::Errno;

use crate::rooted_dir::descriptor_path;
use crate::tar_reader::EntryMetadata;

const ACL_NAMES: [&[u8]; 2] = [b"system.posix_acl_access", b"system.posix_acl_default"];
/// The kernel's limit for a value, and for a list of names.
const XATTR_BYTES_MAX: usize = 64 << 10;

/// A user namespace cannot set `trusted.*`, so overlayfs is mounted with `userxattr` there.
pub(super) fn opaque_name() -> &'static CStr {
    if is_in_user_namespace() { c"user.overlay.opaque" } else { c"trusted.overlay.opaque" }
}

/// A layer must not set the attributes that control overlayfs, or choose its labels for the host's security module.
fn is_allowed(name: &[u8]) -> bool {
    if name.starts_with(b"user.overlay.") && is_in_user_namespace() {
        return false;
    }
    match name.strip_prefix(b"security.") {
        Some(name) => name != b"selinux" && !name.starts_with(b"SMACK"),
        None => name.starts_with(b"user.") || ACL_NAMES.contains(&name),
    }
}

/// Sets the allowed xattrs of an entry, without following it.
pub(super) fn write(dir: &OwnedFd, name: &CStr, metadata: &EntryMetadata) -> io::Result<()> {
    for (key, value) in metadata.xattrs.iter().filter(|it| is_allowed(&it.0)) {
        let path = descriptor_path(dir).join(OsStr::from_bytes(name.to_bytes()));
        match lsetxattr(path, key.as_slice(), value, XattrFlags::empty()) {
            // Without root or xattr support, continue: the image still runs, but the file lacks the attribute.
            Ok(()) | Err(Errno::PERM | Errno::OPNOTSUPP) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Reads the names and values of the allowed xattrs of a file, without following it.
pub(super) fn read(path: &Path) -> io::Result<Vec<(Vec<u8>, Vec<u8>)>> {
    let mut buffer = vec![0_u8; XATTR_BYTES_MAX];
    let names = match llistxattr(path, &mut buffer[..]) {
        Err(Errno::OPNOTSUPP) => Vec::new(),
        len => buffer[..len?].to_vec(),
    };
    let read_value = |name: &[u8]| {
        let len = lgetxattr(path, name, &mut buffer[..])?;
        Ok((name.to_vec(), buffer[..len].to_vec()))
    };
    names.split(|it| *it == 0).filter(|it| is_allowed(it)).map(read_value).collect()
}

/// Whether a file lacks an ACL that its entry has. Values are not compared, because the mode changes them.
pub(super) fn lacks_acl(file: &OwnedFd, metadata: &EntryMetadata) -> bool {
    let mut names = metadata.xattrs.iter().map(|it| &it.0[..]).filter(|it| ACL_NAMES.contains(it));
    names.any(|it| getxattr(descriptor_path(file), it, &mut [0_u8; 0]) == Err(Errno::NODATA))
}
