//! Sends the stop signal of a container spec. Runtimes send only the image's stop signal.

use kactor_drivers::{ContainerSpec, DriverError};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// The spec's stop signal; `None` means that the image's stop signal applies.
pub fn stop_signal(spec: &ContainerSpec) -> Result<Option<Signal>, DriverError> {
    spec.stop_signal.as_deref().filter(|it| !it.is_empty()).map(parse_signal).transpose()
}

/// Parses `SIGTERM`, `TERM` or a number.
fn parse_signal(name: &str) -> Result<Signal, DriverError> {
    let upper = name.to_ascii_uppercase();
    let full = if upper.starts_with("SIG") { upper } else { format!("SIG{upper}") };
    let by_number = || name.parse::<i32>().ok().and_then(|it| Signal::try_from(it).ok());
    let by_name = full.parse::<Signal>().ok();
    by_name.or_else(by_number).ok_or_else(|| DriverError::Invalid {
        field: "lifecycle.stopSignal",
        reason: format!("{name:?} is not a signal that can be sent with --runtime cri"),
    })
}

/// Sends a signal, ignoring errors because the process may already have exited.
pub fn send(pid: i32, signal: Signal) {
    let _ = kill(Pid::from_raw(pid), signal);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_signal_names_and_numbers() {
        for (name, expected) in
            [("SIGTERM", Signal::SIGTERM), ("quit", Signal::SIGQUIT), ("10", Signal::SIGUSR1)]
        {
            assert_eq!(parse_signal(name).unwrap(), expected);
        }
        for bad in ["", "SIGNONE", "99", "SIGRTMIN+3"] {
            let error = parse_signal(bad).unwrap_err().to_string();
            assert!(error.contains(&format!("{bad:?}")), "{error}");
        }
    }
}
