//! Colors for verdicts on a terminal. They never carry anything that the text does not say.

use std::ffi::OsStr;
use std::io::IsTerminal;

use kactor_text::terminal::escape;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tone {
    Plain,
    Good,
    Warning,
    Bad,
    Emphasis,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Colors {
    On,
    Off,
}

impl Colors {
    pub fn of_stdout() -> Self {
        let [no_color, term] =
            ["NO_COLOR", "TERM"].map(|it| std::env::var_os(it).unwrap_or_default());
        if std::io::stdout().is_terminal() {
            Self::of_terminal(&no_color, &term)
        } else {
            Self::Off
        }
    }

    /// An empty `NO_COLOR` counts as unset (no-color.org).
    fn of_terminal(no_color: &OsStr, term: &OsStr) -> Self {
        if no_color.is_empty() && term != "dumb" { Self::On } else { Self::Off }
    }

    /// Escapes the text, so the only control sequences are those added here.
    pub fn paint(self, tone: Tone, text: &str) -> String {
        let code = match (self, tone) {
            (Self::Off, _) | (_, Tone::Plain) => return escape(text).into_owned(),
            (_, Tone::Good) => 32,
            (_, Tone::Warning) => 33,
            (_, Tone::Bad) => 31,
            (_, Tone::Emphasis) => 1,
        };
        format!("\x1b[{code}m{}\x1b[0m", escape(text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_cannot_bring_its_own_colors() {
        assert_eq!(Colors::On.paint(Tone::Bad, "a\x1b[32m"), "\x1b[31ma\\x1b[32m\x1b[0m");
        assert_eq!(Colors::Off.paint(Tone::Bad, "a\x1b[32m"), "a\\x1b[32m");
    }

    #[test]
    fn the_environment_turns_colors_off() {
        for (no_color, term, expected) in
            [("", "xterm", Colors::On), ("0", "xterm", Colors::Off), ("", "dumb", Colors::Off)]
        {
            assert_eq!(Colors::of_terminal(no_color.as_ref(), term.as_ref()), expected);
        }
    }
}
