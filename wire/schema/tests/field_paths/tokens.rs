//! Splits Rust source into a tree of tokens, without its comments.

#[derive(Debug)]
pub enum Token<'a> {
    /// An identifier, a keyword, a number or a punctuation mark.
    Word(&'a str),
    /// The content of a string literal, with its escapes as written.
    Text { text: &'a str, line: usize },
    /// An opening bracket and the tokens up to its closing one.
    Group(char, Vec<Token<'a>>),
}

impl Token<'_> {
    pub fn is(&self, word: &str) -> bool {
        matches!(self, Self::Word(it) if *it == word)
    }
}

pub fn is_word_char(it: char) -> bool {
    it.is_alphanumeric() || it == '_'
}

pub fn tokenize(source: &str) -> Vec<Token<'_>> {
    let (mut rest, mut line) = (source, 1);
    let (mut tokens, mut parents) = (Vec::new(), Vec::new());
    while let Some(first) = rest.chars().next() {
        let (token, after) = rest.split_at(token_len(rest, first).expect("a complete token"));
        match first {
            _ if first.is_whitespace() || first == '/' && token.len() > 1 => {}
            '(' | '[' | '{' => parents.push((first, std::mem::take(&mut tokens))),
            ')' | ']' | '}' => {
                let (bracket, parent) = parents.pop().expect("balanced brackets");
                let group = Token::Group(bracket, std::mem::replace(&mut tokens, parent));
                tokens.push(group);
            }
            '"' => tokens.push(Token::Text { text: &token[1..token.len() - 1], line }),
            _ => tokens.push(Token::Word(token)),
        }
        line += token.bytes().filter(|it| *it == b'\n').count();
        rest = after;
    }
    tokens
}

/// A raw string or a character literal is one word, so that the quotes and brackets in it are ignored.
fn token_len(text: &str, first: char) -> Option<usize> {
    let end_of = |end: &str, start: usize| Some(start + text[start..].find(end)? + end.len());
    match first {
        '/' if text.starts_with("//") => end_of("\n", 2).or(Some(text.len())),
        '/' if text.starts_with("/*") => end_of("*/", 2),
        ':' if text.starts_with("::") => Some(2),
        '\'' if text.starts_with("'\\") => end_of("'", 3),
        '\'' if text.chars().nth(2) == Some('\'') => end_of("'", 1),
        '"' => {
            let mut end = 1;
            while *text.as_bytes().get(end)? != b'"' {
                end += if text.as_bytes()[end] == b'\\' { 2 } else { 1 };
            }
            Some(end + 1)
        }
        _ if first.is_whitespace() => Some(text.len() - text.trim_start().len()),
        _ if is_word_char(first) => {
            let len = text.find(|it| !is_word_char(it)).unwrap_or(text.len());
            let quote = text.len() - text[len..].trim_start_matches('#').len();
            match matches!(&text[..len], "r" | "br") && text[quote..].starts_with('"') {
                true => end_of(&format!("\"{}", &text[len..quote]), quote + 1),
                false => Some(len),
            }
        }
        _ => Some(first.len_utf8()),
    }
}
