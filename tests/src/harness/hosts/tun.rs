//! A tun device: reads the IP packets that a namespace sends to it, and injects packets into that namespace.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::fs::OpenOptionsExt;

use super::netns::TestNetns;

/// The MTU of the devices, as for Ethernet.
pub const PACKET_BYTES_MAX: usize = 1500;

/// The device is removed on drop.
pub struct Tun(File);

impl Tun {
    /// Creates the device in the namespace, in the down state.
    pub fn new(namespace: &TestNetns, name: &str) -> io::Result<Self> {
        assert!(name.len() < libc::IFNAMSIZ, "{name} is too long for a device");
        // The device belongs to the namespace in which the file was opened.
        namespace.run_inside(|| {
            let mut options = File::options();
            let options = options.read(true).write(true).custom_flags(libc::O_NONBLOCK);
            let file = options.open("/dev/net/tun")?;
            // SAFETY: ifreq is plain data, for which all zeros is valid.
            let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
            for (to, from) in request.ifr_name.iter_mut().zip(name.bytes()) {
                *to = from as libc::c_char;
            }
            request.ifr_ifru.ifru_flags = (libc::IFF_TUN | libc::IFF_NO_PI) as libc::c_short;
            // SAFETY: the request is valid for the duration of the call and has the type that TUNSETIFF expects.
            let result =
                unsafe { libc::ioctl(file.as_raw_fd(), libc::TUNSETIFF, &raw mut request) };
            if result == 0 { Ok(Self(file)) } else { Err(io::Error::last_os_error()) }
        })
    }

    pub fn fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }

    /// Returns the next queued packet, if any.
    pub fn read(&self) -> Option<Vec<u8>> {
        let mut packet = vec![0; PACKET_BYTES_MAX];
        let length = (&self.0).read(&mut packet).ok()?;
        packet.truncate(length);
        Some(packet)
    }

    /// Injects a packet. If the device does not accept it, it is dropped.
    pub fn write(&self, packet: &[u8]) {
        let _ = (&self.0).write(packet);
    }
}
