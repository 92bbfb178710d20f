//! A progress line that shows what a command is waiting for and the elapsed time. It is erased when the wait ends.
//!
//! It appears only on a terminal, so scripts and logs get just the result.

use std::io::{IsTerminal, Write};
use std::time::Duration;

use kactor_runtime::env::Env;
use kactor_text::terminal::escape;

const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// A line on stderr that is overwritten in place.
pub struct Progress {
    env: Env,
    started_at: Duration,
    is_terminal: bool,
    shown: bool,
    shown_at: Duration,
}

impl Progress {
    pub fn new(env: &Env) -> Self {
        // A dumb terminal, such as a serial console or an editor's, cannot overwrite lines.
        let is_dumb = std::env::var_os("TERM").is_some_and(|it| it == "dumb");
        let is_terminal = std::io::stderr().is_terminal() && !is_dumb;
        let started_at = env.monotonic();
        Self { env: env.clone(), started_at, is_terminal, shown: false, shown_at: started_at }
    }

    /// Updates the line. Shows nothing during the first second, because most waits are shorter.
    pub fn show(&mut self, message: &str) {
        let waited = self.env.monotonic() - self.started_at;
        if self.is_terminal && waited >= REFRESH_INTERVAL {
            self.shown = true;
            let line: String = escape(message).chars().take(120).collect();
            let _ = write!(std::io::stderr(), "\r\x1b[K{line} ({} s)", waited.as_secs());
        }
    }

    /// Like `show`, but throttled, for callers that update thousands of times per second.
    pub fn show_throttled(&mut self, message: &str) {
        let now = self.env.monotonic();
        if now - self.shown_at >= REFRESH_INTERVAL {
            self.shown_at = now;
            self.show(message);
        }
    }

    /// Shows `message` while awaiting work that does not report progress.
    pub async fn during<T>(mut self, message: &str, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        loop {
            tokio::select! {
                biased;
                output = &mut work => return output,
                () = self.env.sleep(REFRESH_INTERVAL) => self.show(message),
            }
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.shown {
            let _ = write!(std::io::stderr(), "\r\x1b[K");
        }
    }
}
