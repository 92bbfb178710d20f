//! Validates a value against its schema, with the messages of the kube-openapi validator.
//!
//! Errors in values that an update did not change are ignored at any depth (validation ratcheting), so that a stricter
//! schema does not block unrelated updates.

use std::collections::BTreeSet;

use kactor_json::{Map, Value};

use crate::field_error::{FieldError, FieldErrorKind, FieldPath, quote};

use super::budget::{
    BYTES_PER_STEP, STEPS_PER_NODE, WorkBudget, exhausted_error, steps_to_compare,
};
use super::correlate::OldElements;
use super::location::Location;
use super::node::{AdditionalProperties, JsonType, StructuralNode, ValueConstraints};
use super::numbers;

/// Maximum number of errors reported for one object.
const ERRORS_MAX: usize = 100;

/// The errors of a value, and the number of checks it passed. If no alternative of an `anyOf` or `oneOf` is valid, the
/// errors of the one that passed the most checks are reported.
#[derive(Debug, Default)]
pub(super) struct ValidationResult {
    pub errors: Vec<FieldError>,
    pub n_passed: u32,
}

impl ValidationResult {
    pub fn push(&mut self, error: FieldError) {
        if self.errors.len() < ERRORS_MAX && !self.errors.contains(&error) {
            self.errors.push(error);
        }
    }

    pub fn invalid(&mut self, location: &Location<'_>, value: impl Into<Value>, detail: String) {
        self.push(FieldError::invalid(location.path(), value, detail));
    }

    /// Adds an error that upstream does not attach to a field; the message contains the path.
    pub fn invalid_at_root(&mut self, location: &Location<'_>, detail: &str) {
        self.push(FieldError::invalid(location.start().clone(), "", detail));
    }

    fn type_mismatch(&mut self, location: &Location<'_>, expected: &str, actual: &str) {
        let detail = format!(
            "{} in body must be of type {expected}: {}",
            location.relative_path(),
            quote(actual)
        );
        self.push(FieldError::type_invalid(location.path(), actual, detail));
    }

    pub fn merge(&mut self, other: ValidationResult) {
        self.n_passed = self.n_passed.saturating_add(other.n_passed);
        other.errors.into_iter().for_each(|it| self.push(it));
    }
}

impl StructuralNode {
    pub(super) fn validate(
        &self,
        new: &Value,
        old: Option<&Value>,
        location: &Location<'_>,
        budget: &WorkBudget,
    ) -> Vec<FieldError> {
        let errors = self.validate_ratcheting(new, old, location, budget).errors;
        // Skipped checks count as passed, so the errors found so far may be wrong.
        if budget.is_exhausted() { vec![exhausted_error(location.start())] } else { errors }
    }

    fn validate_ratcheting(
        &self,
        new: &Value,
        old: Option<&Value>,
        location: &Location<'_>,
        budget: &WorkBudget,
    ) -> ValidationResult {
        let mut result = self.validate_value(new, old, location, budget);
        let may_ratchet = !result.errors.is_empty() && old.is_some();
        if may_ratchet && budget.charge(steps_to_compare(new)) && old == Some(new) {
            result.errors.clear();
        }
        result
    }

    /// Validates without ratcheting this value itself.
    pub(super) fn validate_value(
        &self,
        new: &Value,
        old: Option<&Value>,
        location: &Location<'_>,
        budget: &WorkBudget,
    ) -> ValidationResult {
        if budget.is_exhausted() || !budget.charge(self.steps_to_check(new)) {
            return ValidationResult::default();
        }
        let mut result =
            ValidationResult { n_passed: self.validator_count(new), ..ValidationResult::default() };
        match self.find_type_mismatch(new) {
            Some((expected, actual)) => result.type_mismatch(location, expected, actual),
            None => result.n_passed += u32::from(self.is_typed() || new.is_null()),
        }
        if let Some(combinators) = self.combinators.as_ref().filter(|_| !new.is_null()) {
            combinators.check(new, old, location, budget, &mut result);
        }
        match (new, &self.constraints) {
            (Value::String(text), Some(constraints)) => {
                constraints.check_string(text, location, &mut result)
            }
            (Value::Number(number), _) => numbers::check(self, number, location, &mut result),
            (Value::Array(items), _) => self.check_items(items, old, location, budget, &mut result),
            _ => {}
        }
        if let Some(constraints) = &self.constraints {
            constraints.check_enum(new, location, &mut result);
        }
        if let Value::Object(fields) = new {
            self.check_fields(fields, old, location, budget, &mut result);
        }
        budget.charge_errors(&result.errors);
        result
    }

