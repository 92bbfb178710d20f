//! The TUN device that receives pod traffic for the encrypted tunnel.
//!
//! The device and its routes outlive the process, and the kernel drops packets routed to it while it is not open. But
//! its offloads would persist too, and after a rollback, 0.2 would read packets without checksums. So the device is not
//! persistent while they are on, and a crash removes it.

use std::fs::File;
use std::io::{self, IoSlice, Read, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::fs::OpenOptionsExt;

use crate::packet::{IPV6_HEADER_BYTES, Packet};
use crate::virtio;

pub(crate) const FRAME_BYTES_MAX: usize = virtio::HEADER_BYTES + IPV6_HEADER_BYTES + 65_535;

/// Creates a persistent TUN device.
pub fn create_device(name: &str) -> io::Result<()> {
    Device::without_offloads(name).map(drop)
}

/// An open device. Only one process can have it open. No call blocks.
pub(crate) struct Device {
    file: File,
    pub(crate) has_offloads: bool,
}

enum Setting {
    Persistent(bool),
    Offloads(libc::c_uint),
}

impl Device {
    /// Creates the device if needed.
    pub(crate) fn open(name: &str) -> io::Result<Self> {
        match Self::with_offloads(name) {
            Err(error) if error.kind() != io::ErrorKind::ResourceBusy => {
                Self::without_offloads(name)
            }
            result => result,
        }
    }

    fn with_offloads(name: &str) -> io::Result<Self> {
        let device = Self { file: attach(name, libc::IFF_VNET_HDR)?, has_offloads: true };
        device.apply(Setting::Persistent(false))?;
        device.apply(Setting::Offloads(libc::TUN_F_CSUM | libc::TUN_F_TSO4 | libc::TUN_F_TSO6))?;
        Ok(device)
    }

    fn without_offloads(name: &str) -> io::Result<Self> {
        let device = Self { file: attach(name, 0)?, has_offloads: false };
        device.apply(Setting::Persistent(true))?;
        Ok(device)
    }

    /// Returns `None` for a malformed packet.
    pub(crate) fn read<'a>(&self, buffer: &'a mut [u8]) -> io::Result<Option<Packet<'a>>> {
        let len = (&self.file).read(buffer)?;
        let Some(frame) = buffer.get_mut(..len) else { return Ok(None) };
        Ok(if self.has_offloads { virtio::decode(frame) } else { Some(Packet::single(frame)) })
    }

    pub(crate) fn write(&self, packet: Packet<'_>) -> io::Result<usize> {
        assert!(self.has_offloads || packet.segments.is_none());
        let header = virtio::encode(packet);
        let header: &[u8] = if self.has_offloads { &header } else { &[] };
        (&self.file).write_vectored(&[IoSlice::new(header), IoSlice::new(packet.bytes)])
    }

    fn apply(&self, setting: Setting) -> io::Result<()> {
        let (request, value) = match setting {
            Setting::Persistent(it) => (libc::TUNSETPERSIST, libc::c_ulong::from(it)),
            Setting::Offloads(it) => (libc::TUNSETOFFLOAD, libc::c_ulong::from(it)),
        };
        // SAFETY: the file is open, and both requests take an integer.
        let result = unsafe { libc::ioctl(self.as_raw_fd(), request, value) };
        if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
    }
}

impl Drop for Device {
    fn drop(&mut self) {
        if self.has_offloads {
            // These fail only if the device is gone, or has never had offloads.
            let _ = self.apply(Setting::Offloads(0));
            let _ = self.apply(Setting::Persistent(true));
        }
    }
}

impl AsRawFd for Device {
    fn as_raw_fd(&self) -> RawFd {
        self.file.as_raw_fd()
    }
}

fn attach(name: &str, flags: libc::c_int) -> io::Result<File> {
    assert!(name.len() < libc::IFNAMSIZ, "interface name {name} is too long");
    let mut options = File::options();
    let file =
        options.read(true).write(true).custom_flags(libc::O_NONBLOCK).open("/dev/net/tun")?;
    // SAFETY: `ifreq` is plain data, for which all zeros are valid.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    for (name_char, byte) in request.ifr_name.iter_mut().zip(name.bytes()) {
        *name_char = byte as libc::c_char;
    }
    request.ifr_ifru.ifru_flags = (libc::IFF_TUN | libc::IFF_NO_PI | flags) as libc::c_short;
    // SAFETY: the file is open, and `request` outlives the call.
    let result = unsafe { libc::ioctl(file.as_raw_fd(), libc::TUNSETIFF, &raw mut request) };
    if result == 0 { Ok(file) } else { Err(io::Error::last_os_error()) }
}
