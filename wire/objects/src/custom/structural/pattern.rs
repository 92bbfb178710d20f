//! The schema `pattern` keyword: Go regexp syntax, compiled by `kactor_cel::re2`.

use std::sync::OnceLock;

use kactor_cel::re2::{self, RegexError};
use regex::Regex;

/// Maximum size of a compiled pattern.
const COMPILED_BYTES_MAX: usize = 10 << 20;

/// A pattern that is compiled on first use, because a CRD can contain thousands.
#[derive(Debug)]
pub(super) struct SchemaPattern {
    pub text: String,
    /// The pattern's length with counted repetitions expanded. It estimates the worst-case cost of matching one byte.
    pub expanded_len: usize,
    compiled: OnceLock<Result<Regex, RegexError>>,
}

impl SchemaPattern {
    pub fn new(text: &str) -> Self {
        Self { text: text.to_owned(), expanded_len: expanded_len(text), compiled: OnceLock::new() }
    }

    /// Returns an error if the pattern itself is invalid.
    pub fn matches(&self, value: &str) -> Result<bool, &RegexError> {
        match self.compiled.get_or_init(|| compile(&self.text)) {
            Ok(regex) => Ok(regex.is_match(value)),
            Err(error) => Err(error),
        }
    }
}

/// Approximates the pattern's length with its counted repetitions written out: `(ab){3}` is as long as `ababab`.
fn expanded_len(pattern: &str) -> usize {
    let (mut outer_group_lens, mut total, mut last_atom_len) =
        (Vec::<usize>::new(), 0_usize, 0_usize);
    let mut chars = pattern.chars();
    while let Some(ch) = chars.next() {
        match ch {
            '(' => outer_group_lens.push(std::mem::take(&mut total)),
            ')' => {
                last_atom_len = total;
                total += outer_group_lens.pop().unwrap_or(0);
            }
            '{' => {
                let rest = chars.as_str();
                let after = rest.trim_start_matches(|it: char| it.is_ascii_digit() || it == ',');
                let counts = rest[..rest.len() - after.len()].split(',');
                let count = counts.filter_map(|it| it.parse::<u16>().ok()).max().unwrap_or(1);
                total += last_atom_len * usize::from(count.saturating_sub(1));
                chars = after.strip_prefix('}').unwrap_or(after).chars();
            }
            _ => {
                if ch == '\\' {
                    chars.next();
                }
                last_atom_len = 1;
                total += 1;
            }
        }
        total = total.min(COMPILED_BYTES_MAX); // Prevents overflow; a longer pattern does not compile.
    }
    total + outer_group_lens.iter().sum::<usize>()
}

/// Checks that the pattern is allowed in a new CRD.
pub(super) fn check(pattern: &str) -> Result<(), RegexError> {
    re2::check_syntax(pattern)?;
    compile(pattern).map(drop)
}

fn compile(pattern: &str) -> Result<Regex, RegexError> {
    re2::compile(pattern, COMPILED_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expands_counted_repetitions() {
        for (pattern, expected) in
            [("abc", 3), ("(ab){3}", 6), (r"x\d{1,63}", 64), ("(a{10}b){10}", 110), (r"\(a{", 2)]
        {
            assert_eq!(expanded_len(pattern), expected, "{pattern}");
        }
    }

    #[test]
    fn compiles_pattern_on_first_use() {
        assert_eq!(SchemaPattern::new(r"^\d+$").matches("12").ok(), Some(true));
        assert_eq!(
            SchemaPattern::new("a(").matches("a").unwrap_err().to_string(),
            "error parsing regexp: unclosed group"
        );
    }
}