    /// The cost of checking `value` against this node, without its children and its `allOf`, `anyOf`, `oneOf` and
    /// `not`.
    fn steps_to_check(&self, value: &Value) -> usize {
        let constraints = self.constraints.as_deref();
        let name_steps = |name: &str| 1 + name.len() / BYTES_PER_STEP;
        let content_steps = match value {
            Value::String(text) => {
                let pattern = constraints.and_then(|it| it.pattern.as_ref());
                let passes = 1 + pattern.map_or(0, |it| it.expanded_len);
                text.len().saturating_mul(passes) / BYTES_PER_STEP
            }
            Value::Object(fields) => {
                let required = constraints.into_iter().flat_map(|it| &it.required);
                let required: usize = required.map(|it| name_steps(it)).sum();
                let names: usize = fields
                    .keys()
                    .map(|it| it.as_str())
                    .chain(self.properties.keys().map(String::as_str))
                    .map(name_steps)
                    .sum();
                names + required * STEPS_PER_NODE
            }
            _ => 0,
        };
        let enum_steps: usize = match constraints.map(|it| it.enum_values.as_slice()) {
            None | Some([]) => 0,
            Some(values) => values.iter().chain([value]).map(steps_to_compare).sum(),
        };
        STEPS_PER_NODE + content_steps + enum_steps
    }

    /// The number of upstream's validators that apply to this value.
    fn validator_count(&self, value: &Value) -> u32 {
        let format = self.constraints.as_ref().and_then(|it| it.format.as_ref());
        u32::from(self.is_typed())
            + match value {
                Value::Null => return 0,
                Value::Bool(_) => 4,
                Value::String(_) => 5 + u32::from(format.is_some()),
                Value::Object(_) => 5,
                Value::Number(_) | Value::Array(_) => 6,
            }
    }

    fn is_typed(&self) -> bool {
        let has_format = self.constraints.as_ref().is_some_and(|it| it.format.is_some());
        self.json_type.is_some() || self.int_or_string || has_format
    }

    fn accepts_type(&self, json_type: JsonType) -> bool {
        match self.int_or_string {
            true => matches!(json_type, JsonType::Integer | JsonType::String),
            false => self.json_type == Some(json_type),
        }
    }

    fn type_names(&self) -> &'static str {
        match self.int_or_string {
            true => "integer,string",
            false => self.json_type.map_or("", JsonType::as_str),
        }
    }

    /// Returns the expected type (or format) and the actual one, if they do not match.
    fn find_type_mismatch(&self, value: &Value) -> Option<(&str, &'static str)> {
        let type_names = self.type_names();
        let (actual, format) = match value {
            Value::Null => {
                return (!type_names.is_empty() && !self.nullable).then_some((type_names, "null"));
            }
            Value::Bool(_) => (JsonType::Boolean, ""),
            Value::Number(it) if it.is_i64() => (JsonType::Integer, "int64"),
            Value::Number(_) => (JsonType::Number, "float64"),
            Value::String(_) => (JsonType::String, ""),
            Value::Array(_) => (JsonType::Array, ""),
            Value::Object(_) => (JsonType::Object, ""),
        };
        let is_integral = || value.as_f64().is_some_and(numbers::is_nearly_integer);
        let is_accepted = match actual {
            JsonType::Integer => self.accepts_type(actual) || self.accepts_type(JsonType::Number),
            JsonType::Number => {
                self.accepts_type(actual) || (self.accepts_type(JsonType::Integer) && is_integral())
            }
            _ => self.accepts_type(actual),
        };
        if is_accepted {
            return None;
        }
        // The format of a string is checked elsewhere. For other values, the error names the format instead of the
        // type.
        let is_string_or_array = matches!(actual, JsonType::String | JsonType::Array);
        let expected = self.constraints.as_ref().and_then(|it| it.format.as_ref());
        match expected.filter(|it| !is_string_or_array && it.name != format) {
            Some(expected) => Some((&expected.name, format)),
            None => (!type_names.is_empty()).then_some((type_names, actual.as_str())),
        }
    }

    fn check_items(
        &self,
        items: &[Value],
        old: Option<&Value>,
        location: &Location<'_>,
        budget: &WorkBudget,
        result: &mut ValidationResult,
    ) {
        if let Some(node) = &self.items {
            let old_elements = OldElements::new(self, old);
            for (index, item) in items.iter().enumerate() {
                if result.errors.len() >= ERRORS_MAX || budget.is_exhausted() {
                    return;
                }
                result.merge(node.validate_ratcheting(
                    item,
                    old_elements.find(item),
                    &Location::Index(location, index),
                    budget,
                ));
            }
        }
        let Some(constraints) = &self.constraints else { return };
        let len = items.len() as u64;
        if let Some(min) = constraints.items_min.filter(|it| len < *it) {
            let detail =
                format!("{} in body should have at least {min} items", location.relative_path());
            result.invalid(location, len, detail);
        }
        if let Some(max) = constraints.items_max.filter(|it| len > *it) {
            result.push(too_many(location.path(), len, max));
        }
        let mut seen = BTreeSet::new();
        if constraints.unique_items && !items.iter().all(|it| seen.insert(it.to_string())) {
            result.invalid(
                location,
                "",
                format!("{} in body shouldn't contain duplicates", location.relative_path()),
            );
        }
    }

    fn check_fields(
        &self,
        fields: &Map,
        old: Option<&Value>,
        location: &Location<'_>,
        budget: &WorkBudget,
        result: &mut ValidationResult,
    ) {
        if let Some(constraints) = &self.constraints {
            let len = fields.len() as u64;
            if let Some(min) = constraints.properties_min.filter(|it| len < *it) {
                let detail = format!(
                    "{} in body should have at least {min} properties",
                    location.relative_path()
                );
                result.invalid(location, len, detail);
            }
            if let Some(max) = constraints.properties_max.filter(|it| len > *it) {
                result.push(too_many(location.path(), len, max));
            }
        }
        let extra = fields.iter().filter(|(name, _)| !self.properties.contains_key(name.as_str()));
        for (name, value) in extra {
            match &self.additional_properties {
                AdditionalProperties::Unspecified | AdditionalProperties::Allowed => break,
                AdditionalProperties::Forbidden => {
                    let detail = format!(
                        "{}.{name} in body is a forbidden property",
                        location.relative_path()
                    );
                    result.invalid(location, name.as_str(), detail);
                }
                AdditionalProperties::Schema(node) => {
                    let old = old.and_then(|it| it.get(name.as_str()));
                    result.merge(node.validate_ratcheting(
                        value,
                        old,
                        &Location::Field(location, name),
                        budget,
                    ));
                }
            }
        }
        for (name, node) in &self.properties {
            if let Some(value) = fields.get(name) {
                let old = old.and_then(|it| it.get(name.as_str()));
                result.merge(node.validate_ratcheting(
                    value,
                    old,
                    &Location::Field(location, name),
                    budget,
                ));
            }
        }
        for name in self.constraints.iter().flat_map(|it| &it.required) {
            if !fields.contains_key(name) {
                result.push(FieldError::required(location.path().child(name), ""));
            }
        }
    }
}

