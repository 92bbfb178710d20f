//! Reads text files in UTF-8 or UTF-16, with or without a byte order mark, as written by Windows editors and shells.
//!
//! A file that is not valid text is rejected with the location of the problem and a hint.

use std::fs::File;
use std::io::Read;
use std::path::Path;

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
    let text = decode(&bytes).map_err(with_path)?;
    Ok(if text.contains('\r') { normalize_line_ends(&text) } else { text })
}

/// Parses the YAML documents of a file, without the empty ones. An error gives the line but does not quote it, because
/// the file may contain credentials.
pub fn parse_yaml_documents(text: &str, path: &Path) -> anyhow::Result<Vec<serde_json::Value>> {
    let text = normalize_line_ends(text);
    if is_blank_yaml(&text) {
        return Ok(Vec::new());
    }
    let documents = kactor_api::yaml::parse_documents(&text).map_err(|error| {
        let error = error.to_string();
        let cause = error.lines().next().unwrap_or_default().trim_start_matches("error: ");
        anyhow::anyhow!("{}: invalid YAML: {cause}", path.display())
    })?;
    Ok(documents.into_iter().filter(|it| !it.is_null()).collect())
}

/// Replaces CRLF and CR with LF.
pub fn normalize_line_ends(text: &str) -> String {
    text.replace("\r\n", "\n").replace('\r', "\n")
}

fn decode(bytes: &[u8]) -> Result<String, String> {
    match bytes {
        [0xEF, 0xBB, 0xBF, text @ ..] => utf8(text),
        [0xFF, 0xFE, text @ ..] => utf16(text, u16::from_le_bytes),
        [0xFE, 0xFF, text @ ..] => utf16(text, u16::from_be_bytes),
        // YAML and JSON start with an ASCII character, so a zero in the first two bytes indicates UTF-16 without a BOM.
        [1..=0xFF, 0, ..] => utf16(bytes, u16::from_le_bytes),
        [0, 1..=0xFF, ..] => utf16(bytes, u16::from_be_bytes),
        _ => utf8(bytes),
    }
}

fn utf8(bytes: &[u8]) -> Result<String, String> {
    String::from_utf8(bytes.to_vec()).map_err(|it| {
        let offset = it.utf8_error().valid_up_to();
        let line = last_line(&String::from_utf8_lossy(&bytes[..offset]));
        format!(
            "line {line} is not valid UTF-8 (byte {:#04x}); save the file as UTF-8",
            bytes[offset]
        )
    })
}

fn utf16(bytes: &[u8], to_code_unit: fn([u8; 2]) -> u16) -> Result<String, String> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    let units = pairs.iter().map(|it| to_code_unit(*it));
    let mut text = String::new();
    let decoded = char::decode_utf16(units).try_for_each(|it| it.map(|it| text.push(it)));
    if decoded.is_err() || !rest.is_empty() {
        return Err(format!(
            "line {} is not valid UTF-16; save the file as UTF-8",
            last_line(&text)
        ));
    }
    Ok(text)
}

fn last_line(text: &str) -> usize {
    1 + normalize_line_ends(text).matches('\n').count()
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
    fn decodes_utf8_and_utf16_with_and_without_bom() {
        let text = "hosts: 3+2 # Größe\r\n";
        let units = |to_bytes: fn(u16) -> [u8; 2]| {
            text.encode_utf16().flat_map(to_bytes).collect::<Vec<u8>>()
        };
        let (little, big) = (units(u16::to_le_bytes), units(u16::to_be_bytes));
        for bytes in [
            text.as_bytes().to_vec(),
            [b"\xEF\xBB\xBF", text.as_bytes()].concat(),
            [b"\xFF\xFE", &little[..]].concat(),
            [b"\xFE\xFF", &big[..]].concat(),
            little,
            big,
        ] {
            assert_eq!(decode(&bytes).as_deref(), Ok(text), "{bytes:x?}");
        }
        assert_eq!(decode(b"").as_deref(), Ok(""));
    }

    #[test]
    fn rejects_invalid_text_with_line_number() {
        let latin = decode(b"a: 1\nb: Gr\xF6\xDFe\n").unwrap_err();
        assert!(latin.contains("line 2") && latin.contains("0xf6"), "{latin}");
        assert!(decode(b"a\rb\r\n\xF6").unwrap_err().contains("line 3"));
        for damaged in [&b"\xFF\xFEa"[..], b"\xFF\xFE\x00\xD8a\x00"] {
            assert!(
                decode(damaged).unwrap_err().contains("line 1 is not valid UTF-16"),
                "{damaged:x?}"
            );
        }
    }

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
