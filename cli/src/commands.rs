//! One module per command, and the dispatch to them.

use std::process::ExitCode;

use clap::CommandFactory;

use crate::command_line::add_locations;
use crate::flags::{Cli, Command};

mod checksum;
mod config;
mod demo;
mod doctor;
mod down;
mod fork;
mod history;
mod image;
mod inspect;
mod kubeconfig;
mod leave;
mod peer_connections;
mod raft;
mod recover;
mod related_traces;
mod repl;
mod rotate;
mod sim;
mod snapshot;
mod status;
mod support_bundle;
mod token;
mod ui;
mod up;
mod upgrade;
mod version;
mod whatif;
mod why;

pub fn run(command: Command) -> anyhow::Result<ExitCode> {
    if !matches!(command, Command::Up(_) | Command::Fork(_) | Command::DemoServer(_)) {
        restore_default_sigpipe();
    }
    match command {
        Command::Up(args) => up::run(&args).map_err(|it| add_locations(it, &args.settings)),
        Command::Config(args) => config::run(&args),
        Command::Down(args) => down::run(&args),
        Command::Token(command) => token::run(&command),
        Command::Upgrade(args) => upgrade::run(&args),
        Command::Leave(args) => leave::run(&args),
        Command::Status(args) => status::run(&args),
        Command::Kubeconfig(args) => kubeconfig::run(&args),
        Command::Doctor(args) => doctor::run(&args),
        Command::SupportBundle(args) => support_bundle::run(&args),
        Command::Ui(args) => ui::run(&args),
        Command::Repl(args) => repl::run(&args),
        Command::Inspection(command) => inspect::run(&command),
        Command::WhatIf(args) => whatif::run(&args),
        Command::History(command) => history::run(&command),
        Command::Fork(args) => fork::run(&args),
        Command::Image(command) => image::run(&command),
        Command::Snapshot(command) => snapshot::run(&command),
        Command::Rotate(command) => rotate::run(&command),
        Command::Sim(command) => sim::run(&command),
        Command::Recover(args) => recover::run(&args),
        Command::Version(args) => version::run(args.output),
        Command::Completion { shell } => {
            clap_complete::generate(
                shell,
                &mut visible_commands(),
                "kactor",
                &mut std::io::stdout(),
            );
            Ok(ExitCode::SUCCESS)
        }
        Command::DemoServer(args) => demo::server::serve(&args),
        Command::DemoClient(args) => demo::server::run_client(&args),
    }
}

/// Makes `kactor actors | head` exit quietly when the pipe closes, like other Unix tools, instead of panicking.
fn restore_default_sigpipe() {
    use nix::sys::signal::{SigHandler, Signal, signal};
    // SAFETY: the default action runs no handler code, and no other thread has been started yet.
    let restored = unsafe { signal(Signal::SIGPIPE, SigHandler::SigDfl) };
    restored.expect("the SIGPIPE disposition can be changed");
}

/// The command line without hidden commands, which completion scripts would otherwise offer.
fn visible_commands() -> clap::Command {
    let all = Cli::command();
    clap::Command::new("kactor")
        .args(all.get_arguments().cloned())
        .subcommands(all.get_subcommands().filter(|it| !it.is_hide_set()).cloned())
}
