//! Environment variables from a file in one of the pod's volumes, which an init container may have written
//! (`fileKeyRef`, KEP-3721).
//!
//! Lines are `NAME='value'`, as in a shell: nothing is expanded, and a value may span lines. Errors never quote the
//! file's content, because more people can read a pod's status than its volumes.

use std::collections::BTreeMap;
use std::path::PathBuf;

use kactor_pod::environment::{EnvSizeLimiter, EnvironmentError};
use kactor_pod::spec::{Container, FileKeyRef, Pod};

use crate::volumes::backend::{VolumeBackend, VolumeBackendError};

const FILE_BYTES_MAX: usize = 1 << 20;
/// The kernel's limit for one environment variable (MAX_ARG_STRLEN).
const VALUE_BYTES_MAX: usize = 128 << 10;
const BLANK: [char; 2] = [' ', '\t'];

/// Why a container's `fileKeyRef` variables could not be set.
#[derive(Debug, thiserror::Error)]
pub(crate) enum EnvFileError {
    #[error("env {name}: file {path:?} of volume {volume:?}: {source}")]
    Variable { name: String, path: String, volume: String, source: FileKeyError },
    #[error(transparent)]
    TooLarge(#[from] EnvironmentError),
}

/// Why a file has no value for a key.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FileKeyError {
    #[error("the pod has no such volume")]
    NoVolume,
    #[error("the file does not exist")]
    NoFile,
    #[error(transparent)]
    Read(VolumeBackendError),
    #[error("the file is not valid UTF-8")]
    NotUtf8,
    #[error("line {line}: {source}")]
    Syntax { line: usize, source: EnvSyntaxError },
    #[error("no value for key {key:?}")]
    NoValue { key: String },
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum EnvSyntaxError {
    #[error("expected NAME=, without a space before the =")]
    NoAssignment,
    #[error("the value must be in single quotes")]
    Unquoted,
    #[error("a value must be 128 KiB at most and contain no NUL byte")]
    InvalidValue,
    #[error("only a comment may follow the closing quote")]
    TextAfterQuote,
    #[error("unterminated quote")]
    UnterminatedQuote,
}

/// Reads the container's `fileKeyRef` values, skipping missing optional ones. `volume_dirs` are the directories of the
/// pod's volumes.
pub(crate) async fn read(
    volumes: &dyn VolumeBackend,
    pod: &Pod,
    container: &Container,
    volume_dirs: &BTreeMap<String, PathBuf>,
) -> Result<BTreeMap<FileKeyRef, String>, EnvFileError> {
    let mut values = BTreeMap::new();
    let mut size_limiter = EnvSizeLimiter::new(pod, container);
    for var in &container.env {
        let Some(it) = var.value_from.as_ref().and_then(|it| it.file_key_ref.as_ref()) else {
            continue;
        };
        let (name, path, volume) = (&var.name, &it.path, &it.volume_name);
        let error = |source| EnvFileError::Variable {
            name: name.clone(),
            path: path.clone(),
            volume: volume.clone(),
            source,
        };
        let dir = volume_dirs.get(volume).ok_or_else(|| error(FileKeyError::NoVolume))?;
        let relative_path = PathBuf::from(path.trim_start_matches('/'));
        let content = volumes.read_file_in_volume(dir.clone(), relative_path, FILE_BYTES_MAX).await;
        let value = match content.map_err(|it| error(FileKeyError::Read(it)))? {
            Some(content) => parse_value(&content, &it.key).map_err(error)?,
            None if it.optional => None,
            None => return Err(error(FileKeyError::NoFile)),
        };
        match value {
            Some(value) => {
                size_limiter.add_string(value.len())?;
                values.insert(it.clone(), value);
            }
            None if it.optional => {}
            None => return Err(error(FileKeyError::NoValue { key: it.key.clone() })),
        }
    }
    Ok(values)
}

/// Returns the first value of `key` without parsing the rest of the file. As in the kubelet, an empty value counts as
/// missing.
fn parse_value(content: &[u8], key: &str) -> Result<Option<String>, FileKeyError> {
    let text = std::str::from_utf8(content).map_err(|_| FileKeyError::NotUtf8)?;
    let mut lines = (1..).zip(text.lines());
    while let Some((number, line)) = lines.next() {
        let error = |source| FileKeyError::Syntax { line: number, source };
        let line = line.trim_start_matches(BLANK);
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let assignment = line.split_once('=');
        let (name, rest) = assignment
            .filter(|(name, _)| !name.is_empty() && !name.ends_with(BLANK))
            .ok_or_else(|| error(EnvSyntaxError::NoAssignment))?;
        let value = match rest.strip_prefix('\'') {
            Some(rest) => parse_quoted(rest, lines.by_ref().map(|it| it.1)).map_err(error)?,
            None if rest.starts_with(BLANK) => String::new(), // This is how a shell parses `NAME= 'x'`.
            None => return Err(error(EnvSyntaxError::Unquoted)),
        };
        if name == key && (value.len() > VALUE_BYTES_MAX || value.contains('\0')) {
            return Err(error(EnvSyntaxError::InvalidValue));
        } else if name == key {
            return Ok(Some(value).filter(|it| !it.is_empty()));
        }
    }
    Ok(None)
}

/// Parses a quoted value, starting after the opening quote.
fn parse_quoted<'a>(
    first_line: &'a str,
    remaining_lines: impl Iterator<Item = &'a str>,
) -> Result<String, EnvSyntaxError> {
    let mut value = String::new();
    for line in std::iter::once(first_line).chain(remaining_lines) {
        let Some((tail, trailing)) = line.split_once('\'') else {
            value.extend([line, "\n"]);
            continue;
        };
        let trailing = trailing.trim_start_matches(BLANK);
        return match trailing.is_empty() || trailing.starts_with('#') {
            true => Ok(value + tail),
            false => Err(EnvSyntaxError::TextAfterQuote),
        };
    }
    Err(EnvSyntaxError::UnterminatedQuote)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_like_a_shell_and_rejects_ambiguous_lines() {
        let long = format!("K='{}'", "x".repeat(VALUE_BYTES_MAX + 1));
        for (text, expected) in [
            ("K='v'", Ok(Some("v"))),
            (
                "# K='no'\n\n \tA='1' # one\r\nK='$A \\n \"#'\nK='second'\ninvalid",
                Ok(Some("$A \\n \"#")),
            ),
            ("A='\nK=inside\n'\nK='a\n\n b'", Ok(Some("a\n\n b"))),
            ("A='1'", Ok(None)),
            ("K=''", Ok(None)),
            ("K= 'v'", Ok(None)),
            ("\nK=secret", Err("line 2: the value must be in single quotes")),
            ("K ='secret'", Err("line 1: expected NAME=")),
            ("='secret'", Err("line 1: expected NAME=")),
            ("secret", Err("line 1: expected NAME=")),
            ("K='a'secret", Err("only a comment may follow")),
            ("K='secret\n\n", Err("line 1: unterminated quote")),
            ("K='a\0'", Err("no NUL byte")),
            (&long, Err("128 KiB at most")),
        ] {
            match (parse_value(text.as_bytes(), "K").map_err(|it| it.to_string()), expected) {
                (Ok(actual), Ok(expected)) => assert_eq!(actual.as_deref(), expected, "{text:?}"),
                (Err(reason), Err(cause)) => {
                    assert!(reason.contains(cause) && !reason.contains("secret"), "{reason}")
                }
                (other, _) => panic!("{text:?}: {other:?}"),
            }
        }
        assert!(parse_value(b"K='\xff'", "K").is_err());
    }
}
