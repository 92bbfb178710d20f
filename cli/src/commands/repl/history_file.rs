//! Keeps the REPL's history between sessions, in `$XDG_STATE_HOME/kactor/repl-history`.
//!
//! Each line is saved before it runs. reedline's own file is written only on exit, and does not limit a line's length.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use reedline::{FileBackedHistory, History, HistoryItem};

const LINES_MAX: usize = 1000;
const LINE_BYTES_MAX: usize = 1000;

pub(super) struct HistoryFile {
    /// `None` without a home directory, and after an error.
    path: Option<PathBuf>,
}

impl HistoryFile {
    pub fn locate() -> Self {
        let dir = |name| std::env::var_os(name).map(PathBuf::from).filter(|it| it.is_absolute());
        let state_dir = dir("XDG_STATE_HOME").or_else(|| Some(dir("HOME")?.join(".local/state")));
        Self { path: state_dir.map(|it| it.join("kactor/repl-history")) }
    }

    pub fn load(&mut self) -> anyhow::Result<FileBackedHistory> {
        let mut history = FileBackedHistory::new(LINES_MAX)?;
        for line in self.update(None) {
            history.save(HistoryItem::from_command_line(line))?;
        }
        Ok(history)
    }

    pub fn append(&mut self, line: &str) {
        self.update(Some(line));
    }

    /// The REPL must also work on a full or read-only disk, so the first error is printed and disables saving.
    fn update(&mut self, new_line: Option<&str>) -> Vec<String> {
        let Some(path) = &self.path else { return Vec::new() };
        let error = match update_file(path, new_line) {
            Ok(lines) => return lines,
            Err(error) => error,
        };
        eprintln!("failed to save the history to {}: {error}", path.display());
        self.path = None;
        Vec::new()
    }
}

/// Adds the line, and returns all lines. The file is locked, because several REPLs may share it.
fn update_file(path: &Path, new_line: Option<&str>) -> io::Result<Vec<String>> {
    path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
    let mut options = File::options();
    let file =
        options.read(true).write(true).create(true).truncate(false).mode(0o600).open(path)?;
    file.lock()?;
    let mut bytes = Vec::new();
    (&file).take((LINES_MAX * (LINE_BYTES_MAX + 1)) as u64).read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    let is_kept = |it: &&str| {
        !it.trim().is_empty() && it.len() <= LINE_BYTES_MAX && !it.contains(char::is_control)
    };
    let mut lines: Vec<String> =
        text.lines().chain(new_line).filter(is_kept).map(str::to_owned).collect();
    lines.dedup();
    lines.drain(..lines.len().saturating_sub(LINES_MAX));
    if new_line.is_some() {
        let text: String = lines.iter().map(|it| format!("{it}\n")).collect();
        file.write_all_at(text.as_bytes(), 0)?;
        file.set_len(text.len() as u64)?;
    }
    Ok(lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_the_newest_printable_lines() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let old: String = (0..LINES_MAX).map(|it| format!("{it}\r\n")).collect();
        std::fs::write(file.path(), [b"\xff\n", old.as_bytes()].concat()).unwrap();
        for line in ["top", "top", " ", "a\x1b[2J", &"x".repeat(LINE_BYTES_MAX + 1)] {
            update_file(file.path(), Some(line)).unwrap();
        }
        let lines = update_file(file.path(), None).unwrap();
        assert_eq!((lines.len(), &*lines[0], &*lines[LINES_MAX - 1]), (LINES_MAX, "1", "top"));
    }
}
