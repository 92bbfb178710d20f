//! Reads the configuration file and its drop-in directory, in the format of k3s' `config.yaml`.
//!
//! This module knows nothing about flags; the binary's `command_line` matches the entries with them.

use std::fmt;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow, ensure};

pub use self::document::{DocumentEntry, EntryValue};
use crate::text_file;

mod document;

pub const DEFAULT_PATH: &str = "/etc/kactor/config.yaml";
/// The location of an entry that is not from a file.
pub const COMMAND_LINE: &str = "command line";
/// Replaces the default path, for all commands.
const PATH_VARIABLE: &str = "KACTOR_CONFIG_FILE";
const FILE_BYTES_MAX: usize = 1 << 20;
const DROP_INS_MAX: usize = 100;

pub struct ConfigFile {
    pub path: PathBuf,
    pub entries: Vec<DocumentEntry>,
}

impl ConfigFile {
    /// Holds flags that are handled like entries of a last file.
    pub fn from_command_line(entries: Vec<DocumentEntry>) -> Self {
        Self { path: PathBuf::new(), entries }
    }

    /// Formats a position as `FILE:LINE`.
    pub fn location(&self, line: usize) -> String {
        if self.path.as_os_str().is_empty() {
            return COMMAND_LINE.to_owned();
        }
        format!("{}:{line}", self.path.display())
    }

    pub fn error(&self, line: usize, message: impl fmt::Display) -> anyhow::Error {
        anyhow!("{}: {message}", self.location(line))
    }

    fn read(path: PathBuf) -> anyhow::Result<Self> {
        let text = text_file::read(&path).map_err(anyhow::Error::msg).context(
            "failed to read the configuration (`--config /dev/null` starts without one)",
        )?;
        ensure!(text.len() <= FILE_BYTES_MAX, "{}: the file is larger than 1 MiB", path.display());
        let mut file = Self { path, entries: Vec::new() };
        file.entries = document::parse(&text).map_err(|it| file.error(it.line, it.message))?;
        Ok(file)
    }
}

fn path_from_environment() -> Option<PathBuf> {
    std::env::var_os(PATH_VARIABLE).filter(|it| !it.is_empty()).map(PathBuf::from)
}

/// Reads the file, then the files in `FILE.d` in alphabetical order. Only the default file may be missing.
pub fn read_all(explicit: Option<&Path>) -> anyhow::Result<Vec<ConfigFile>> {
    let requested = explicit.map(Path::to_owned).or_else(path_from_environment);
    let is_required = requested.is_some();
    read_with_drop_ins(requested.unwrap_or_else(|| DEFAULT_PATH.into()), is_required)
}

/// Reads another program's file, if it exists, and its drop-ins.
pub fn read_optional(main: &Path) -> anyhow::Result<Vec<ConfigFile>> {
    read_with_drop_ins(main.to_owned(), false)
}

fn read_with_drop_ins(main: PathBuf, is_required: bool) -> anyhow::Result<Vec<ConfigFile>> {
    let is_missing = main.symlink_metadata().is_err_and(|it| it.kind() == ErrorKind::NotFound);
    let mut drop_in_dir = main.clone().into_os_string();
    drop_in_dir.push(".d");
    let main = (is_required || !is_missing).then_some(main);
    let mut files = Vec::from_iter(main.map(ConfigFile::read).transpose()?);
    for path in list_drop_ins(Path::new(&drop_in_dir))? {
        files.push(ConfigFile::read(path)?);
    }
    Ok(files)
}

/// Whether the default file belongs to another user, as root's does if it holds a join token.
pub fn is_default_unreadable() -> bool {
    path_from_environment().is_none()
        && std::fs::File::open(DEFAULT_PATH)
            .is_err_and(|it| it.kind() == ErrorKind::PermissionDenied)
}

fn list_drop_ins(dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let context = || format!("failed to read {}", dir.display());
    let entries = match std::fs::read_dir(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.with_context(context)?,
    };
    let mut paths = Vec::new();
    for entry in entries {
        let entry = entry.with_context(context)?;
        let name = entry.file_name().to_string_lossy().to_lowercase();
        if !name.starts_with('.') && (name.ends_with(".yaml") || name.ends_with(".yml")) {
            paths.push(entry.path());
        }
        ensure!(
            paths.len() <= DROP_INS_MAX,
            "{} has more than {DROP_INS_MAX} files",
            dir.display()
        );
    }
    paths.sort();
    Ok(paths)
}
