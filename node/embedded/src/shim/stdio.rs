//! Makes a process's standard streams owned by its user, so that it can reopen them as /dev/stdout and /dev/stderr.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{OpenOptionsExt, fchown};

use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, unlockpt};
use serde_json::Value;

/// Returns the host UID of an OCI `process`. `userns_host_id_base` is the offset of the pod's user namespace.
pub fn host_uid(process: &Value, userns_host_id_base: Option<u32>) -> u32 {
    let uid = process["user"]["uid"].as_u64().and_then(|it| u32::try_from(it).ok());
    uid.unwrap_or_default().saturating_add(userns_host_id_base.unwrap_or_default())
}

/// Returns the read and write ends of a pipe owned by `uid`.
pub fn owned_pipe(uid: u32) -> io::Result<(OwnedFd, OwnedFd)> {
    let (reader, writer) = super::pipe()?;
    fchown(&writer, Some(uid), None)?;
    Ok((reader, writer))
}

/// Opens a PTY from the host's devpts for `uid`, and returns its master and the three standard streams.
///
/// This is for containers with a volume at /dev, where libcontainer rejects the host's /dev/ptmx.
pub fn open_host_pty(uid: u32) -> io::Result<(OwnedFd, [OwnedFd; 3])> {
    let mut options = File::options();
    let master = options.read(true).write(true).custom_flags(libc::O_NOCTTY).open("/dev/ptmx")?;
    unlockpt(&master)?;
    let master = OwnedFd::from(master);
    let peer = open_peer(&master)?;
    fchown(&peer, Some(uid), None)?;
    Ok((master, [peer.try_clone()?, peer.try_clone()?, peer]))
}

/// Changes the owner of the container's side of a terminal.
pub fn chown_terminal(master: &OwnedFd, uid: u32) -> io::Result<()> {
    fchown(open_peer(master)?, Some(uid), None)
}

fn open_peer(master: &OwnedFd) -> io::Result<OwnedFd> {
    Ok(ioctl_tiocgptpeer(master, OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC)?)
}
