//! Sets up the log of a process.

use std::io::IsTerminal;

use kactor_host::terminal;
use tracing_subscriber::EnvFilter;

/// `KACTOR_LOG` replaces the default filter.
pub fn filter(default: &str) -> EnvFilter {
    EnvFilter::try_from_env("KACTOR_LOG").unwrap_or_else(|_| EnvFilter::new(default))
}

pub fn log_to_stderr(default: &str) {
    tracing_subscriber::fmt()
        .with_env_filter(filter(default))
        .fmt_fields(terminal::EscapedFields)
        .with_writer(std::io::stderr)
        // If a log write fails, for example on a full disk, printing that error would also fail and cause a panic.
        .log_internal_errors(false)
        .with_ansi(std::io::stderr().is_terminal())
        .init();
}
