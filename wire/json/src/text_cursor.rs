//! Moves through canonical JSON (no whitespace) without building values.
//!
//! The text is assumed to be valid, because the API server wrote it. Malformed text yields `None` or an arbitrary
//! position, but never a panic.

use std::ops::Range;

/// A position in JSON text.
pub struct JsonCursor<'a> {
    text: &'a [u8],
    offset: usize,
    /// A value whose end is already known, so that skipping it is free.
    known_value: Range<usize>,
}

impl<'a> JsonCursor<'a> {
    pub fn new(text: &'a [u8]) -> Self {
        Self::with_known_value(text, 0..0)
    }

    pub fn with_known_value(text: &'a [u8], known_value: Range<usize>) -> Self {
        Self { text, offset: 0, known_value }
    }

    pub fn offset(&self) -> usize {
        self.offset
    }

    /// The text from the earlier offset `start` to the cursor.
    pub fn text_since(&self, start: usize) -> &'a [u8] {
        &self.text[start..self.offset]
    }

    /// Moves past `byte` if it is next.
    pub fn consume(&mut self, byte: u8) -> bool {
        let is_next = self.text.get(self.offset) == Some(&byte);
        self.offset += usize::from(is_next);
        is_next
    }

    /// Inside an object or array, moves past `value` if it is next. It must be a complete value or member, or empty.
    pub fn consume_value(&mut self, value: &[u8]) -> bool {
        let is_next = self.peek_value(value.len()) == Some(value);
        if is_next {
            self.offset += value.len();
        }
        is_next
    }

    /// Like `consume_value`, but letters and digits may differ, as in generated names. They cannot move a value's end.
    pub fn consume_similar_value(&mut self, value: &[u8]) -> bool {
        let is_similar = |a: &[u8], b: &[u8]| {
            a.iter()
                .zip(b)
                .all(|(a, b)| a == b || a.is_ascii_alphanumeric() && b.is_ascii_alphanumeric())
        };
        let Some(text) = self.peek_value(value.len()) else { return false };
        let (text, earlier) = (text.as_chunks::<8>(), value.as_chunks::<8>());
        let is_next = text.0.iter().zip(earlier.0).all(|(a, b)| a == b || is_similar(a, b))
            && is_similar(text.1, earlier.1);
        if is_next {
            self.offset += value.len();
        }
        is_next
    }

    /// Returns the next `len` bytes if there are any and a delimiter follows them. Without the delimiter, a number
    /// would match a longer one.
    #[inline]
    pub fn peek_value(&self, len: usize) -> Option<&'a [u8]> {
        let end = self.offset + len;
        (len > 0 && matches!(self.text.get(end), Some(b',' | b'}' | b']')))
            .then(|| &self.text[self.offset..end])
    }

    /// At a string, moves past it if it has no escapes.
    pub fn consume_unescaped_string(&mut self) -> bool {
        let end = next_quote_or_backslash(self.text, self.offset + 1);
        end.filter(|it| self.text[*it] == b'"').inspect(|it| self.offset = it + 1).is_some()
    }

    /// Moves past text that the caller has read by other means.
    pub fn advance(&mut self, n_bytes: usize) {
        self.offset += n_bytes;
    }

    /// Inside an object, moves to the value of the next member and returns its name, still escaped. At the end of the
    /// object, moves past it and returns `Some(None)`.
    pub fn next_member(&mut self) -> Option<Option<&'a [u8]>> {
        if self.consume(b'}') {
            return Some(None);
        }
        self.consume(b',');
        let opening = self.offset;
        self.consume(b'"').then_some(())?;
        let closing = closing_quote(self.text, opening)?;
        self.offset = closing + 1;
        self.consume(b':').then_some(Some(&self.text[opening + 1..closing]))
    }

    /// At an object, moves to the value of its member `name`. Returns `Some(false)` if there is no such member.
    pub fn enter_member(&mut self, name: &str) -> Option<bool> {
        self.consume(b'{').then_some(())?;
        while let Some(member) = self.next_member()? {
            if member == name.as_bytes() {
                return Some(true);
            }
            self.skip_value()?;
        }
        Some(false)
    }

    /// Moves past the next value and returns its text.
    pub fn skip_value(&mut self) -> Option<&'a [u8]> {
        let start = self.offset;
        let end = match start == self.known_value.start && !self.known_value.is_empty() {
            true => self.known_value.end,
            false => value_end(self.text, start)?,
        };
        self.offset = end;
        self.text.get(start..end).filter(|it| !it.is_empty())
    }
}

