//! The TUN device that pods' packets for other hosts are led into where they are encrypted.
//!
//! It is persistent: it outlives the process with its routes, and while nobody has it open the kernel drops what is led there.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;

use super::LinkError;

/// Opens the device, and makes it if there is none; one has it open at a time. Each read and write is one IP packet, and none waits.
pub fn open(name: &str) -> Result<File, LinkError> {
    let what = format!("opening the device {name} for --pod-encryption (needs /dev/net/tun)");
    attach(name).map_err(|source| LinkError::Refused { what, source })
}

fn attach(name: &str) -> io::Result<File> {
    assert!(name.len() < libc::IFNAMSIZ, "{name} is too long for a link");
    let mut options = File::options();
    let file =
        options.read(true).write(true).custom_flags(libc::O_NONBLOCK).open("/dev/net/tun")?;
    // SAFETY: ifreq is plain numbers, for which zeros are valid.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    for (to, from) in request.ifr_name.iter_mut().zip(name.bytes()) {
        *to = from as libc::c_char;
    }
    request.ifr_ifru.ifru_flags = (libc::IFF_TUN | libc::IFF_NO_PI) as libc::c_short;
    let persist: libc::c_ulong = 1;
    // SAFETY: the file is open; the first call reads the request, which outlives it, and the second takes a number.
    let is_done = unsafe {
        libc::ioctl(file.as_raw_fd(), libc::TUNSETIFF, &raw mut request) == 0
            && libc::ioctl(file.as_raw_fd(), libc::TUNSETPERSIST, persist) == 0
    };
    if is_done { Ok(file) } else { Err(io::Error::last_os_error()) }
}
