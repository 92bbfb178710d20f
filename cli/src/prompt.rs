//! Asks the user to confirm an operation that cannot be undone.

use std::io::{BufRead, IsTerminal, Write};

use anyhow::bail;
use nix::unistd::{getpgrp, tcgetpgrp};

/// Whether somebody sees the output and can answer. A script may have a terminal but redirect the output, or run the
/// command in the background, where reading would suspend it.
pub fn is_interactive() -> bool {
    std::io::stdout().is_terminal() && tcgetpgrp(std::io::stdin()) == Ok(getpgrp())
}

/// Asks for confirmation on the terminal. `operation` is named in the error if there is no terminal.
pub fn confirm(operation: &str) -> anyhow::Result<bool> {
    if !std::io::stdin().is_terminal() {
        bail!("{operation} needs confirmation, but stdin is not a terminal; pass --yes");
    }
    print!("continue? [y/N] ");
    std::io::stdout().flush()?;
    let mut answer = String::new();
    std::io::stdin().lock().read_line(&mut answer)?;
    Ok(matches!(answer.trim(), "y" | "Y" | "yes"))
}
