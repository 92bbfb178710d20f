//! `kactor repl`: runs the read-only commands line by line.
//!
//! Each line runs as a child process, so its flags and output are those of the command line, and Ctrl-C ends only that
//! command. Without a terminal the REPL reads lines from stdin and stops at the first error, so scripts can be tests.

use std::io::IsTerminal;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{ExitCode, Stdio};

use anyhow::Context;
use kactor_client::blocking::block_on;
use kactor_data_dir::DataDir;
use kactor_text::format::error_chain;
use kactor_text::terminal::{escape, escape_lines};

use self::grammar::Grammar;
use self::input::LineInput;
use crate::flags::ConnectArgs;

pub(super) mod completion;
pub(super) mod grammar;
mod history_file;
pub(super) mod input;
mod names;

pub fn run(args: &ConnectArgs) -> anyhow::Result<ExitCode> {
    let (node, process) = if args.remote.uses_kubeconfig(args.data_dir.as_deref()) {
        let client = args.client()?;
        let node = block_on(client.status())?.host.node;
        (escape(&node).into_owned(), format!("at {}", escape(client.address())))
    } else {
        let running_process = DataDir::find(args.data_dir.as_deref())?.require_running()?;
        (running_process.node, format!("with pid {}", running_process.pid))
    };
    let grammar = Grammar::new();
    if std::io::stdin().is_terminal() {
        println!(
            "node {node}, kactor {process}. Read-only; `help` lists the commands, Tab completes, Ctrl-D exits."
        );
    }
    let mut input = LineInput::open(&grammar, Box::new(names::ClusterNames::new(args.clone())))?;
    while let Some(line) = input.next_line(&format!("kactor {node}"))? {
        if !input.is_interactive() {
            if !run_line(&grammar, args, &line, Stdio::null())? {
                return Ok(ExitCode::FAILURE);
            }
        } else if let Err(error) = run_line(&grammar, args, &line, Stdio::inherit()) {
            eprintln!("{}", escape_lines(&error_chain(&error)));
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns whether the command succeeded.
fn run_line(
    grammar: &Grammar,
    args: &ConnectArgs,
    line: &str,
    stdin: Stdio,
) -> anyhow::Result<bool> {
    let argv = match grammar.command_line(line, args) {
        Ok(argv) => argv,
        Err(error) => {
            let usage: clap::Error = error.downcast()?;
            let _ = usage.print();
            return Ok(!usage.use_stderr());
        }
    };
    // Unlike the binary's path, this still works after an upgrade has replaced the file.
    let mut command = std::process::Command::new("/proc/self/exe");
    let status = command.arg0("kactor").args(argv).stdin(stdin).status();
    let status = status.context("failed to start the command")?;
    if status.signal() == Some(libc::SIGINT) {
        println!(); // The prompt would overwrite the line with `^C`.
    }
    Ok(status.success())
}
