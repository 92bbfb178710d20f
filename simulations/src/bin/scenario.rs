//! Runs one built-in scenario and prints its result and trace, for the determinism tests.

#![forbid(unsafe_code)]

use std::process::ExitCode;

use kactor_simulations::scenario::{RunConfig, Scenario, run};

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [name, seed] = args.as_slice() else {
        eprintln!("usage: scenario NAME SEED");
        return ExitCode::FAILURE;
    };
    let scenario = match Scenario::built_in(name) {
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
    let report = run(&RunConfig::new(scenario.clone(), seed));
    print!("{}", report.trace);
    for failure in &report.failures {
        println!("{failure}");
    }
    println!(
        "{:?} {} messages {} events",
        report.simulated_time, report.n_messages, report.n_events
    );
    if report.failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
