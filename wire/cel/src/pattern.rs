//! A compiled regex in a CEL expression.

use regex::Regex;

use crate::error::EvaluateError;
use crate::limits::PATTERN_BYTES_MAX;
use crate::re2;

/// A regex together with its source.
#[derive(Debug)]
pub struct CompiledRegex {
    text: String,
    regex: Regex,
}

impl CompiledRegex {
    pub(crate) fn new(text: &str) -> Result<CompiledRegex, EvaluateError> {
        let regex = re2::compile(text, PATTERN_BYTES_MAX)
            .map_err(|it| EvaluateError::Failed(it.to_string()))?;
        Ok(CompiledRegex { text: text.to_owned(), regex })
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.text
    }

    pub(crate) fn regex(&self) -> &Regex {
        &self.regex
    }
}
