//! The log of a running host: its format, the recent lines that a support bundle collects, and the export of traces.
//!
//! The state here is global, as the `tracing` subscriber is.

#![forbid(unsafe_code)]

use std::io::{IsTerminal, Write};
use std::sync::atomic::{AtomicBool, Ordering};

use kactor_text::terminal::{EscapedFields, escape, escape_lines};
use tracing::Level;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer};

mod fields;
mod json;
pub mod otlp;
mod otlp_messages;
mod recent_lines;
pub mod recent_log_actor;

static IS_JSON: AtomicBool = AtomicBool::new(false);

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum LogFormat {
    Text,
    /// One JSON object per line.
    Json,
}

/// Installs the subscriber of `kactor up`. If `exports_traces` is set, [`otlp::start`] must follow.
pub fn init(filter: EnvFilter, format: LogFormat, exports_traces: bool) {
    let is_json = format == LogFormat::Json;
    IS_JSON.store(is_json, Ordering::Relaxed);
    let text = (!is_json).then(|| {
        tracing_subscriber::fmt::layer()
            .fmt_fields(EscapedFields)
            .with_writer(std::io::stderr)
            // If a log write fails, for example on a full disk, printing that error would also fail and cause a panic.
            .log_internal_errors(false)
            .with_ansi(std::io::stderr().is_terminal())
    });
    let log = json::JsonLayer { write: write_json_event }.and_then(text).with_filter(filter);
    tracing_subscriber::registry().with(log).with(exports_traces.then(otlp::layer)).init();
}

/// If the log format is JSON, logs each panic as one line. Call this after any other panic hook is installed.
pub fn format_panics() {
    if is_json() {
        std::panic::set_hook(Box::new(|panic| print_error(&panic.to_string())));
    }
}

fn is_json() -> bool {
    IS_JSON.load(Ordering::Relaxed)
}

fn write_json_event(line: String) {
    if is_json() {
        write_line(std::io::stderr(), &line);
    }
    recent_lines::push(line);
}

/// Prints a line about the progress of startup or shutdown to stdout, regardless of the log level.
pub fn print_progress(text: &str) {
    match is_json() {
        false => write_line(std::io::stdout(), &escape(text)),
        true if text.trim().is_empty() => {}
        true => write_line(std::io::stdout(), &json::message_line(Level::INFO, text.trim())),
    }
}

/// Prints an error to stderr, regardless of the log level.
pub fn print_error(text: &str) {
    if !is_json() {
        write_line(std::io::stderr(), &format!("kactor: {}", escape_lines(text)));
    }
    write_json_event(json::message_line(Level::ERROR, text));
}

/// Uses a single write, so that lines of different threads do not interleave. A closed pipe must not stop the cluster.
fn write_line(mut out: impl Write, line: &str) {
    let _ = out.write_all(format!("{line}\n").as_bytes()).and_then(|()| out.flush());
}
