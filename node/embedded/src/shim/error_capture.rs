//! Captures libcontainer's error log. libcontainer returns generic errors such as "failed to prepare rootfs" and only
//! logs the real cause.
//!
//! Forked children log too, so the lines go to a memfd that all of them share. The shim reads it when a start has
//! failed.

use std::fmt::{self, Write as _};
use std::fs::File;
use std::io::{Read, Seek, Write};
use std::sync::OnceLock;

use rustix::fs::{MemfdFlags, memfd_create};
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Metadata, Subscriber};

/// Only the first lines are read, because later lines repeat the same error.
const ERROR_LOG_BYTES_MAX: u64 = 4096;

static ERROR_LOG: OnceLock<File> = OnceLock::new();

/// Starts capturing errors. Without a memfd, they are discarded.
pub fn start_capture() {
    if let Ok(memfd) = memfd_create(c"kactor-errors", MemfdFlags::CLOEXEC) {
        let _ = ERROR_LOG.set(memfd.into()); // Set only once, at startup.
        let _ = tracing::subscriber::set_global_default(ErrorLogSubscriber);
    }
}

/// Clears the captured errors before a new attempt.
pub fn clear() {
    if let Some(mut file) = ERROR_LOG.get() {
        let _ = file.set_len(0).and_then(|()| file.rewind());
    }
}

/// Returns the first error logged since `clear`, or else `fallback`. Later lines only repeat that error from outer
/// layers.
pub fn root_cause(fallback: String) -> String {
    let mut text = Vec::new();
    if let Some(mut file) = ERROR_LOG.get() {
        let _ = file.rewind().and_then(|()| file.take(ERROR_LOG_BYTES_MAX).read_to_end(&mut text));
    }
    String::from_utf8_lossy(&text).lines().next().map_or(fallback, reword_error)
}

/// Rewords the libcontainer errors that a pod's spec can cause and that contain only `Debug` output.
fn reword_error(line: &str) -> String {
    if line.contains("MemoryController(UnableToSet") {
        return "failed to set the memory limit: it is too low for a container to start".to_owned();
    }
    if line.contains("BrokenChannel") {
        return "the container's process was killed while starting (memory limit too low?)"
            .to_owned();
    }
    let mount = line.strip_prefix("failed to mount Mount { destination: ");
    match mount.and_then(|it| it.split_once(", typ: ")) {
        Some((destination, _)) => format!("failed to mount {destination}: the kernel rejected it"),
        None => line.trim().to_owned(),
    }
}

struct ErrorLogSubscriber;

impl Subscriber for ErrorLogSubscriber {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() == Level::ERROR
    }

    fn event(&self, event: &Event<'_>) {
        let mut line = LineVisitor(String::new());
        event.record(&mut line);
        line.0.truncate(line.0.floor_char_boundary(500));
        line.0.push('\n');
        if let Some(mut file) = ERROR_LOG.get() {
            let _ = file.write_all(line.0.as_bytes());
        }
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

struct LineVisitor(String);

impl Visit for LineVisitor {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let text = format!("{value:?}").replace('\n', " ");
        let _ = match field.name() {
            "message" => write!(self.0, "{text} "),
            name => write!(self.0, "{name}={text} "),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rewords_libcontainer_debug_dumps() {
        for (line, expected) in [
            (
                "failed to apply cgroup err=V1(MemoryController(UnableToSet { target: 1 }))",
                "it is too low",
            ),
            (
                "failed to wait for init ready: failed to receive. BrokenChannel",
                "(memory limit too low?)",
            ),
            (
                "failed to mount Mount { destination: \"/sys\", typ: None }: syscall",
                "mount \"/sys\": the",
            ),
            ("exec: \"x\": permission denied ", "exec: \"x\": permission denied"),
        ] {
            let message = reword_error(line);
            assert!(message.contains(expected) && !message.contains('{'), "{message}");
        }
    }
}
