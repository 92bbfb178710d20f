//! Decodes text in UTF-8 or UTF-16, with or without a byte order mark, as written by Windows editors and shells.

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum TextEncodingError {
    #[error("line {line} is not valid UTF-8 (byte {byte:#04x}); save the file as UTF-8")]
    Utf8 { line: usize, byte: u8 },
    #[error("line {line} is not valid UTF-16; save the file as UTF-8")]
    Utf16 { line: usize },
}

/// Returns a file's text without its byte order mark and with LF line endings.
pub fn decode(bytes: &[u8]) -> Result<String, TextEncodingError> {
    let text = match bytes {
        [0xEF, 0xBB, 0xBF, text @ ..] => utf8(text),
        [0xFF, 0xFE, text @ ..] => utf16(text, u16::from_le_bytes),
        [0xFE, 0xFF, text @ ..] => utf16(text, u16::from_be_bytes),
        // YAML and JSON start with an ASCII character, so a zero in the first two bytes indicates UTF-16 without a BOM.
        [1..=0xFF, 0, ..] => utf16(bytes, u16::from_le_bytes),
        [0, 1..=0xFF, ..] => utf16(bytes, u16::from_be_bytes),
        _ => utf8(bytes),
    }?;
    Ok(if text.contains('\r') { normalize_line_ends(&text) } else { text })
}

/// Replaces CRLF and CR with LF.
pub fn normalize_line_ends(text: &str) -> String {
    text.replace("\r\n", "\n").replace('\r', "\n")
}

fn utf8(bytes: &[u8]) -> Result<String, TextEncodingError> {
    String::from_utf8(bytes.to_vec()).map_err(|it| {
        let offset = it.utf8_error().valid_up_to();
        let line = last_line_number(&String::from_utf8_lossy(&bytes[..offset]));
        TextEncodingError::Utf8 { line, byte: bytes[offset] }
    })
}

fn utf16(bytes: &[u8], to_code_unit: fn([u8; 2]) -> u16) -> Result<String, TextEncodingError> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    let units = pairs.iter().map(|it| to_code_unit(*it));
    let mut text = String::new();
    let decoded = char::decode_utf16(units).try_for_each(|it| it.map(|it| text.push(it)));
    if decoded.is_err() || !rest.is_empty() {
        return Err(TextEncodingError::Utf16 { line: last_line_number(&text) });
    }
    Ok(text)
}

fn last_line_number(text: &str) -> usize {
    1 + normalize_line_ends(text).matches('\n').count()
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
            assert_eq!(decode(&bytes).as_deref(), Ok("hosts: 3+2 # Größe\n"), "{bytes:x?}");
        }
        assert_eq!(decode(b"").as_deref(), Ok(""));
    }

    #[test]
    fn rejects_invalid_text_with_line_number() {
        let latin = decode(b"a: 1\nb: Gr\xF6\xDFe\n").unwrap_err().to_string();
        assert!(latin.contains("line 2") && latin.contains("0xf6"), "{latin}");
        assert!(decode(b"a\rb\r\n\xF6").unwrap_err().to_string().contains("line 3"));
        for damaged in [&b"\xFF\xFEa"[..], b"\xFF\xFE\x00\xD8a\x00"] {
            assert!(
                decode(damaged).unwrap_err().to_string().contains("line 1 is not valid UTF-16"),
                "{damaged:x?}"
            );
        }
    }
}
