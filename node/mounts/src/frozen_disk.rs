//! Notices and ends the freeze of a file system, as by fsfreeze(8). No system call tells whether one is frozen.

use std::ffi::c_int;
use std::fs::File;
use std::io;

use rustix::io::Errno;
use rustix::ioctl::{NoArg, Opcode, ioctl, opcode};

const FITHAW: Opcode = opcode::read_write::<c_int>(b'X', 120);

/// Blocks while the file system of `dir` is frozen, and cannot be interrupted. Changes nothing.
pub fn wait_until_writable(dir: &File) {
    // The kernel waits for write access first, and then rejects the name, whose namespace does not exist.
    let _ = rustix::fs::fremovexattr(dir, "kactor.probe");
}

/// Returns whether the file system of `dir` was frozen.
pub fn thaw(dir: &File) -> io::Result<bool> {
    // SAFETY: FITHAW ignores its argument, and touches no memory of this process.
    match unsafe { ioctl(dir, NoArg::<FITHAW>::new()) } {
        Ok(()) => Ok(true),
        Err(Errno::INVAL) => Ok(false),
        Err(error) => Err(error.into()),
    }
}
