//! Image entries built from Debian's busybox-static, used by the test suites of the runtime drivers.

use std::path::PathBuf;

use crate::build::{EntryContent, ImageEntry};

/// The path at which busybox-static is installed.
pub const BUSYBOX: &str = "/bin/busybox";

const APPLETS: [&str; 17] = [
    "sh", "cat", "sleep", "tail", "id", "hostname", "stty", "tty", "touch", "df", "grep", "sed",
    "cut", "ps", "readlink", "unshare", "true",
];

/// Returns the host's busybox, symlinks for its applets, and a passwd file with `root`.
pub fn entries() -> Vec<ImageEntry> {
    let link = |name: &str| ImageEntry {
        path: format!("/bin/{name}"),
        content: EntryContent::Symlink("busybox".to_owned()),
        mode: 0o777,
    };
    let mut entries: Vec<ImageEntry> = APPLETS.into_iter().map(link).collect();
    entries.push(ImageEntry {
        path: BUSYBOX.to_owned(),
        content: EntryContent::File(PathBuf::from(BUSYBOX)),
        mode: 0o755,
    });
    entries.push(ImageEntry {
        path: "/etc/passwd".to_owned(),
        content: EntryContent::Bytes(b"root:x:0:0:root:/root:/bin/sh\n".to_vec()),
        mode: 0o644,
    });
    entries
}
