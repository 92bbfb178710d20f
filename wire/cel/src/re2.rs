//! Translates Go regexp (RE2) syntax for the `regex` crate.
//!
//! Both match in linear time and have nearly the same syntax; `translate` handles the differences. In Go, `\d`, `\w`,
//! `\s` and `\b` are ASCII-only, and `\Q…\E` quotes. `\<` and `\>` are literals, as are a brace that is not a
//! repetition and, in a class, `[`, `&&`, `--` and `~~`. Octal escapes are not supported.

use regex::{Regex, RegexBuilder};

/// An invalid pattern, with the message that Kubernetes gives.
#[derive(Debug, thiserror::Error)]
pub enum RegexError {
    /// Not a `source`, whose full text would quote the translated pattern.
    #[error("error parsing regexp: {}", summarize(.0))]
    Compile(regex::Error),
    #[error("error parsing regexp: invalid escape sequence: `{part}`")]
    InvalidEscape { part: String },
    #[error("error parsing regexp: invalid repeat count: `{part}`")]
    InvalidRepeatCount { part: String },
    #[error("error parsing regexp: invalid nested repetition operator: `{part}`")]
    NestedRepetition { part: String },
}

fn summarize(error: &regex::Error) -> String {
    let text = error.to_string();
    let last = text.lines().last().unwrap_or_default();
    last.strip_prefix("error: ").unwrap_or(last).to_owned()
}

/// Compiles a pattern, limiting its compiled size to `bytes_max`.
pub fn compile(pattern: &str, bytes_max: usize) -> Result<Regex, RegexError> {
    RegexBuilder::new(&translate(pattern))
        .size_limit(bytes_max)
        .build()
        .map_err(RegexError::Compile)
}

/// Rejects syntax that `compile` accepts but Go does not: repeat counts above 1000, nested repetition, and `\u`
/// escapes.
pub fn check_syntax(pattern: &str) -> Result<(), RegexError> {
    // After `translate`, every literal brace and bracket is escaped.
    let pattern = translate(pattern);
    let (mut rest, mut class_depth, mut previous_repetition) = (pattern.as_str(), 0_usize, "");
    while let Some(ch) = rest.chars().next() {
        let mut len = ch.len_utf8();
        let mut is_repetition = false;
        match ch {
            '\\' if rest[1..].starts_with(['u', 'U']) => {
                return Err(RegexError::InvalidEscape { part: rest[..2].to_owned() });
            }
            '\\' if ["p{", "P{", "x{"].iter().any(|it| rest[1..].starts_with(it)) => {
                len = rest.find('}').map_or(rest.len(), |end| end + 1);
            }
            '\\' => len += rest[1..].chars().next().map_or(0, char::len_utf8),
            '[' => class_depth += 1,
            ']' => class_depth = class_depth.saturating_sub(1),
            '*' | '+' | '?' | '{' if class_depth == 0 => {
                len = repetition_len(rest).unwrap_or(1);
                let mut counts = rest[..len].split(['{', ',', '}']).filter(|it| !it.is_empty());
                if ch == '{' && counts.any(|it| !it.parse::<u16>().is_ok_and(|it| it <= 1000)) {
                    return Err(RegexError::InvalidRepeatCount { part: rest[..len].to_owned() });
                }
                if !previous_repetition.is_empty() {
                    let part = format!("{previous_repetition}{}", &rest[..len]);
                    return Err(RegexError::NestedRepetition { part });
                }
                len += usize::from(rest[len..].starts_with('?')); // A trailing `?` makes the repetition non-greedy.
                is_repetition = true;
            }
            _ => {}
        }
        previous_repetition = if is_repetition { &rest[..len] } else { "" };
        rest = &rest[len..];
    }
    Ok(())
}

fn translate(pattern: &str) -> String {
    let mut out = String::with_capacity(pattern.len() + 8);
    let (mut rest, mut in_class) = (pattern, false);
    while let Some(ch) = rest.chars().next() {
        let after = &rest[ch.len_utf8()..];
        rest = match ch {
            '\\' => translate_escape(&mut out, after, in_class),
            '[' if in_class => translate_bracket_in_class(&mut out, after),
            '[' => {
                in_class = true;
                translate_class_start(&mut out, after)
            }
            ']' if in_class => {
                in_class = false;
                copy(&mut out, rest, 1)
            }
            '&' | '~' if in_class => push_escaped(&mut out, ch, after),
            '-' if in_class && after.starts_with('-') => push_escaped(&mut out, ch, after),
            '{' if !in_class => match repetition_len(rest) {
                Some(len) => copy(&mut out, rest, len),
                None => push_escaped(&mut out, ch, after),
            },
            '}' if !in_class => push_escaped(&mut out, ch, after),
            _ => copy(&mut out, rest, ch.len_utf8()),
        };
    }
    out
}

/// Copies the first `len` bytes unchanged and returns the rest.
fn copy<'a>(out: &mut String, text: &'a str, len: usize) -> &'a str {
    let (part, after) = text.split_at(len);
    out.push_str(part);
    after
}

fn push_escaped<'a>(out: &mut String, ch: char, after: &'a str) -> &'a str {
    out.push('\\');
    out.push(ch);
    after
}