fn too_many(path: FieldPath, len: u64, len_max: u64) -> FieldError {
    FieldError::too_many(path, len as usize, len_max as usize)
}

impl ValueConstraints {
    /// Reports only the first length or pattern error, plus any format error.
    fn check_string(&self, text: &str, location: &Location<'_>, result: &mut ValidationResult) {
        let len = text.chars().count() as u64;
        let name = || location.relative_path();
        if let Some(max) = self.length_max.filter(|it| len > *it) {
            result.push(FieldError::too_long(location.path(), max as usize));
        } else if let Some(min) = self.length_min.filter(|it| len < *it) {
            let detail = format!("{} in body should be at least {min} chars long", name());
            result.invalid(location, text, detail);
        } else if let Some(pattern) = &self.pattern {
            let unmatched = match pattern.matches(text) {
                Ok(true) => None,
                Ok(false) => Some(pattern.text.clone()),
                Err(detail) => Some(format!("{}, but pattern is invalid: {detail}", pattern.text)),
            };
            if let Some(pattern) = unmatched {
                let detail = format!("{} in body should match '{pattern}'", name());
                result.invalid(location, text, detail);
            }
        }
        if let Some(format) = self.format.as_ref().filter(|it| !it.accepts(text)) {
            result.type_mismatch(location, &format.name, text);
        }
    }

    /// Checks `enum`. Null never matches, even if the schema lists it.
    fn check_enum(&self, value: &Value, location: &Location<'_>, result: &mut ValidationResult) {
        let is_same = |it: &Value| {
            let is_same_number = it.is_number() && it.as_f64() == value.as_f64();
            !value.is_null() && (it == value || is_same_number)
        };
        if self.enum_values.is_empty() || self.enum_values.iter().any(is_same) {
            return;
        }
        let supported = self.enum_values.iter().map(|it| match it {
            Value::String(text) => quote(text),
            it => quote(&it.to_string()),
        });
        let supported: Vec<String> = supported.collect();
        result.push(FieldError {
            kind: FieldErrorKind::NotSupported,
            path: location.path(),
            value: value.clone(),
            detail: format!("supported values: {}", supported.join(", ")),
        });
    }
}
