//! Parser for label selector strings: comma-separated requirements of the form `key`, `!key`, `key op value` or `key in
//! (…)`.
//!
//! The scanner is hand-written, as upstream's, because identifiers may contain any byte that is not an operator. `in`
//! and `notin` are operators only when they follow a key, so they can also be used as keys.

use super::{Operator, REQUIREMENTS_MAX, Requirement, SelectorError};
use crate::field_error::quote;
use crate::names;

#[derive(Debug, Clone, PartialEq, Eq)]
enum SelectorToken {
    Identifier(String),
    Open,
    Close,
    Comma,
    Not,
    Compare(Operator),
    End,
}

impl SelectorToken {
    fn text(&self) -> String {
        match self {
            SelectorToken::Identifier(it) => it.clone(),
            SelectorToken::Open => "(".to_owned(),
            SelectorToken::Close => ")".to_owned(),
            SelectorToken::Comma => ",".to_owned(),
            SelectorToken::Not => "!".to_owned(),
            SelectorToken::Compare(it) => match it {
                Operator::DoubleEquals => "==",
                Operator::NotEquals => "!=",
                Operator::GreaterThan => ">",
                Operator::LessThan => "<",
                _ => "=",
            }
            .to_owned(),
            SelectorToken::End => String::new(),
        }
    }
}

pub(super) struct SelectorParser {
    tokens: Vec<SelectorToken>,
    position: usize,
}

impl SelectorParser {
    pub(super) fn new(text: &str) -> Self {
        Self { tokens: scan(text), position: 0 }
    }

    pub(super) fn parse_selector(mut self) -> Result<Vec<Requirement>, SelectorError> {
        let mut requirements = Vec::new();
        if *self.peek() == SelectorToken::End {
            return Ok(requirements);
        }
        loop {
            if requirements.len() == REQUIREMENTS_MAX {
                return Err(SelectorError::TooLong);
            }
            requirements.push(self.parse_requirement()?);
            match self.next() {
                SelectorToken::End => return Ok(requirements),
                SelectorToken::Comma
                    if matches!(self.peek(), SelectorToken::Identifier(_) | SelectorToken::Not) => {
                }
                SelectorToken::Comma => {
                    return Err(syntax_error(&self.next(), "identifier after ','"));
                }
                other => return Err(syntax_error(&other, "',' or 'end of string'")),
            }
        }
    }

    fn parse_requirement(&mut self) -> Result<Requirement, SelectorError> {
        let negated = *self.peek() == SelectorToken::Not;
        if negated {
            self.next();
        }
        let key = match self.next() {
            SelectorToken::Identifier(it) => it,
            other => {
                return Err(requirement_error(&syntax_error(
                    &other,
                    "!, identifier, or 'end of string'",
                )));
            }
        };
        if let Some(detail) = names::qualified_name(&key).first() {
            return Err(invalid_value("key", &key, detail));
        }
        let is_complete = matches!(self.peek(), SelectorToken::Comma | SelectorToken::End);
        if negated || is_complete {
            let operator = match negated {
                true => Operator::NotExists,
                false => Operator::Exists,
            };
            return Ok(Requirement::new(&key, operator, Vec::new()));
        }
        let operator = match self.next() {
            SelectorToken::Compare(it) => it,
            SelectorToken::Identifier(it) if it == "in" => Operator::In,
            SelectorToken::Identifier(it) if it == "notin" => Operator::NotIn,
            other => {
                return Err(requirement_error(&syntax_error(
                    &other,
                    "in, notin, =, ==, !=, gt, lt or 'end of string'",
                )));
            }
        };
        let values = match operator {
            Operator::In | Operator::NotIn => self.parse_value_set()?,
            _ => vec![self.parse_value()],
        };
        check_values(&key, operator, &values)?;
        Ok(Requirement::new(&key, operator, values))
    }

    /// Parses the value after `=`, which may be empty.
    fn parse_value(&mut self) -> String {
        match self.peek().clone() {
            SelectorToken::Identifier(it) => {
                self.next();
                it
            }
            _ => String::new(),
        }
    }

    /// Parses `(a,b)`. An omitted item is the empty value.
    fn parse_value_set(&mut self) -> Result<Vec<String>, SelectorError> {
        match self.next() {
            SelectorToken::Open => {}
            other => return Err(requirement_error(&syntax_error(&other, "'('"))),
        }
        let mut values = vec![self.parse_value()];
        loop {
            match self.next() {
                SelectorToken::Close => return Ok(values),
                SelectorToken::Comma => values.push(self.parse_value()),
                other => {
                    return Err(requirement_error(&syntax_error(&other, "',', ')' or identifier")));
                }
            }
        }
    }

    fn peek(&self) -> &SelectorToken {
        self.tokens.get(self.position).unwrap_or(&SelectorToken::End)
    }

    fn next(&mut self) -> SelectorToken {
        let token = self.peek().clone();
        self.position += 1;
        token
    }
}

fn syntax_error(found: &SelectorToken, expected: &'static str) -> SelectorError {
    SelectorError::Syntax { found: found.text(), expected }
}

fn requirement_error(cause: &SelectorError) -> SelectorError {
    SelectorError::Requirement(cause.to_string())
}

fn invalid_value(field: &str, value: &str, detail: &str) -> SelectorError {
    SelectorError::Requirement(format!("{field}: Invalid value: {}: {detail}", quote(value)))
}

fn check_values(key: &str, operator: Operator, values: &[String]) -> Result<(), SelectorError> {
    for (index, value) in values.iter().enumerate() {
        let field = format!("values[{index}][{key}]");
        if matches!(operator, Operator::GreaterThan | Operator::LessThan)
            && value.parse::<i64>().is_err()
        {
            let detail = "for 'Gt', 'Lt' operators, the value must be an integer";
            return Err(invalid_value(&format!("values[{index}]"), value, detail));
        }
        if let Some(detail) = names::label_value(value).first() {
            return Err(invalid_value(&field, value, detail));
        }
    }
    Ok(())
}

fn scan(text: &str) -> Vec<SelectorToken> {
    let mut tokens = Vec::new();
    let mut rest = text.trim_start();
    while let Some(first) = rest.chars().next() {
        let (token, len) = match first {
            '(' => (SelectorToken::Open, 1),
            ')' => (SelectorToken::Close, 1),
            ',' => (SelectorToken::Comma, 1),
            '>' => (SelectorToken::Compare(Operator::GreaterThan), 1),
            '<' => (SelectorToken::Compare(Operator::LessThan), 1),
            '=' if rest.starts_with("==") => (SelectorToken::Compare(Operator::DoubleEquals), 2),
            '=' => (SelectorToken::Compare(Operator::Equals), 1),
            '!' if rest.starts_with("!=") => (SelectorToken::Compare(Operator::NotEquals), 2),
            '!' => (SelectorToken::Not, 1),
            _ => {
                let end = rest
                    .find(|it: char| it.is_whitespace() || "()=!,<>".contains(it))
                    .unwrap_or(rest.len());
                (SelectorToken::Identifier(rest[..end].to_owned()), end)
            }
        };
        tokens.push(token);
        rest = rest[len..].trim_start();
    }
    tokens
}