/// Returns the offset after the value that starts at `start`.
fn value_end(text: &[u8], start: usize) -> Option<usize> {
    match text.get(start)? {
        b'"' => return closing_quote(text, start).map(|it| it + 1),
        b'{' | b'[' => {}
        _ => return Some(literal_end(text, start)),
    }
    let (mut offset, mut depth) = (start + 1, 1_usize);
    while depth > 0 {
        match text.get(offset)? {
            b'"' => offset = closing_quote(text, offset)?,
            b'{' | b'[' => depth += 1,
            b'}' | b']' => depth -= 1,
            _ => {}
        }
        offset += 1;
    }
    Some(offset)
}

/// Returns the offset after the number, boolean or null that starts at `start`.
pub(crate) fn literal_end(text: &[u8], start: usize) -> usize {
    let is_delimiter = |it: &u8| matches!(it, b',' | b'}' | b']' | ..=b' ');
    text[start..].iter().position(is_delimiter).map_or(text.len(), |len| start + len)
}

/// Returns the offset of the closing quote of the string that starts at `opening_quote`.
#[inline]
pub fn closing_quote(text: &[u8], opening_quote: usize) -> Option<usize> {
    let mut offset = opening_quote + 1;
    loop {
        offset = next_quote_or_backslash(text, offset)?;
        if text[offset] == b'"' {
            return Some(offset);
        }
        offset += 2;
    }
}

/// Whether this text, which follows an opening quote, neither ends the string nor contains an escape.
pub fn is_unescaped(text: &[u8]) -> bool {
    next_quote_or_backslash(text, 0).is_none()
}

/// Tests eight bytes at a time. Most strings are too short for a call to `memchr` to pay off.
#[inline]
pub(crate) fn next_quote_or_backslash(text: &[u8], mut offset: usize) -> Option<usize> {
    const ONES: u64 = u64::from_ne_bytes([1; 8]);
    const QUOTES: u64 = u64::from_ne_bytes([b'"'; 8]);
    const BACKSLASHES: u64 = u64::from_ne_bytes([b'\\'; 8]);
    // Sets the high bit of the lowest byte that is zero, and of no byte below it.
    let zero_bytes = |word: u64| word.wrapping_sub(ONES) & !word & (ONES << 7);
    while let Some(bytes) = text.get(offset..)?.first_chunk() {
        let word = u64::from_le_bytes(*bytes);
        let found = zero_bytes(word ^ QUOTES) | zero_bytes(word ^ BACKSLASHES);
        if found != 0 {
            return Some(offset + found.trailing_zeros() as usize / 8);
        }
        offset += 8;
    }
    text[offset..].iter().position(|it| matches!(it, b'"' | b'\\')).map(|it| offset + it)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::arbitrary::any_json;

    #[test]
    fn similar_value_may_differ_only_in_letters_and_digits() {
        for (text, expected) in [
            (r#"["abcdefgh",12],"#, true),
            (r#"["a1cdefgX",34]}"#, true),
            (r#"["a"],["gh",12],"#, false),
            (r#"["abcdefgh"],1],"#, false),
            (r#"["abcdefg\",12],"],"#, false),
        ] {
            let mut cursor = JsonCursor::new(text.as_bytes());
            assert_eq!(cursor.consume_similar_value(br#"["abcdefgh",12]"#), expected, "{text}");
            assert_eq!(cursor.offset(), if expected { 15 } else { 0 });
        }
    }

    proptest! {
        #[test]
        fn finds_the_member_that_a_parser_finds(before in any_json(), value in any_json()) {
            let text = crate::json!({"a": before, "b": value, "c": 1}).to_string();
            let mut cursor = JsonCursor::new(text.as_bytes());
            prop_assert_eq!(cursor.enter_member("b"), Some(true));
            prop_assert_eq!(cursor.skip_value().unwrap().to_vec(), value.to_string().into_bytes());
            prop_assert_eq!(JsonCursor::new(text.as_bytes()).enter_member("d"), Some(false));
        }

        #[test]
        fn finds_no_value_end_in_truncated_json(value in any_json(), cut in any::<prop::sample::Index>()) {
            let text = crate::json!({"a": value}).to_string();
            let truncated = &text.as_bytes()[..cut.index(text.len())];
            prop_assert_eq!(JsonCursor::new(truncated).skip_value(), None);
            prop_assert_eq!(JsonCursor::new(truncated).enter_member("b"), None);
        }
    }
}
