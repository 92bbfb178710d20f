//! Field selectors, such as `spec.nodeName=n1,status.phase!=Failed`.
//!
//! A kind's registry entry lists its selectable fields. Every kind supports `metadata.name`, and most support
//! `metadata.namespace`. The only operators are `=`, `==` and `!=`. An unknown field is rejected with upstream's
//! message, never ignored.

use kactor_json::Value;

use crate::descriptor::Kind;
use crate::field_error::quote;
use crate::status::Status;

pub use crate::descriptor::SelectableField;

const SELECTOR_BYTES_MAX: usize = 64 * 1024;

const NAME: SelectableField = SelectableField::text(&["metadata.name"]);
const NAMESPACE: SelectableField = SelectableField::text(&["metadata.namespace"]);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FieldOperator {
    Equal,
    NotEqual,
}

#[derive(Debug, Clone)]
pub struct FieldRequirement {
    field: SelectableField,
    pub operator: FieldOperator,
    pub value: String,
}

impl FieldRequirement {
    pub fn label(&self) -> &'static str {
        self.field.label
    }
}

/// All requirements must match. An empty selector matches everything.
#[derive(Debug, Clone, Default)]
pub struct FieldSelector {
    pub requirements: Vec<FieldRequirement>,
}

impl FieldSelector {
    pub fn parse(kind: &Kind, text: &str) -> Result<FieldSelector, Status> {
        if text.len() > SELECTOR_BYTES_MAX {
            return Err(Status::bad_request("the field selector is too long"));
        }
        let mut requirements = Vec::new();
        for term in split_unescaped(text) {
            if term.is_empty() {
                continue;
            }
            let (label, operator, value) = split_at_operator(term).ok_or_else(|| {
                Status::bad_request(format!(
                    "invalid selector: '{text}'; can't understand '{term}'"
                ))
            })?;
            let value = unescape(value).ok_or_else(|| {
                Status::bad_request(format!("invalid field selector: invalid escape in '{value}'"))
            })?;
            requirements.push(FieldRequirement {
                field: find_field(kind, label)?,
                operator,
                value,
            });
        }
        Ok(FieldSelector { requirements })
    }

    pub fn matches(&self, object: &Value) -> bool {
        self.requirements.iter().all(|it| {
            let equal = it.field.value(object) == it.value;
            equal == (it.operator == FieldOperator::Equal)
        })
    }

    pub fn is_everything(&self) -> bool {
        self.requirements.is_empty()
    }

    /// The value that `label` is required to equal, if any. This lets a list by name read a single key.
    pub fn required_value(&self, label: &str) -> Option<&str> {
        self.requirements
            .iter()
            .find(|it| it.label() == label && it.operator == FieldOperator::Equal)
            .map(|it| it.value.as_str())
    }
}

fn find_field(kind: &Kind, label: &str) -> Result<SelectableField, Status> {
    let is_pod = kind.group.is_empty() && kind.resource == "pods";
    let label = if is_pod && label == "spec.host" { "spec.nodeName" } else { label };
    // A cluster-scoped built-in kind that has its own selectable fields does not accept `metadata.namespace`.
    let accepts_namespace =
        kind.is_namespaced() || kind.selectable_fields.is_empty() || kind.custom.is_some();
    std::iter::once(&NAME)
        .chain(accepts_namespace.then_some(&NAMESPACE))
        .chain(kind.selectable_fields)
        .find(|it| it.label == label)
        .copied()
        .ok_or_else(|| {
            Status::bad_request(match kind.selectable_fields {
                [] if kind.custom.is_none() => format!(
                    "{} is not a known field selector: only \"metadata.name\", \"metadata.namespace\"",
                    quote(label)
                ),
                _ => format!("field label not supported: {label}"),
            })
        })
}

/// Splits at unescaped commas.
fn split_unescaped(text: &str) -> Vec<&str> {
    let (mut parts, mut start, mut escaped) = (Vec::new(), 0, false);
    for (index, it) in text.char_indices() {
        match it {
            _ if escaped => escaped = false,
            '\\' => escaped = true,
            ',' => {
                parts.push(&text[start..index]);
                start = index + 1;
            }
            _ => {}
        }
    }
    parts.push(&text[start..]);
    parts
}

fn split_at_operator(term: &str) -> Option<(&str, FieldOperator, &str)> {
    let index = term.find(['=', '!'])?;
    let (label, rest) = term.split_at(index);
    for (sign, operator) in
        [("!=", FieldOperator::NotEqual), ("==", FieldOperator::Equal), ("=", FieldOperator::Equal)]
    {
        if let Some(value) = rest.strip_prefix(sign) {
            return Some((label, operator, value));
        }
    }
    None
}

/// Unescapes `\\`, `\,` and `\=`. Rejects any other escape, and an unescaped `=` or `,`.
fn unescape(value: &str) -> Option<String> {
    let mut unescaped = String::with_capacity(value.len());
    let mut chars = value.chars();
    while let Some(it) = chars.next() {
        match it {
            '\\' => match chars.next() {
                Some(it @ ('\\' | ',' | '=')) => unescaped.push(it),
                _ => return None,
            },
            '=' | ',' => return None,
            it => unescaped.push(it),
        }
    }
    Some(unescaped)
}

#[cfg(test)]
mod tests;
