//! The rules about damaged files that the store, the host and the node share.

use std::io;
use std::time::Duration;

/// How long damage is still reported after its repair, because whatever caused it needs attention.
pub const REPAIR_REPORT_DURATION: Duration = Duration::from_secs(3600);

/// Whether the disk or the file system cannot return a file's contents. A lack of memory, file descriptors or
/// permissions says nothing about the file.
pub fn is_disk_damage(error: &io::Error) -> bool {
    // File systems report a wrong checksum as EBADMSG, and corrupt metadata as EUCLEAN.
    matches!(error.raw_os_error(), Some(libc::EIO | libc::EBADMSG | libc::EUCLEAN))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_errors_of_the_disk_are_damage() {
        for (code, expected) in [
            (libc::EIO, true),
            (libc::EBADMSG, true),
            (libc::EUCLEAN, true),
            (libc::EMFILE, false),
            (libc::ENOMEM, false),
            (libc::EACCES, false),
            (libc::ENOSPC, false),
        ] {
            assert_eq!(is_disk_damage(&io::Error::from_raw_os_error(code)), expected, "{code}");
        }
    }
}
