//! Reads text files in UTF-8 or UTF-16, with or without a byte order mark, as written by Windows editors and shells.
//!
//! A file that is not valid text is rejected with the location of the problem and a hint.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use kactor_protocol::text_encoding::decode;

/// Maximum file size: far above any manifest, far below a host's memory.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// Reads a complete file as text, without its byte order mark and with LF line endings.
///
/// # Errors
/// Returns a message that names the file.
pub fn read(path: &Path) -> Result<String, String> {
    let file = File::open(path).map_err(|it| format!("{}: {it}", path.display()))?;
    read_from(file, path)
}

/// Like [`read`], for an open file or a pipe. `path` names it in errors.
pub fn read_from(file: impl Read, path: &Path) -> Result<String, String> {
    let with_path = |cause: String| format!("{}: {cause}", path.display());
    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX + 1)
        .read_to_end(&mut bytes)
        .map_err(|it| with_path(it.to_string()))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(with_path(format!("the file is larger than {} MiB", FILE_BYTES_MAX >> 20)));
    }
    decode(&bytes).map_err(|it| with_path(it.to_string()))
}

/// Whether the YAML contains only comments, blank lines and document markers.
pub fn is_blank_yaml(yaml: &str) -> bool {
    let has_content = |line: &str| {
        let line = line.trim();
        !line.is_empty() && !line.starts_with('#') && line != "---" && line != "..."
    };
    !yaml.lines().any(has_content)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn enforces_size_limit_exactly() {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(FILE_BYTES_MAX).unwrap();
        assert_eq!(read(file.path()).unwrap().len() as u64, FILE_BYTES_MAX);
        file.as_file().set_len(FILE_BYTES_MAX + 1).unwrap();
        let error = read(file.path()).unwrap_err();
        assert!(error.ends_with("the file is larger than 64 MiB"), "{error}");
    }

    #[test]
    fn comments_alone_are_blank() {
        for empty in ["", "\n\n", "# a\n---\n  # b\n...\n"] {
            assert!(is_blank_yaml(empty), "{empty:?}");
        }
        assert!(!is_blank_yaml("# a\nhosts: 3\n"));
    }
}
