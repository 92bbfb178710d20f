//! Compile and evaluation errors, with cel-go's messages.

use std::fmt;

use crate::declaration::Type;
use crate::limits::ISSUES_MAX;

/// One compile error. Lines and columns start at 1.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CompileIssue {
    pub line: usize,
    pub column: usize,
    pub message: String,
}

/// All compile errors of an expression. Displayed as in cel-go: each with its source line and a caret under the column.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CompileError {
    pub issues: Vec<CompileIssue>,
    source: String,
}

/// A compile error with its byte offset in the source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SourceError {
    pub(crate) offset: usize,
    pub(crate) message: String,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EvaluateError {
    /// This evaluation exceeded the per-expression cost limit (`EVALUATION_COST_MAX`).
    #[error("operation cancelled: actual cost limit exceeded")]
    CostLimitExceeded,
    /// The caller's budget is exhausted, by this evaluation or earlier ones.
    #[error("CEL cost budget exhausted")]
    BudgetExhausted,
    #[error("a value has more than {len_max} characters or elements")]
    TooLarge { len_max: usize },
    /// An error in the expression itself, such as `no such key: x` or `division by zero`.
    #[error("{0}")]
    Failed(String),
}

/// Why the expression of a policy, a match condition or a configuration file is rejected, in Kubernetes' words.
#[derive(Debug, Clone, thiserror::Error)]
pub enum InvalidExpressionError {
    #[error("compilation failed: {0}")]
    Compile(#[from] CompileError),
    #[error("must evaluate to bool")]
    NotBool,
    #[error("must evaluate to {expected} but got {actual}")]
    WrongType { expected: &'static str, actual: Type },
}

/// A failed evaluation with the text of its expression, in Kubernetes' words.
#[derive(Debug, thiserror::Error)]
#[error("expression '{expression}' resulted in error: {source}")]
pub struct ExpressionError {
    pub expression: String,
    pub source: EvaluateError,
}

impl EvaluateError {
    pub(crate) fn failed(message: impl Into<String>) -> Self {
        EvaluateError::Failed(message.into())
    }

    pub(crate) fn no_overload() -> Self {
        Self::failed("no such overload")
    }

    /// Whether the error aborts the evaluation. `||` and `&&` may still ignore other errors.
    pub(crate) fn is_fatal(&self) -> bool {
        !matches!(self, EvaluateError::Failed(_))
    }
}

impl SourceError {
    pub(crate) fn new(offset: usize, message: impl Into<String>) -> Self {
        Self { offset, message: message.into() }
    }
}

impl CompileError {
    pub(crate) fn new(source: &str, errors: Vec<SourceError>) -> Self {
        let issues =
            errors.into_iter().take(ISSUES_MAX).map(|it| locate_error(source, it)).collect();
        // An oversized source is rejected before parsing and need not be kept.
        let keep_source = source.len() <= crate::limits::SOURCE_BYTES_MAX;
        Self { issues, source: if keep_source { source.to_owned() } else { String::new() } }
    }
}

fn locate_error(source: &str, error: SourceError) -> CompileIssue {
    let preceding_text = source.get(..error.offset).unwrap_or(source);
    let line_start = preceding_text.rfind('\n').map_or(0, |it| it + 1);
    CompileIssue {
        line: preceding_text.matches('\n').count() + 1,
        column: preceding_text[line_start..].chars().count() + 1,
        message: error.message,
    }
}

impl fmt::Display for CompileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, issue) in self.issues.iter().enumerate() {
            if index > 0 {
                f.write_str("\n")?;
            }
            write!(f, "ERROR: <input>:{}:{}: {}", issue.line, issue.column, issue.message)?;
            if let Some(line) = self.source.split('\n').nth(issue.line - 1) {
                let padding = ".".repeat(issue.column - 1);
                write!(f, "\n | {}\n | {padding}^", line.replace('\t', " "))?;
            }
        }
        Ok(())
    }
}

impl std::error::Error for CompileError {}
