//! Prints the trace of the `first_run` simulation for one seed. The determinism test compares the output of two
//! processes.

#![forbid(unsafe_code)]

use std::process::ExitCode;

fn main() -> ExitCode {
    let Some(seed) = std::env::args().nth(1).and_then(|it| it.parse().ok()) else {
        eprintln!("usage: first_run SEED (a number)");
        return ExitCode::FAILURE;
    };
    std::panic::set_hook(Box::new(|_| {})); // The run panics on purpose, and its trace shows those panics.
    print!("{}", kactor_simulations::first_run::run(seed));
    ExitCode::SUCCESS
}
