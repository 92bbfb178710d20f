//! The trace of a run: one line per event, with virtual timestamps. Determinism tests compare the traces of two runs
//! with the same seed.
//!
//! `--trace FILE` writes a trace and `kactor sim show` reads it. Traces of older versions stay readable.
//!
//! ```text
//!    1204.511 c1 became leader in term 1, leader epoch 1
//!    1207.034 net c1/raft>c2/raft AppendEntries ask 231 B id 31 cause 30 trace 9e3779b97f4a7c15 sent 1206.511 arrived
//! omitted 17 lines
//! hash 0123456789abcdef
//! ```
//!
//! - Each line has the time in milliseconds since the start of the run, the source (a host, `net` for the network, or
//!   `world` for the run itself), and a description. `timeline/kind.rs` classifies descriptions by prefix.
//! - A message between hosts is a `net` event with a fixed layout, written once its outcome is known: sender and
//!   receiver (`host/actor`), message name, kind (`tell`, `ask`, `reply`, or `rejection` for an error reply),
//!   size, the frame's message ID, cause and trace ID (each omitted if 0), the send time, and then
//!   `arrived`, `lost` (its connection broke) or `not sent: ` with the reason.
//! - The last two lines give the number of omitted lines, if any, and the hash of all events. Messages and
//!   connection changes are details, which do not affect the hash.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use kactor_protocol::fnv;
use parking_lot::{Mutex, MutexGuard};

mod line;
mod parse;

pub use line::{DeliveryOutcome, MessageKind, TraceEndpoint, TraceEntry, TraceLine, TraceMessage};
pub use parse::{InvalidLine, ParsedTrace};

/// Maximum number of event lines, and of detail lines, that are stored. Later ones are only counted.
pub const LINES_MAX: usize = 1_000_000;

/// A trace. Clones write to the same buffer.
#[derive(Clone, Default)]
pub struct Trace {
    buffer: Arc<Mutex<TraceBuffer>>,
    is_detailed: bool,
}

struct TraceBuffer {
    lines: Vec<String>,
    n_details: usize,
    n_omitted: u64,
    hash: u64,
}

impl Default for TraceBuffer {
    fn default() -> Self {
        Self { lines: Vec::new(), n_details: 0, n_omitted: 0, hash: fnv::OFFSET_BASIS_64 }
    }
}

impl Trace {
    /// Creates a trace that also records every message and connection change.
    pub fn detailed() -> Self {
        Self { is_detailed: true, ..Self::default() }
    }

    pub fn is_detailed(&self) -> bool {
        self.is_detailed
    }

    pub fn write(&self, at: Duration, event: impl fmt::Display) {
        let line = format_line(at, event);
        let mut buffer = self.lock();
        buffer.hash = fnv::extend_64(fnv::extend_64(buffer.hash, line.as_bytes()), b"\n");
        if buffer.lines.len() - buffer.n_details < LINES_MAX {
            buffer.lines.push(line);
        } else {
            buffer.n_omitted += 1;
        }
    }

    /// Writes a line that is excluded from the hash, so that enabling details does not change a run's hash.
    pub fn write_detail(&self, at: Duration, event: impl fmt::Display) {
        let mut buffer = self.lock();
        if buffer.n_details < LINES_MAX {
            buffer.n_details += 1;
            buffer.lines.push(format_line(at, event));
        } else {
            buffer.n_omitted += 1;
        }
    }

    /// The hash of all events, including omitted ones.
    pub fn hash(&self) -> u64 {
        self.lock().hash
    }

    pub fn lines(&self) -> Vec<String> {
        self.lock().lines.clone()
    }

    /// Returns the last stored line from `source`.
    pub fn last_line_from(&self, source: &str) -> Option<String> {
        let is_from_source = |it: &&String| it.split_ascii_whitespace().nth(1) == Some(source);
        self.lock().lines.iter().rev().find(is_from_source).cloned()
    }

    fn lock(&self) -> MutexGuard<'_, TraceBuffer> {
        self.buffer.lock()
    }
}

/// Formats a timestamped line, replacing line breaks with spaces.
fn format_line(at: Duration, event: impl fmt::Display) -> String {
    let line = format!("{:>10}.{:03} {event}", at.as_millis(), at.subsec_micros() % 1000);
    match line.contains(['\n', '\r']) {
        true => line.replace(['\n', '\r'], " "),
        false => line,
    }
}

impl fmt::Display for Trace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let buffer = self.lock();
        buffer.lines.iter().try_for_each(|it| writeln!(f, "{it}"))?;
        if buffer.n_omitted > 0 {
            writeln!(f, "omitted {} lines", buffer.n_omitted)?;
        }
        writeln!(f, "hash {:016x}", buffer.hash)
    }
}

#[cfg(test)]
mod tests;
