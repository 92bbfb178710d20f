//! Runs one scenario and prints its result and trace, for the determinism tests and for profiling.

#![forbid(unsafe_code)]

use std::path::Path;
use std::process::ExitCode;

use kactor_simulations::scenario::{RunConfig, Scenario, run};
use kactor_text::text_file;

/// The same allocator as the kactor binary, so that times and profiles are those of `kactor sim run`.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Loads a YAML file, or else a built-in scenario.
fn load(name: &str) -> Result<Scenario, String> {
    let path = Path::new(name);
    let scenario = if path.extension().is_some_and(|it| it == "yaml") {
        let dir = path.parent().unwrap_or(Path::new("."));
        Scenario::parse(name, &text_file::read(path)?, &|it| text_file::read(&dir.join(it)))
    } else {
        Scenario::built_in(name)
    };
    scenario.map_err(|it| it.to_string())
}

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [name, seed] = args.as_slice() else {
        eprintln!("usage: scenario NAME|FILE.yaml SEED");
        return ExitCode::FAILURE;
    };
    let scenario = match load(name) {
        Ok(scenario) => scenario,
        Err(error) => {
            eprintln!("{error}");
            return ExitCode::FAILURE;
        }
    };
    let Ok(seed) = seed.parse() else {
        eprintln!("SEED must be a number");
        return ExitCode::FAILURE;
    };
    let report = run(&RunConfig::new(scenario, seed));
    let trace = report.trace.to_string(); // Standard output would write each line on its own.
    print!("{trace}");
    for failure in &report.failures {
        println!("{failure}");
    }
    println!(
        "{:?} {} messages {} events",
        report.simulated_time, report.n_messages, report.n_events
    );
    if report.failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
