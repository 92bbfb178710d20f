//! Reads a REPL's lines: from a terminal, with editing, history and completion, or from a script.

use std::io::IsTerminal;

use anyhow::Context;
use nix::sys::signal::{self, SigHandler};
use reedline::{
    ColumnarMenu, DefaultPrompt, DefaultPromptSegment, Emacs, KeyCode, KeyModifiers, MenuBuilder,
    Reedline, ReedlineEvent, ReedlineMenu, Signal,
};

use super::completion::{LineCompleter, NameSource};
use super::grammar::Grammar;
use super::history_file::HistoryFile;

const MENU: &str = "completions";

pub struct LineInput {
    /// `None` for a script.
    terminal: Option<(Reedline, HistoryFile)>,
}

impl LineInput {
    pub fn open(grammar: &Grammar, names: Box<dyn NameSource>) -> anyhow::Result<Self> {
        if !std::io::stdin().is_terminal() {
            return Ok(Self { terminal: None });
        }
        survive_interrupts();
        let mut history = HistoryFile::locate();
        let editor = new_editor(grammar, names).with_history(Box::new(history.load()?));
        Ok(Self { terminal: Some((editor, history)) })
    }

    pub fn is_interactive(&self) -> bool {
        self.terminal.is_some()
    }

    /// Returns the next line that is neither empty nor a comment, or `None` when the user is done.
    pub fn next_line(&mut self, prompt: &str) -> anyhow::Result<Option<String>> {
        while let Some(line) = self.read(prompt)? {
            match line.trim_start_matches('\u{feff}').trim() {
                "quit" | "exit" => break,
                line if line.is_empty() || line.starts_with('#') => {}
                line => return Ok(Some(line.to_owned())),
            }
        }
        Ok(None)
    }

    fn read(&mut self, prompt: &str) -> anyhow::Result<Option<String>> {
        let Some((editor, history)) = &mut self.terminal else {
            let line = std::io::stdin().lines().next().transpose();
            return line.context("failed to read the script; save it as UTF-8");
        };
        let prompt = DefaultPrompt::new(
            DefaultPromptSegment::Basic(prompt.to_owned()),
            DefaultPromptSegment::Empty,
        );
        Ok(match editor.read_line(&prompt)? {
            Signal::Success(line) => {
                if !matches!(line.trim(), "quit" | "exit") {
                    history.append(&line);
                }
                Some(line)
            }
            Signal::CtrlD => None,
            _ => Some(String::new()),
        })
    }
}

fn new_editor(grammar: &Grammar, names: Box<dyn NameSource>) -> Reedline {
    let mut keys = reedline::default_emacs_keybindings();
    let open_or_next = vec![ReedlineEvent::Menu(MENU.to_owned()), ReedlineEvent::MenuNext];
    keys.add_binding(KeyModifiers::NONE, KeyCode::Tab, ReedlineEvent::UntilFound(open_or_next));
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
