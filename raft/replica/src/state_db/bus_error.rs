//! Ends the process with a message when a mapped version file cannot be read.
//!
//! The kernel reports a read error or a truncated file as SIGBUS, in whichever thread touches the page. That thread
//! cannot continue, so the handler names the file and exits. Faults at other addresses go to the previous handler.

use std::ffi::{c_int, c_void};
use std::io;
use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

/// A generation has a few mappings, and readers may keep those of earlier generations alive.
const RANGES_MAX: usize = 512;

/// The start and length of each mapping. A signal handler cannot take a lock, so this is a fixed table.
static RANGES: [(AtomicUsize, AtomicUsize); RANGES_MAX] =
    [const { (AtomicUsize::new(0), AtomicUsize::new(0)) }; RANGES_MAX];
static HANDLER: OnceLock<HandlerState> = OnceLock::new();

struct HandlerState {
    message: String,
    previous: libc::sigaction,
}

/// Keeps an address range in the table.
pub(super) struct WatchedRange(&'static (AtomicUsize, AtomicUsize));

impl WatchedRange {
    /// `dir` contains all generations. A host has only one such directory, so the first one is used for the message.
    pub fn new(dir: &Path, start: usize, len: usize) -> io::Result<Self> {
        HANDLER.get_or_init(|| install_handler(dir));
        let claim = |it: &&(AtomicUsize, AtomicUsize)| {
            it.0.compare_exchange(0, start, Ordering::SeqCst, Ordering::SeqCst).is_ok()
        };
        let range =
            RANGES.iter().find(claim).ok_or_else(|| io::Error::other("too many mappings"))?;
        range.1.store(len, Ordering::SeqCst);
        Ok(Self(range))
    }
}

impl Drop for WatchedRange {
    fn drop(&mut self) {
        self.0.1.store(0, Ordering::SeqCst);
        self.0.0.store(0, Ordering::SeqCst);
    }
}

fn install_handler(dir: &Path) -> HandlerState {
    let message = format!(
        "kactor: fatal error: failed to read the store's file {}/generation-*/versions: it is truncated, or the disk \
         returned an error. Check the data directory's disk for errors (`dmesg`), then restart kactor\n",
        dir.display()
    );
    // SAFETY: all zeros are a valid `sigaction`, and `handle_bus_error` has the signature that SA_SIGINFO requires.
    let previous = unsafe {
        let (mut action, mut previous): (libc::sigaction, libc::sigaction) = std::mem::zeroed();
        action.sa_sigaction = handle_bus_error as *const () as usize;
        action.sa_flags = libc::SA_SIGINFO | libc::SA_ONSTACK;
        libc::sigaction(libc::SIGBUS, &raw const action, &raw mut previous);
        previous
    };
    HandlerState { message, previous }
}

extern "C" fn handle_bus_error(_: c_int, info: *mut libc::siginfo_t, _: *mut c_void) {
    let Some(HandlerState { message, previous }) = HANDLER.get() else { return };
    // SAFETY: the kernel passes a valid `siginfo_t`, which has an address for SIGBUS.
    let address = unsafe { (*info).si_addr() }.addr();
    let is_ours = RANGES.iter().any(|(start, len)| {
        address.wrapping_sub(start.load(Ordering::SeqCst)) < len.load(Ordering::SeqCst)
    });
    // SAFETY: these functions are async-signal-safe, and their arguments live in a static.
    unsafe {
        if is_ours {
            libc::write(libc::STDERR_FILENO, message.as_ptr().cast(), message.len());
            libc::_exit(1);
        }
        // After the return, the instruction faults again.
        libc::sigaction(libc::SIGBUS, previous, std::ptr::null_mut());
    }
}
