//! The shim's poll(2) loop primitives, including signals through a signalfd.

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::time::Duration;

/// An event that the shim can handle.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PollEvent {
    Signals,
    Listener,
    Client(u64),
    /// A container's output stream is readable.
    Output(String, usize),
    /// An attached client that blocked a stream can accept data again, or has disconnected.
    ClientWritable(String, usize),
}

/// Descriptors and their events. Rebuilt for each wait, since there are few.
#[derive(Default)]
pub struct PollSet {
    raw: Vec<libc::pollfd>,
    events: Vec<PollEvent>,
}

impl PollSet {
    pub fn add_readable(&mut self, fd: BorrowedFd<'_>, event: PollEvent) {
        self.add(fd, libc::POLLIN, event);
    }

    pub fn add_writable(&mut self, fd: BorrowedFd<'_>, event: PollEvent) {
        self.add(fd, libc::POLLOUT, event);
    }

    fn add(&mut self, fd: BorrowedFd<'_>, mask: i16, event: PollEvent) {
        self.raw.push(libc::pollfd { fd: fd.as_raw_fd(), events: mask, revents: 0 });
        self.events.push(event);
    }

    /// Blocks until something is ready, or `timeout` has passed.
    pub fn wait(mut self, timeout: Option<Duration>) -> io::Result<Vec<PollEvent>> {
        let timeout_ms = timeout.map_or(-1, |it| i32::try_from(it.as_millis()).unwrap_or(i32::MAX));
        let n = self.raw.len() as libc::nfds_t;
        // SAFETY: `raw` is a valid array of `n` pollfds.
        if unsafe { libc::poll(self.raw.as_mut_ptr(), n, timeout_ms) } < 0 {
            let error = io::Error::last_os_error();
            return match error.kind() {
                io::ErrorKind::Interrupted => Ok(Vec::new()),
                _ => Err(error),
            };
        }
        let pairs = self.raw.iter().zip(self.events);
        Ok(pairs.filter(|(raw, _)| raw.revents != 0).map(|(_, event)| event).collect())
    }
}

/// Returns whether a pipe can accept `PIPE_BUF` bytes now, or `None` if its reader is gone.
pub fn is_writable(fd: BorrowedFd<'_>) -> Option<bool> {
    let mut entry = libc::pollfd { fd: fd.as_raw_fd(), events: libc::POLLOUT, revents: 0 };
    // SAFETY: `entry` is a valid pollfd.
    unsafe { libc::poll(&raw mut entry, 1, 0) };
    match entry.revents & (libc::POLLERR | libc::POLLHUP | libc::POLLNVAL) {
        0 => Some(entry.revents & libc::POLLOUT != 0),
        _ => None,
    }
}

/// Returns a signalfd for SIGCHLD and SIGTERM. Both stay blocked in the shim; the `execute` module resets the signal
/// mask for containers.
pub fn open_signalfd() -> io::Result<OwnedFd> {
    // SAFETY: `sigemptyset` initializes the set before use, and the returned descriptor is new.
    unsafe {
        let mut set: libc::sigset_t = std::mem::zeroed();
        libc::sigemptyset(&raw mut set);
        libc::sigaddset(&raw mut set, libc::SIGCHLD);
        libc::sigaddset(&raw mut set, libc::SIGTERM);
        libc::sigprocmask(libc::SIG_BLOCK, &raw const set, std::ptr::null_mut());
        match libc::signalfd(-1, &raw const set, libc::SFD_CLOEXEC | libc::SFD_NONBLOCK) {
            fd @ 0.. => Ok(OwnedFd::from_raw_fd(fd)),
            _ => Err(io::Error::last_os_error()),
        }
    }
}

/// Drains the pending signals and returns whether one was SIGTERM. Exited children are found with waitpid.
pub fn received_sigterm(signals: &OwnedFd) -> bool {
    const SIZE: usize = size_of::<libc::signalfd_siginfo>();
    let (mut has_sigterm, mut buffer) = (false, [0_u8; 8 * SIZE]);
    loop {
        // SAFETY: the buffer is writable for the given length.
        let n =
            unsafe { libc::read(signals.as_raw_fd(), buffer.as_mut_ptr().cast(), buffer.len()) };
        let Some(len) = usize::try_from(n).ok().filter(|it| *it > 0) else {
            return has_sigterm;
        };
        // Each record starts with the signal number.
        let numbers = buffer[..len].chunks_exact(SIZE).filter_map(|it| it.first_chunk::<4>());
        has_sigterm |= numbers.map(|it| i32::from_ne_bytes(*it)).any(|it| it == libc::SIGTERM);
    }
}
