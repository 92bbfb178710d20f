//! Escapes text that pods, clients and webhooks wrote before it reaches a terminal or the log.
//!
//! Control characters can clear the screen, set the window title or fake a line of kactor's own output
//! (CVE-2021-25743).

use std::borrow::Cow;
use std::fmt::{self, Write};

use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::FormatFields;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};

/// C0 and C1 controls, DEL, Unicode line separators and bidirectional overrides.
fn is_unsafe(it: char) -> bool {
    it.is_control() || matches!(it, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Returns the text as one printable line: a line break becomes `\n`, ESC becomes `\x1b`.
pub fn escape(text: &str) -> Cow<'_, str> {
    if !text.contains(is_unsafe) {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(text.len() + 8);
    for it in text.chars() {
        match it {
            '\n' | '\r' | '\t' => escaped.extend(it.escape_default()),
            _ if !is_unsafe(it) => escaped.push(it),
            _ if it.is_ascii() => escaped.push_str(&format!("\\x{:02x}", u32::from(it))),
            _ => escaped.extend(it.escape_unicode()),
        }
    }
    Cow::Owned(escaped)
}

/// Like [`escape`], but keeps line breaks: for kactor's own messages, which may quote lines of a file.
pub fn escape_lines(text: &str) -> String {
    text.split('\n').map(escape).collect::<Vec<_>>().join("\n")
}

/// Escapes the unsafe characters that JSON allows inside strings. The result parses to the same value.
pub fn escape_json(json: &str) -> String {
    let mut escaped = String::with_capacity(json.len());
    for it in json.chars() {
        match it >= '\u{7f}' && is_unsafe(it) {
            true => escaped.push_str(&format!("\\u{:04x}", u32::from(it))),
            false => escaped.push(it),
        }
    }
    escaped
}

/// A panic message may quote the object that caused it. Messages with unsafe characters are escaped; all others are
/// printed as usual.
pub fn escape_panic_messages() {
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let message = panic.payload().downcast_ref::<String>();
        match message.is_some_and(|it| it.contains(is_unsafe)) {
            true => eprintln!("{}", escape(&panic.to_string())),
            false => default_hook(panic),
        }
    }));
}

/// Formats the message and fields of a log event so that the event is exactly one line.
pub struct EscapedFields;

impl<'writer> FormatFields<'writer> for EscapedFields {
    fn format_fields<R: RecordFields>(
        &self,
        mut writer: Writer<'writer>,
        fields: R,
    ) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        Write::write_str(&mut writer, &escape(&text))
    }
}

#[cfg(test)]
mod tests {

    use kactor_json::{Value, json};

    use super::*;

    #[test]
    fn escapes_control_characters() {
        for (text, escaped) in [
            ("plain, größer … C:\\dir", "plain, größer … C:\\dir"),
            ("\x1b]0;title\x07\x1b[2J", r"\x1b]0;title\x07\x1b[2J"),
            ("a\r\nnow: Running\t\x08\x7f", r"a\r\nnow: Running\t\x08\x7f"),
            ("\u{9b}2J\u{202e}\u{2028}", r"\u{9b}2J\u{202e}\u{2028}"),
        ] {
            assert_eq!(escape(text), escaped);
        }
        assert_eq!(escape_lines("a\x1b\nb\r"), "a\\x1b\nb\\r");
    }

    #[test]
    fn escaped_json_keeps_its_value() {
        let value = json!({ "message": "\x1b\u{9b}\u{7f}\u{202e}\né" });
        let printed = escape_json(&format!("{value:#}"));
        assert!(!printed.contains(|it| it != '\n' && is_unsafe(it)), "{printed:?}");
        assert_eq!(serde_json::from_str::<Value>(&printed).unwrap(), value);
    }

    #[test]
    fn log_event_is_always_one_line() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let logger = tracing_subscriber::fmt()
            .with_ansi(false)
            .fmt_fields(EscapedFields)
            .with_writer(std::sync::Arc::new(file.reopen().unwrap()))
            .finish();
        let text = "\x1b[2J\nforged\r";
        tracing::subscriber::with_default(logger, || tracing::warn!(path = %text, "{text}"));
        let log = std::fs::read_to_string(file.path()).unwrap();
        assert!(!log.trim_end_matches('\n').contains(is_unsafe), "{log:?}");
        assert!(log.contains(r"path=\x1b[2J\nforged\r"), "{log:?}");
    }
}
