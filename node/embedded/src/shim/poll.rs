//! The shim's poll(2) loop primitives, including signals through a signalfd.

use std::io;
use std::os::fd::BorrowedFd;
use std::time::Instant;

use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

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
    /// An exec whose client is gone has output.
    ExecOutput(u64),
    /// A task may be able to continue, or a deadline has passed.
    Task,
}

/// Descriptors and their events. Rebuilt for each wait, since there are few.
#[derive(Default)]
pub struct PollSet<'a> {
    descriptors: Vec<PollFd<'a>>,
    events: Vec<PollEvent>,
    deadline: Option<Instant>,
}

impl<'a> PollSet<'a> {
    pub fn add_readable(&mut self, fd: BorrowedFd<'a>, event: PollEvent) {
        self.add(fd, PollFlags::IN, event);
    }

    pub fn add_writable(&mut self, fd: BorrowedFd<'a>, event: PollEvent) {
        self.add(fd, PollFlags::OUT, event);
    }

    fn add(&mut self, fd: BorrowedFd<'a>, flags: PollFlags, event: PollEvent) {
        self.descriptors.push(PollFd::from_borrowed_fd(fd, flags));
        self.events.push(event);
    }

    pub fn wake_at(&mut self, deadline: Instant) {
        self.deadline = Some(self.deadline.map_or(deadline, |it| it.min(deadline)));
    }

    /// Blocks until something is ready, or the earliest deadline has passed.
    pub fn wait(mut self) -> io::Result<Vec<PollEvent>> {
        let timeout = self.deadline.map(|it| it.saturating_duration_since(Instant::now()));
        let timeout = timeout.and_then(|it| Timespec::try_from(it).ok());
        match poll(&mut self.descriptors, timeout.as_ref()) {
            Ok(_) => {}
            Err(Errno::INTR) => return Ok(Vec::new()),
            Err(error) => return Err(error.into()),
        }
        let pairs = self.descriptors.iter().zip(self.events);
        let ready = pairs.filter(|(fd, _)| !fd.revents().is_empty()).map(|(_, event)| event);
        let is_due = self.deadline.is_some_and(|it| Instant::now() >= it);
        Ok(ready.chain(is_due.then_some(PollEvent::Task)).collect())
    }
}

/// Returns whether a read would not block.
pub fn is_readable(fd: BorrowedFd<'_>) -> bool {
    let mut entries = [PollFd::from_borrowed_fd(fd, PollFlags::IN)];
    poll(&mut entries, Some(&Timespec::default())) == Ok(1)
}

/// Returns whether a pipe can accept `PIPE_BUF` bytes now, or `None` if its reader is gone.
pub fn is_writable(fd: BorrowedFd<'_>) -> Option<bool> {
    let mut entries = [PollFd::from_borrowed_fd(fd, PollFlags::OUT)];
    let _ = poll(&mut entries, Some(&Timespec::default())); // A failure counts as not writable.
    let events = entries[0].revents();
    let is_closed = events.intersects(PollFlags::ERR | PollFlags::HUP | PollFlags::NVAL);
    (!is_closed).then_some(events.contains(PollFlags::OUT))
}

/// Returns a signalfd for SIGCHLD and SIGTERM. Both stay blocked in the shim; its children reset their signal
/// mask.
pub fn open_signalfd() -> io::Result<SignalFd> {
    let set = SigSet::from_iter([Signal::SIGCHLD, Signal::SIGTERM]);
    set.thread_block()?;
    Ok(SignalFd::with_flags(&set, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK)?)
}

/// Drains the pending signals and returns whether one was SIGTERM. Exited children are found with waitpid.
pub fn received_sigterm(signals: &SignalFd) -> bool {
    let mut has_sigterm = false;
    while let Ok(Some(signal)) = signals.read_signal() {
        has_sigterm |= signal.ssi_signo == Signal::SIGTERM as u32;
    }
    has_sigterm
}
