//! Parses a saved trace, which may be truncated or hand-edited. Invalid lines are reported but are not fatal.

use super::line::TraceLine;

/// Maximum number of invalid lines reported. Further ones are only counted.
const INVALID_LINES_MAX: usize = 10;

/// A parsed trace.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ParsedTrace {
    /// In file order.
    pub lines: Vec<TraceLine>,
    /// The number of lines that the simulation left out of the trace.
    pub n_omitted: u64,
    /// `None` if the trace is truncated.
    pub hash: Option<u64>,
    /// The first invalid lines.
    pub invalid: Vec<InvalidLine>,
    pub n_invalid: usize,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("line {line_number}: {reason}")]
pub struct InvalidLine {
    /// The 1-based line number.
    pub line_number: usize,
    pub reason: &'static str,
}

impl ParsedTrace {
    pub fn parse(text: &str) -> Self {
        let mut parsed = Self::default();
        for (index, line) in text.lines().enumerate() {
            if let Err(reason) = parsed.parse_line(line) {
                parsed.n_invalid += 1;
                if parsed.invalid.len() < INVALID_LINES_MAX {
                    parsed.invalid.push(InvalidLine { line_number: index + 1, reason });
                }
            }
        }
        parsed
    }

    fn parse_line(&mut self, line: &str) -> Result<(), &'static str> {
        if let Some(hash) = line.strip_prefix("hash ") {
            self.hash = Some(u64::from_str_radix(hash, 16).map_err(|_| "the hash is malformed")?);
        } else if let Some(omitted) =
            line.strip_prefix("omitted ").or(line.strip_prefix("left off "))
        {
            // Older versions wrote `left off`.
            let number = omitted.strip_suffix(" lines").and_then(|it| it.parse().ok());
            self.n_omitted = number.ok_or("the number of omitted lines is malformed")?;
        } else if !line.trim().is_empty() {
            self.lines.push(line.parse()?);
        }
        Ok(())
    }
}
