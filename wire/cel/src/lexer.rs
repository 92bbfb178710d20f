//! The CEL lexer: splits an expression into numbers, strings, identifiers and symbols, each with its offset.

use crate::error::SourceError;

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct LexToken {
    pub(crate) offset: usize,
    pub(crate) kind: TokenKind,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum TokenKind {
    /// The digits as written, including any `0x`. The parser attaches a preceding sign.
    Int(String),
    Uint(String),
    Double(String),
    String(String),
    Bytes(Vec<u8>),
    Identifier(String),
    Symbol(&'static str),
    End,
}

/// Longer symbols come first.
const SYMBOLS: &[&str] = &[
    "&&", "||", "==", "!=", "<=", ">=", "<", ">", "+", "-", "*", "/", "%", "!", "?", ":", ".", ",",
    "(", ")", "[", "]", "{", "}",
];

pub(crate) fn tokenize(source: &str) -> Result<Vec<LexToken>, SourceError> {
    let mut lexer = Lexer { source, offset: 0 };
    let mut tokens = Vec::new();
    loop {
        lexer.skip_whitespace();
        let offset = lexer.offset;
        let kind = lexer.lex_token()?;
        let is_end = kind == TokenKind::End;
        tokens.push(LexToken { offset, kind });
        if is_end {
            return Ok(tokens);
        }
    }
}

struct Lexer<'s> {
    source: &'s str,
    offset: usize,
}

impl<'s> Lexer<'s> {
    fn rest(&self) -> &'s str {
        &self.source[self.offset..]
    }

    /// Peeks at the byte this far ahead. Only called to look past ASCII characters.
    fn peek(&self, bytes: usize) -> Option<u8> {
        self.source.as_bytes().get(self.offset + bytes).copied()
    }

    fn skip_whitespace(&mut self) {
        loop {
            let rest = self.rest();
            if rest.starts_with("//") {
                self.offset += rest.find('\n').unwrap_or(rest.len());
                continue;
            }
            let n_spaces = rest
                .bytes()
                .take_while(|it| matches!(it, b' ' | b'\t' | b'\r' | b'\n' | b'\x0C'))
                .count();
            if n_spaces == 0 {
                return;
            }
            self.offset += n_spaces;
        }
    }

    fn lex_token(&mut self) -> Result<TokenKind, SourceError> {
        let Some(first) = self.rest().chars().next() else { return Ok(TokenKind::End) };
        let next_is_digit = self.peek(1).is_some_and(|it| it.is_ascii_digit());
        if first.is_ascii_digit() || (first == '.' && next_is_digit) {
            return Ok(self.lex_number());
        }
        if let Some(text) = self.lex_string()? {
            return Ok(text);
        }
        if first.is_ascii_alphabetic() || first == '_' {
            let name = self.take_while(|it| it.is_ascii_alphanumeric() || it == b'_');
            return Ok(TokenKind::Identifier(name.to_owned()));
        }
        match SYMBOLS.iter().find(|it| self.rest().starts_with(**it)) {
            Some(symbol) => {
                self.offset += symbol.len();
                Ok(TokenKind::Symbol(symbol))
            }
            None => {
                let message = format!("Syntax error: token recognition error at: '{first}'");
                Err(SourceError::new(self.offset, message))
            }
        }
    }

    fn take_while(&mut self, predicate: fn(u8) -> bool) -> &'s str {
        let rest = self.rest();
        let len = rest.bytes().take_while(|it| predicate(*it)).count();
        self.offset += len;
        &rest[..len]
    }

    fn lex_number(&mut self) -> TokenKind {
        let start = self.offset;
        let hexadecimal = self.rest().starts_with("0x");
        if hexadecimal && self.peek(2).is_some_and(|it| it.is_ascii_hexdigit()) {
            self.offset += 2;
            self.take_while(|it| it.is_ascii_hexdigit());
        } else {
            self.take_while(|it| it.is_ascii_digit());
            let mut is_float = false;
            if self.peek(0) == Some(b'.') && self.peek(1).is_some_and(|it| it.is_ascii_digit()) {
                self.offset += 1;
                self.take_while(|it| it.is_ascii_digit());
                is_float = true;
            }
            if matches!(self.peek(0), Some(b'e' | b'E')) {
                let sign_len = usize::from(matches!(self.peek(1), Some(b'+' | b'-')));
                if self.peek(1 + sign_len).is_some_and(|it| it.is_ascii_digit()) {
                    self.offset += 1 + sign_len;
                    self.take_while(|it| it.is_ascii_digit());
                    is_float = true;
                }
            }
            if is_float {
                return TokenKind::Double(self.source[start..self.offset].to_owned());
            }
        }
        let digits = self.source[start..self.offset].to_owned();
        if matches!(self.peek(0), Some(b'u' | b'U')) {
            self.offset += 1;
            return TokenKind::Uint(digits);
        }
        TokenKind::Int(digits)
    }

    /// Lexes a string or bytes literal, if one starts here: `'…'`, `"""…"""`, `r'…'`, `b'…'` or `br'…'`.
    fn lex_string(&mut self) -> Result<Option<TokenKind>, SourceError> {
        let rest = self.rest();
        let prefix_len: usize = rest.bytes().take(2).take_while(|it| b"rRbB".contains(it)).count();
        let flags = rest[..prefix_len].to_ascii_lowercase();
        if !["", "r", "b", "br"].contains(&flags.as_str()) {
            return Ok(None);
        }
        let body = &rest[prefix_len..];
        let quotes = ["\"\"\"", "'''", "\"", "'"];
        let Some(quote) = quotes.into_iter().find(|it| body.starts_with(it)) else {
            return Ok(None);
        };
        let start = self.offset;
        let is_raw = flags.contains('r');
        let is_bytes = flags.contains('b');
        self.offset += prefix_len + quote.len();
        let mut out: Vec<u8> = Vec::new();
        loop {
            let rest = self.rest();
            if rest.starts_with(quote) {
                self.offset += quote.len();
                break;
            }
            let Some(next) = rest.chars().next().filter(|it| quote.len() == 3 || *it != '\n')
            else {
                let text: String = self.source[start..].chars().take(40).collect();
                let message = format!("Syntax error: token recognition error at: '{text}'");
                return Err(SourceError::new(start, message));
            };
            if next == '\\' && !is_raw {
                self.lex_escape(is_bytes, &mut out)?;
                continue;
            }
            self.offset += next.len_utf8();
            out.extend_from_slice(next.encode_utf8(&mut [0; 4]).as_bytes());
        }
        if is_bytes {
            return Ok(Some(TokenKind::Bytes(out)));
        }
        let text = String::from_utf8(out)
            .map_err(|_| SourceError::new(start, "invalid UTF-8 in string literal"))?;
        Ok(Some(TokenKind::String(text)))
    }

    fn lex_escape(&mut self, is_bytes: bool, out: &mut Vec<u8>) -> Result<(), SourceError> {
        let start = self.offset;
        let error = || SourceError::new(start, "Syntax error: unable to unescape string");
        let letter = self.peek(1).ok_or_else(error)?;
        let simple = match letter {
            b'a' => Some(7),
            b'b' => Some(8),
            b'f' => Some(12),
            b'n' => Some(b'\n'),
            b'r' => Some(b'\r'),
            b't' => Some(b'\t'),
            b'v' => Some(11),
            b'\\' | b'\'' | b'"' | b'`' | b'?' => Some(letter),
            _ => None,
        };
        if let Some(byte) = simple {
            self.offset += 2;
            out.push(byte);
            return Ok(());
        }
        let (prefix_len, digits, radix) = match letter {
            b'x' | b'X' => (2, 2, 16),
            b'u' if !is_bytes => (2, 4, 16),
            b'U' if !is_bytes => (2, 8, 16),
            b'0'..=b'3' => (1, 3, 8),
            _ => return Err(error()),
        };
        let from = self.offset + prefix_len;
        let code_digits = self.source.get(from..from + digits).ok_or_else(error)?;
        if !code_digits.bytes().all(|it| char::from(it).is_digit(radix)) {
            return Err(error());
        }
        let code = u32::from_str_radix(code_digits, radix).map_err(|_| error())?;
        self.offset = from + digits;
        match u8::try_from(code) {
            Ok(byte) if is_bytes => out.push(byte),
            _ => {
                let character = char::from_u32(code).ok_or_else(error)?;
                out.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
            }
        }
        Ok(())
    }
}
