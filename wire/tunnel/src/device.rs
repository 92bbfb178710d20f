//! The TUN device that receives pod traffic for the encrypted tunnel.
//!
//! The device is persistent: it and its routes outlive the process, and the kernel drops packets routed to it while it
//! is not open.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;

use super::LinkError;

/// Opens the device, creating it if needed. Only one process can have it open. Reads and writes are non-blocking and
/// transfer one IP packet each.
pub fn open(name: &str) -> Result<File, LinkError> {
    let action =
        format!("open TUN device {name} for the encrypted pod tunnel (requires /dev/net/tun)");
    attach(name).map_err(|source| LinkError::Failed { action, source })
}

fn attach(name: &str) -> io::Result<File> {
    assert!(name.len() < libc::IFNAMSIZ, "interface name {name} is too long");
    let mut options = File::options();
    let file =
        options.read(true).write(true).custom_flags(libc::O_NONBLOCK).open("/dev/net/tun")?;
    // SAFETY: `ifreq` is plain data, for which all zeros are valid.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    for (name_char, byte) in request.ifr_name.iter_mut().zip(name.bytes()) {
        *name_char = byte as libc::c_char;
    }
    request.ifr_ifru.ifru_flags = (libc::IFF_TUN | libc::IFF_NO_PI) as libc::c_short;
    let persist: libc::c_ulong = 1;
    // SAFETY: the file is open. The first call reads `request`, which outlives it, and the second takes an integer.
    let succeeded = unsafe {
        libc::ioctl(file.as_raw_fd(), libc::TUNSETIFF, &raw mut request) == 0
            && libc::ioctl(file.as_raw_fd(), libc::TUNSETPERSIST, persist) == 0
    };
    if succeeded { Ok(file) } else { Err(io::Error::last_os_error()) }
}
