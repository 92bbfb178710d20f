//! `kactor repl`: runs the read-only commands line by line.
//!
//! Each line runs as a child process, so its flags and output are those of the command line, and Ctrl-C ends only that
//! command. Without a terminal the REPL reads lines from stdin and stops at the first error, so scripts can be tests.

use std::io::{BufRead, IsTerminal};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{ExitCode, Stdio};

use anyhow::Context;
use kactor_client::blocking::block_on;
use kactor_data_dir::DataDir;
use kactor_text::format::error_chain;
use kactor_text::terminal::{escape, escape_lines};
use nix::sys::signal::{self, SigHandler};
use reedline::{
    ColumnarMenu, DefaultPrompt, DefaultPromptSegment, Emacs, KeyCode, KeyModifiers, MenuBuilder,
    Reedline, ReedlineEvent, ReedlineMenu, Signal,
};

use self::completion::LineCompleter;
use self::grammar::Grammar;
use self::history_file::HistoryFile;
use crate::flags::ConnectArgs;

mod completion;
mod grammar;
mod history_file;
mod names;

const MENU: &str = "completions";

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
    if !std::io::stdin().is_terminal() {
        return run_script(&grammar, args);
    }
    println!(
        "node {node}, kactor {process}. Read-only; `help` lists the commands, Tab completes, Ctrl-D exits."
    );
    survive_interrupts();
    let mut history = HistoryFile::locate();
    let mut editor = new_editor(&grammar, args).with_history(Box::new(history.load()?));
    let prompt = DefaultPrompt::new(
        DefaultPromptSegment::Basic(format!("kactor {node}")),
        DefaultPromptSegment::Empty,
    );
    loop {
        match editor.read_line(&prompt)? {
            Signal::Success(line) if is_quit(&line) => return Ok(ExitCode::SUCCESS),
            Signal::Success(line) => {
                history.append(&line);
                if let Err(error) = run_line(&grammar, args, &line, Stdio::inherit()) {
                    eprintln!("{}", escape_lines(&error_chain(&error)));
                }
            }
            Signal::CtrlD => return Ok(ExitCode::SUCCESS),
            _ => {}
        }
    }
}

fn new_editor(grammar: &Grammar, args: &ConnectArgs) -> Reedline {
    let mut keys = reedline::default_emacs_keybindings();
    let open_or_next = vec![ReedlineEvent::Menu(MENU.to_owned()), ReedlineEvent::MenuNext];
    keys.add_binding(KeyModifiers::NONE, KeyCode::Tab, ReedlineEvent::UntilFound(open_or_next));
    let names = Box::new(names::ClusterNames::new(args.clone()));
    let menu = ColumnarMenu::default().with_name(MENU);
    Reedline::create()
        .with_completer(Box::new(LineCompleter::new(grammar, names)))
        .with_menu(ReedlineMenu::EngineCompleter(Box::new(menu)))
        .with_quick_completions(true)
        .with_partial_completions(true)
        .with_edit_mode(Box::new(Emacs::new(keys)))
}

/// Installs a handler instead of ignoring SIGINT, because a child process would ignore it too.
fn survive_interrupts() {
    extern "C" fn do_nothing(_: libc::c_int) {}
    // SAFETY: an empty handler is async-signal-safe.
    let installed = unsafe { signal::signal(signal::SIGINT, SigHandler::Handler(do_nothing)) };
    installed.expect("the SIGINT disposition can be changed");
}

fn is_quit(line: &str) -> bool {
    matches!(line.trim(), "quit" | "exit")
}

fn run_script(grammar: &Grammar, args: &ConnectArgs) -> anyhow::Result<ExitCode> {
    for line in std::io::stdin().lock().lines() {
        let line = line.context("failed to read the script; save it as UTF-8")?;
        let line = line.trim_start_matches('\u{feff}');
        if is_quit(line) {
            break;
        }
        if !run_line(grammar, args, line, Stdio::null())? {
            return Ok(ExitCode::FAILURE);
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
    if line.trim().is_empty() || line.trim_start().starts_with('#') {
        return Ok(true);
    }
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
