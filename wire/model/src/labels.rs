//! Label selectors, both as query strings (`app=web,tier in (a,b),!old`) and as `LabelSelector` objects.
//!
//! Both forms parse to a list of requirements, all of which must match. Syntax, operator precedence and the printed
//! form follow apimachinery's pkg/labels. An absent `LabelSelector` matches nothing, and an empty one matches
//! everything.

use std::collections::BTreeMap;
use std::fmt;

use kactor_json::Value;

use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::names;

/// Maximum length of a selector string, and maximum number of requirements in it.
const SELECTOR_BYTES_MAX: usize = 64 * 1024;
const REQUIREMENTS_MAX: usize = 1024;

/// Labels or annotations, sorted by key.
pub type Labels = BTreeMap<String, String>;

/// Labels that a requirement can be matched against, parsed or as JSON.
pub trait LabelSet {
    fn label(&self, key: &str) -> Option<&str>;
}

impl LabelSet for Labels {
    fn label(&self, key: &str) -> Option<&str> {
        self.get(key).map(String::as_str)
    }
}

impl LabelSet for Value {
    fn label(&self, key: &str) -> Option<&str> {
        self.get(key)?.as_str()
    }
}

impl<T: LabelSet> LabelSet for &T {
    fn label(&self, key: &str) -> Option<&str> {
        T::label(self, key)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operator {
    Equals,
    DoubleEquals,
    NotEquals,
    In,
    NotIn,
    Exists,
    NotExists,
    GreaterThan,
    LessThan,
}

impl Operator {
    /// Parses the `operator` of an entry of `matchExpressions`. Only node selectors may use `Gt` and `Lt`.
    fn from_name(name: &str) -> Option<Self> {
        match name {
            "In" => Some(Self::In),
            "NotIn" => Some(Self::NotIn),
            "Exists" => Some(Self::Exists),
            "DoesNotExist" => Some(Self::NotExists),
            "Gt" => Some(Self::GreaterThan),
            "Lt" => Some(Self::LessThan),
            _ => None,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Requirement {
    pub key: String,
    pub operator: Operator,
    /// Sorted and deduplicated.
    pub values: Vec<String>,
}

/// A conjunction of requirements, or a selector that matches nothing.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum LabelSelector {
    #[default]
    Nothing,
    /// An empty list matches everything.
    All(Vec<Requirement>),
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SelectorError {
    #[error("unable to parse requirement: {0}")]
    Requirement(String),
    #[error("found '{found}', expected: {expected}")]
    Syntax { found: String, expected: &'static str },
    #[error(
        "the selector is longer than {SELECTOR_BYTES_MAX} bytes or has more than {REQUIREMENTS_MAX} \
             requirements"
    )]
    TooLong,
}

impl LabelSelector {
    pub const EVERYTHING: LabelSelector = LabelSelector::All(Vec::new());

    /// Parses the query form. An empty string matches everything.
    pub fn parse(text: &str) -> Result<LabelSelector, SelectorError> {
        if text.len() > SELECTOR_BYTES_MAX {
            return Err(SelectorError::TooLong);
        }
        parse::SelectorParser::new(text).parse_selector().map(LabelSelector::All)
    }

    /// Converts a `LabelSelector` object; `Null` matches nothing. Use `validate` for detailed errors.
    pub fn from_object(selector: &Value) -> Result<LabelSelector, SelectorError> {
        if selector.is_null() {
            return Ok(LabelSelector::Nothing);
        }
        let mut requirements: Vec<Requirement> = json::entries(selector, "matchLabels")
            .map(|(key, value)| {
                let value = value.as_str().unwrap_or("").to_owned();
                Requirement::new(key, Operator::Equals, vec![value])
            })
            .collect();
        for expression in json::list(selector, "matchExpressions") {
            let name = json::text(expression, "operator");
            if let None | Some(Operator::GreaterThan | Operator::LessThan) =
                Operator::from_name(name)
            {
                let detail = format!("\"{name}\" is not a valid label selector operator");
                return Err(SelectorError::Requirement(detail));
            }
            requirements.push(Requirement::from_json(expression));
        }
        Ok(LabelSelector::All(requirements))
    }

    /// Converts a plain label map, as used by Services and node selectors. An empty map matches everything.
    pub fn from_map(labels: &Value) -> LabelSelector {
        LabelSelector::All(
            json::entries(labels, "")
                .map(|(key, value)| {
                    let value = value.as_str().unwrap_or("").to_owned();
                    Requirement::new(key, Operator::Equals, vec![value])
                })
                .collect(),
        )
    }

    /// `labels` is an object's `metadata.labels`, or `Null`.
    pub fn matches(&self, labels: &Value) -> bool {
        match self {
            LabelSelector::Nothing => false,
            LabelSelector::All(requirements) => requirements.iter().all(|it| it.matches(labels)),
        }
    }

    pub fn is_everything(&self) -> bool {
        matches!(self, LabelSelector::All(it) if it.is_empty())
    }

    pub fn requirements(&self) -> &[Requirement] {
        match self {
            LabelSelector::Nothing => &[],
            LabelSelector::All(it) => it,
        }
    }
}

impl Requirement {
    pub fn new(key: &str, operator: Operator, mut values: Vec<String>) -> Self {
        values.sort();
        values.dedup();
        Self { key: key.to_owned(), operator, values }
    }

    /// Parses an entry of `matchExpressions` or `matchFields`. With an unknown operator it matches nothing.
    pub fn parse(expression: &serde_json::Value) -> Self {
        Self::from_json(&expression.into())
    }

    /// Like `parse`, whose argument type is part of the scheduler plugin API.
    pub fn from_json(expression: &Value) -> Self {
        let key = json::text(expression, "key");
        match Operator::from_name(json::text(expression, "operator")) {
            Some(operator) => Self::new(key, operator, json::texts(expression, "values")),
            None => Self::new(key, Operator::In, Vec::new()),
        }
    }

    pub fn key(&self) -> &str {
        &self.key
    }

    /// Returns the value if the requirement is `In` with exactly one value.
    pub fn only_value(&self) -> Option<&str> {
        match (self.operator, self.values.as_slice()) {
            (Operator::In, [value]) => Some(value.as_str()),
            _ => None,
        }
    }

    pub fn matches(&self, labels: &impl LabelSet) -> bool {
        self.accepts(labels.label(&self.key))
    }

    /// Whether a label with this value satisfies the requirement. `NotEquals` and `NotIn` accept an absent label.
    pub fn accepts(&self, value: Option<&str>) -> bool {
        let is_listed = |it: &str| self.values.iter().any(|value| value == it);
        match self.operator {
            Operator::Equals | Operator::DoubleEquals | Operator::In => {
                value.is_some_and(is_listed)
            }
            Operator::NotEquals | Operator::NotIn => !value.is_some_and(is_listed),
            Operator::Exists => value.is_some(),
            Operator::NotExists => value.is_none(),
            Operator::GreaterThan => self.parse_operands(value).is_some_and(|(a, b)| a > b),
            Operator::LessThan => self.parse_operands(value).is_some_and(|(a, b)| a < b),
        }
    }

    /// Parses the label value and the bound as integers. Returns `None` if either is not an integer.
    fn parse_operands(&self, value: Option<&str>) -> Option<(i64, i64)> {
        Some((value?.parse().ok()?, self.values.first()?.parse().ok()?))
    }
}

impl fmt::Display for Requirement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (key, values) = (&self.key, self.values.join(","));
        match self.operator {
            Operator::Equals => write!(f, "{key}={values}"),
            Operator::DoubleEquals => write!(f, "{key}=={values}"),
            Operator::NotEquals => write!(f, "{key}!={values}"),
            Operator::In => write!(f, "{key} in ({values})"),
            Operator::NotIn => write!(f, "{key} notin ({values})"),
            Operator::Exists => write!(f, "{key}"),
            Operator::NotExists => write!(f, "!{key}"),
            Operator::GreaterThan => write!(f, "{key}>{values}"),
            Operator::LessThan => write!(f, "{key}<{values}"),
        }
    }
}

/// Formats the query form, sorted by key. Parsing it yields the same selector.
impl fmt::Display for LabelSelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut terms: Vec<&Requirement> = self.requirements().iter().collect();
        terms.sort_by(|a, b| a.key.cmp(&b.key));
        for (index, term) in terms.iter().enumerate() {
            let comma = if index == 0 { "" } else { "," };
            write!(f, "{comma}{term}")?;
        }
        Ok(())
    }
}

