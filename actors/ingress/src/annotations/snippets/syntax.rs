//! Splits nginx configuration text into directives, by the rules of nginx's own reader.

use std::fmt;
use std::iter::Peekable;
use std::str::Chars;

const TEXT_BYTES_MAX: usize = 32 * 1024;
const DIRECTIVES_MAX: usize = 256;
/// Enough for an `if` in a `location`.
const DEPTH_MAX: usize = 2;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Directive {
    pub line: usize,
    pub name: String,
    pub arguments: Vec<String>,
    pub block: Option<Vec<Directive>>,
}

/// Names the directive but quotes no argument, because those may be confidential.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SnippetError {
    pub line: usize,
    pub directive: String,
    pub problem: &'static str,
}

impl fmt::Display for SnippetError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { line, directive, problem } = self;
        let is_name = (1..=48).contains(&directive.len())
            && directive.bytes().all(|it| matches!(it, b'a'..=b'z' | b'0'..=b'9' | b'_'));
        match is_name {
            true => write!(out, "has the directive `{directive}` in line {line}, which {problem}"),
            false => write!(out, "has text in line {line} that {problem}"),
        }
    }
}

pub(super) fn parse(text: &str) -> Result<Vec<Directive>, SnippetError> {
    let mut scanner = Scanner { rest: text.chars().peekable(), line: 1, count: 0 };
    if text.len() > TEXT_BYTES_MAX {
        return Err(scanner.error(&[], "is longer than 32 KiB"));
    }
    scanner.block(0)
}

struct Scanner<'a> {
    rest: Peekable<Chars<'a>>,
    line: usize,
    count: usize,
}

fn is_space(character: char) -> bool {
    matches!(character, ' ' | '\t' | '\r' | '\n')
}

impl Scanner<'_> {
    fn advance(&mut self) -> Option<char> {
        let character = self.rest.next()?;
        self.line += usize::from(character == '\n');
        Some(character)
    }

    fn error(&self, words: &[String], problem: &'static str) -> SnippetError {
        let directive = words.first().cloned().unwrap_or_default();
        SnippetError { line: self.line, directive, problem }
    }

    fn block(&mut self, depth: usize) -> Result<Vec<Directive>, SnippetError> {
        let (mut directives, mut words, mut line) = (Vec::new(), Vec::<String>::new(), self.line);
        loop {
            match self.rest.peek().copied() {
                Some(it) if is_space(it) => {
                    self.advance();
                }
                Some('#') => while self.advance().is_some_and(|it| it != '\n') {},
                None | Some('}') if !words.is_empty() => {
                    return Err(self.error(&words, "does not end with a semicolon"));
                }
                None if depth == 0 => return Ok(directives),
                Some('}') if depth > 0 => {
                    self.advance();
                    return Ok(directives);
                }
                None | Some('}') => return Err(self.error(&words, "has unbalanced braces")),
                Some(end @ (';' | '{')) => {
                    self.advance();
                    self.count += 1;
                    let block = match words.first() {
                        None => return Err(self.error(&words, "is not a directive")),
                        Some(_) if self.count > DIRECTIVES_MAX => {
                            return Err(self.error(&words, "exceeds the limit of 256 directives"));
                        }
                        Some(_) if end == ';' => None,
                        // A Lua block has another syntax, so its content would give a misleading error.
                        Some(name) if depth == DEPTH_MAX || name.ends_with("_lua_block") => {
                            return Err(self.error(&words, "is not supported"));
                        }
                        Some(_) => Some(self.block(depth + 1)?),
                    };
                    let (name, arguments) = (words.remove(0), std::mem::take(&mut words));
                    directives.push(Directive { line, name, arguments, block });
                }
                Some(_) => {
                    if words.is_empty() {
                        line = self.line;
                    }
                    let word = self.word().map_err(|it| self.error(&words, it))?;
                    words.push(word);
                }
            }
        }
    }

    fn word(&mut self) -> Result<String, &'static str> {
        let quote = self.rest.next_if(|it| matches!(it, '"' | '\''));
        let (mut word, mut follows_dollar) = (String::new(), false);
        while let Some(character) = self.rest.peek().copied() {
            // The brace of `${name}` does not start a block.
            let is_delimiter =
                is_space(character) || character == ';' || (character == '{' && !follows_dollar);
            if quote.is_none() && is_delimiter {
                return Ok(word);
            }
            self.advance();
            follows_dollar = character == '$';
            if Some(character) == quote {
                let is_separated = |it: &char| is_space(*it) || matches!(it, ';' | '{' | ')');
                return match self.rest.peek().is_none_or(is_separated) {
                    true => Ok(word),
                    false => Err("has no space after a closing quote"),
                };
            }
            if character != '\\' {
                word.push(character);
                continue;
            }
            match self.advance() {
                Some(it @ ('"' | '\'' | '\\')) => word.push(it),
                Some('t') => word.push('\t'),
                Some('r') => word.push('\r'),
                Some('n') => word.push('\n'),
                other => {
                    word.push('\\');
                    word.extend(other);
                }
            }
        }
        if quote.is_some() { Err("has no closing quote") } else { Ok(word) }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn render(directives: &[Directive]) -> String {
        let one = |it: &Directive| {
            let block =
                it.block.as_deref().map_or(";".to_owned(), |it| format!("[{}]", render(it)));
            format!("{}<{}>{block}", it.name, it.arguments.join("|"))
        };
        directives.iter().map(one).collect()
    }

    #[test]
    fn splits_text_as_nginx_does() {
        for (text, expected) in [
            ("a b  c;d;", "a<b|c>;d<>;"),
            ("a 'b; c' \"d\\\"#\"; # e;\nf g#h i};", "a<b; c|d\"#>;f<g#h|i}>;"),
            ("a ${b}c \\.d\\;e;", "a<${b}c|\\.d\\;e>;"),
            ("if ($a = \"\"){b;}", "if<($a|=||)>[b<>;]"),
            ("a;\nb c", "has the directive `b` in line 2, which does not end with a semicolon"),
            ("a 'b;", "has the directive `a` in line 1, which has no closing quote"),
            ("a; } b {", "has text in line 1 that has unbalanced braces"),
            ("a { b { c { } } }", "has the directive `c` in line 1, which is not supported"),
            ("a;;", "has text in line 1 that is not a directive"),
        ] {
            let actual = parse(text).map_or_else(|it| it.to_string(), |it| render(&it));
            assert_eq!(actual, expected, "{text}");
        }
        assert!(parse(&"a;".repeat(DIRECTIVES_MAX + 1)).is_err());
    }

    proptest! {
        #[test]
        fn quoted_text_is_one_argument(words in prop::collection::vec("[ -~\n\té]{0,12}", 0..5)) {
            let quote = |it: &String| format!(" \"{}\"", it.replace('\\', "\\\\").replace('"', "\\\""));
            let text = format!("a{};", words.iter().map(quote).collect::<String>());
            let expected = Directive { line: 1, name: "a".to_owned(), arguments: words, block: None };
            prop_assert_eq!(parse(&text), Ok(vec![expected]));
        }

        #[test]
        fn valid_text_cannot_hide_the_next_directive(
            text in "[a $;{}#'\"\\\\\n)]{0,12}"
                .prop_filter("is valid", |it| parse(it).is_ok()),
        ) {
            let directives = parse(&text).unwrap();
            let extended = parse(&format!("{text}\ndeny all;")).unwrap();
            prop_assert_eq!(render(&extended), format!("{}deny<all>;", render(&directives)));
        }
    }
}
