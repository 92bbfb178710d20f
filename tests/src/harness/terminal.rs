//! Runs a process on a pseudo-terminal, so that a test can type, read the screen and resize it.

use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};

use super::wait::{PollTimeout, WAIT_TIMEOUT};

/// The process is killed on drop.
pub struct Terminal {
    child: Child,
    master: File,
    screen: Receiver<Vec<u8>>,
    output: String,
    /// How much of `output` earlier waits have consumed.
    consumed: usize,
}

impl Terminal {
    /// Starts a process on a terminal of the given size.
    ///
    /// # Panics
    /// If no pseudo-terminal is available or the process cannot be started.
    #[track_caller]
    pub fn start(command: &mut Command, rows: u16, columns: u16) -> Self {
        Self::start_with_cursor_report(command, rows, columns, "")
    }

    /// Like [`Self::start`], and sends `report` whenever the process asks for the cursor's position.
    #[track_caller]
    pub fn start_with_cursor_report(
        command: &mut Command,
        rows: u16,
        columns: u16,
        report: &'static str,
    ) -> Self {
        let (mut master, mut slave) = (-1, -1);
        let mut size = libc::winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 };
        // SAFETY: the two descriptors and the size are live locals; the others may be null.
        let result = unsafe {
            libc::openpty(
                &raw mut master,
                &raw mut slave,
                std::ptr::null_mut(),
                std::ptr::null_mut(),
                &raw mut size,
            )
        };
        assert_eq!(result, 0, "openpty failed: {}", std::io::Error::last_os_error());
        // SAFETY: the kernel has just created both descriptors, and nothing else owns them.
        let (master, slave) = unsafe { (File::from_raw_fd(master), OwnedFd::from_raw_fd(slave)) };
        // Without CLOEXEC, every process started meanwhile would keep the terminal open.
        for descriptor in [master.as_raw_fd(), slave.as_raw_fd()] {
            // SAFETY: the descriptor is open.
            unsafe { libc::fcntl(descriptor, libc::F_SETFD, libc::FD_CLOEXEC) };
        }
        let slave_stdio = || Stdio::from(slave.try_clone().expect("a descriptor can be copied"));
        command.stdin(slave_stdio()).stdout(slave_stdio()).stderr(slave_stdio());
        // SAFETY: both calls are async-signal-safe; descriptor 0 is the terminal by then.
        unsafe {
            command.pre_exec(|| {
                libc::setsid();
                match libc::ioctl(0, libc::TIOCSCTTY, 0) {
                    0 => Ok(()),
                    _ => Err(std::io::Error::last_os_error()),
                }
            });
        }
        let child = command.spawn();
        let child = child.unwrap_or_else(|error| panic!("failed to start {command:?}: {error}"));
        // The command holds copies of the slave side, which would keep the master from ever reaching EOF.
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        drop(slave);
        let (sender, screen) = sync_channel(1024);
        let mut reader = master.try_clone().expect("a descriptor can be copied");
        #[expect(clippy::disallowed_methods, reason = "the harness runs outside the cluster")]
        std::thread::spawn(move || {
            let (mut buffer, mut last_bytes) = ([0; 4096], [0; 4]);
            // Reading fails once the last slave descriptor is closed.
            while let Ok(n @ 1..) = reader.read(&mut buffer) {
                for byte in &buffer[..n] {
                    last_bytes.rotate_left(1);
                    last_bytes[3] = *byte;
                    if &last_bytes == b"\x1b[6n" {
                        let _ = reader.write_all(report.as_bytes()); // The process may have exited.
                    }
                }
                if sender.send(buffer[..n].to_vec()).is_err() {
                    return;
                }
            }
        });
        Self { child, master, screen, output: String::new(), consumed: 0 }
    }

    /// # Panics
    /// If the slave side is closed.
    #[track_caller]
    pub fn type_in(&mut self, text: &str) {
        self.master.write_all(text.as_bytes()).expect("failed to write to the terminal");
    }

    /// Resizes the terminal window.
    ///
    /// # Panics
    /// If the ioctl fails.
    pub fn resize(&self, rows: u16, columns: u16) {
        let size = libc::winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 };
        // SAFETY: the descriptor is open, `size` is a live winsize.
        let result =
            unsafe { libc::ioctl(self.master.as_raw_fd(), libc::TIOCSWINSZ, &raw const size) };
        assert_eq!(result, 0, "failed to resize the terminal: {}", std::io::Error::last_os_error());
    }

    /// Waits until `text` appears after the text of the previous wait.
    ///
    /// # Panics
    /// If the process exits first, or the text does not appear within [`WAIT_TIMEOUT`].
    #[track_caller]
    pub fn wait_for(&mut self, text: &str) {
        let timeout = PollTimeout::new(WAIT_TIMEOUT);
        loop {
            if let Some(offset) = self.output[self.consumed..].find(text) {
                self.consumed += offset + text.len();
                return;
            }
            match self.screen.recv_timeout(timeout.remaining()) {
                Ok(bytes) => self.output.push_str(&String::from_utf8_lossy(&bytes)),
                Err(RecvTimeoutError::Timeout) => {
                    panic!("timed out waiting for {text:?}; output:\n{}", self.output)
                }
                Err(RecvTimeoutError::Disconnected) => {
                    panic!("the process exited before printing {text:?}; output:\n{}", self.output)
                }
            }
        }
    }

    /// Waits until the process closes the terminal, or for [`WAIT_TIMEOUT`], and returns all of its output.
    pub fn read_to_end(&mut self) -> String {
        let timeout = PollTimeout::new(WAIT_TIMEOUT);
        while let Ok(bytes) = self.screen.recv_timeout(timeout.remaining()) {
            self.output.push_str(&String::from_utf8_lossy(&bytes));
        }
        self.output.clone()
    }

    /// Returns the exit code, or -1 if the process was killed by a signal.
    ///
    /// # Panics
    /// If it does not exit within [`WAIT_TIMEOUT`].
    #[track_caller]
    pub fn wait(mut self) -> i32 {
        let timeout = PollTimeout::new(WAIT_TIMEOUT);
        loop {
            if let Some(status) = self.child.try_wait().expect("a child can be waited for") {
                return status.code().unwrap_or(-1);
            }
            assert!(!timeout.is_expired(), "the process did not exit; output:\n{}", self.output);
            self.output
                .extend(self.screen.try_iter().map(|it| String::from_utf8_lossy(&it).into_owned()));
            timeout.pause();
        }
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