/// Formats a `LabelSelector` object for tables: `app=web,tier in (a,b)`, or `<none>` if it matches nothing or
/// everything.
pub fn print_object(selector: &Value) -> String {
    match LabelSelector::from_object(selector) {
        Err(_) => "<error>".to_owned(),
        Ok(it) if it.requirements().is_empty() => "<none>".to_owned(),
        Ok(it) => it.to_string(),
    }
}

/// Validates a `LabelSelector` object, with upstream's messages.
pub fn validate(selector: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors =
        validate_labels(json::get(selector, "matchLabels"), &path.child("matchLabels"));
    for (index, expression) in json::list(selector, "matchExpressions").iter().enumerate() {
        let path = path.child("matchExpressions").index(index);
        let (key, operator) = (json::text(expression, "key"), json::text(expression, "operator"));
        let values = json::list(expression, "values");
        match operator {
            "In" | "NotIn" if values.is_empty() => errors.push(FieldError::required(
                path.child("values"),
                "must be specified when `operator` is 'In' or 'NotIn'",
            )),
            "Exists" | "DoesNotExist" if !values.is_empty() => errors.push(FieldError::forbidden(
                path.child("values"),
                "may not be specified when `operator` is 'Exists' or 'DoesNotExist'",
            )),
            "In" | "NotIn" | "Exists" | "DoesNotExist" => {}
            other => errors.push(FieldError::invalid(
                path.child("operator"),
                other,
                "not a valid selector operator",
            )),
        }
        for detail in names::qualified_name(key) {
            errors.push(FieldError::invalid(path.child("key"), key, detail));
        }
        for (index, value) in strings(values).into_iter().enumerate() {
            for detail in names::label_value(&value) {
                errors.push(FieldError::invalid(
                    path.child("values").index(index),
                    value.as_str(),
                    detail,
                ));
            }
        }
    }
    errors
}

/// Validates a map of labels.
pub fn validate_labels(labels: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for (key, value) in json::entries(labels, "") {
        for detail in names::qualified_name(key) {
            errors.push(FieldError::invalid(path.clone(), key, detail));
        }
        let value = value.as_str().unwrap_or("");
        for detail in names::label_value(value) {
            errors.push(FieldError::invalid(path.clone(), value, detail));
        }
    }
    errors
}

fn strings(values: &[Value]) -> Vec<String> {
    values.iter().filter_map(Value::as_str).map(str::to_owned).collect()
}

mod parse;

#[cfg(test)]
mod tests;
