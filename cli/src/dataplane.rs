//! The hidden command `kactor dataplane --data-dir DIR`, which `kactor up` starts to serve cluster DNS and Ingresses.

use std::path::Path;
use std::process::ExitCode;

use kactor_data_dir::DataDir;
use kactor_text::format::error_chain;
use kactor_text::terminal;

use crate::{heap, logging};

/// The `info` level is not too verbose here, because this process logs rarely and has its own log file.
const LOG_FILTER: &str = "info";

pub fn main(args: &[String]) -> ExitCode {
    let (dir, rest) = match args {
        [flag, dir, rest @ ..] if flag == "--data-dir" => (Path::new(dir), rest),
        _ => {
            eprintln!("usage: dataplane --data-dir DIR (kactor starts this itself)");
            return ExitCode::from(2);
        }
    };
    logging::log_to_stderr(LOG_FILTER);
    terminal::escape_panic_messages();
    match DataDir::find(Some(dir))
        .and_then(|it| kactor_dataplane::run_command(&it, rest, heap::trim))
    {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("kactor: {}", error_chain(&error));
            ExitCode::FAILURE
        }
    }
}