/// Translates the text after a backslash.
fn translate_escape<'a>(out: &mut String, text: &'a str, in_class: bool) -> &'a str {
    let Some(ch) = text.chars().next() else {
        out.push('\\');
        return text;
    };
    let after = &text[ch.len_utf8()..];
    // Each class ends with a range, so that a following dash is a literal: `[\w-.]`.
    let class = match ch {
        'd' | 'D' => "0-9",
        'w' | 'W' => "_0-9A-Za-z",
        's' | 'S' => r" \t\n\f-\r",
        'b' | 'B' if !in_class => {
            out.push_str(if ch == 'b' { r"(?-u:\b)" } else { r"(?-u:\B)" });
            return after;
        }
        'Q' if !in_class => {
            let (quoted, after) = after.split_once(r"\E").unwrap_or((after, ""));
            out.push_str(&regex::escape(quoted));
            return after;
        }
        '<' | '>' => {
            out.push(ch);
            return after;
        }
        _ => {
            out.push('\\');
            // Copy `\p{Greek}` and `\x{10FFFF}` whole, so that their braces are not read as repetitions.
            let braced = after.strip_prefix('{').filter(|_| matches!(ch, 'p' | 'P' | 'x'));
            let braced = braced.map(|it| it.find('}').map_or(after.len(), |index| index + 2));
            return copy(out, text, ch.len_utf8() + braced.unwrap_or(0));
        }
    };
    match (ch.is_ascii_uppercase(), in_class) {
        (true, _) => out.push_str(&format!("[^{class}]")),
        (false, true) => out.push_str(class),
        (false, false) => out.push_str(&format!("[{class}]")),
    }
    after
}

/// Translates the start of a class, in which a leading `]` is a literal.
fn translate_class_start<'a>(out: &mut String, after: &'a str) -> &'a str {
    out.push('[');
    let after = match after.strip_prefix('^') {
        Some(after) => {
            out.push('^');
            after
        }
        None => after,
    };
    match after.strip_prefix(']') {
        Some(after) => push_escaped(out, ']', after),
        None => after,
    }
}

/// Translates a `[` inside a class: a POSIX class such as `[:alpha:]`, or a literal.
fn translate_bracket_in_class<'a>(out: &mut String, after: &'a str) -> &'a str {
    let name_len = |name: &str| {
        let len = name.find(|it: char| !it.is_ascii_lowercase() && it != '^')?;
        name[len..].starts_with(":]").then_some(len)
    };
    match after.strip_prefix(':').and_then(name_len) {
        Some(len) => {
            out.push('[');
            copy(out, after, len + 3)
        }
        None => push_escaped(out, '[', after),
    }
}

/// The length of a leading `{2}`, `{2,}` or `{2,5}`.
fn repetition_len(text: &str) -> Option<usize> {
    // Scan only digits and commas, to stay linear on a pattern of a million braces.
    let after = text.strip_prefix('{')?;
    let end = 1 + after.find(|it: char| !it.is_ascii_digit() && it != ',')?;
    if !text[end..].starts_with('}') {
        return None;
    }
    let (min, max) = text[1..end].split_once(',').unwrap_or((&text[1..end], ""));
    let is_count = |it: &str| it.bytes().all(|it| it.is_ascii_digit());
    (!min.is_empty() && is_count(min) && is_count(max)).then_some(end + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_as_in_go() {
        for (pattern, good, bad) in [
            (r"^\d+$", "12", "١٢"),
            (r"^[\w-]+$", "a-b_1", "é"),
            (r"^\S+$", "é", "a b"),
            (r"^[\w-.]+$", "a-b.1", "a/b"),
            (r"^[\s-x]+$", "- x", "a"),
            (r"\bx\b", "éx", "ax"),
            (r"^[^[]+$", "a]", "a["),
            ("^[]a]+$", "]a", "b"),
            ("^[&&~~]+$", "&~", "a"),
            ("^[[:alpha:]_]+$", "a_", "1"),
            (r"^${a}$|^x{2}$", "xx", "x"),
            (r"^\${[a-z]+}$", "${a}", "$a"),
            (r"^a{,2}$", "a{,2}", "aa"),
            (r"^\Qa.b\E$", "a.b", "axb"),
            (r"^\<b\>$", "<b>", "b"),
            (r"^\p{Greek}\x{62}$", "αb", "ab"),
            ("^.{0,3}$", "äöü", "äöüß"),
            ("^[^]]+$", "abc", "]"),
        ] {
            let compiled = compile(pattern, 1 << 20).expect(pattern);
            assert!(check_syntax(pattern).is_ok(), "{pattern:?}");
            assert!(compiled.is_match(good), "{pattern:?} {good}");
            assert!(!compiled.is_match(bad), "{pattern:?} {bad}");
        }
        for (pattern, is_valid_in_go) in [
            ("a{1001}", false),
            ("a{2,1001}", false),
            ("a**", false),
            ("a{2}{3}", false),
            ("a+??", false),
            (r"\u0041", false),
            (r"(?i)a{1000}b+?(?:c*)*[*+]\*+\\u\x{1001}+", true),
        ] {
            assert_eq!(check_syntax(pattern).is_ok(), is_valid_in_go, "{pattern}");
        }
        for invalid in ["(", "[a", "a{100000}{100000}", "(?=a)", "\\"] {
            assert!(compile(invalid, 1 << 20).is_err(), "{invalid}");
        }
    }
}
