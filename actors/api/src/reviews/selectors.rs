//! Converts an access review's field and label selectors to the query syntax of a list.
//!
//! An unparsable requirement is omitted and reported. That is safe, because it only makes the reviewed request broader.

use kactor_json::Value;
use kactor_objects::json::{get, list, text};
use kactor_objects::labels::LabelSelector;

pub(super) fn field_selector(attributes: &Value, errors: &mut Vec<String>) -> Option<String> {
    let is_valid = |raw: &str| raw.split(',').all(|it| it.is_empty() || it.contains('='));
    let term = |key: &str, operator: &str, values: &[&str]| {
        let sign = match operator {
            "In" => "=",
            "NotIn" => "!=",
            _ => return None,
        };
        let [value] = values else { return None };
        let value = value.replace('\\', r"\\").replace(',', r"\,").replace('=', r"\=");
        (!key.contains([',', '=', '!'])).then(|| format!("{key}{sign}{value}"))
    };
    selector(attributes, "fieldSelector", is_valid, term, errors)
}

pub(super) fn label_selector(attributes: &Value, errors: &mut Vec<String>) -> Option<String> {
    // Validation has checked the keys and values.
    let term = |key: &str, operator: &str, values: &[&str]| match operator {
        "In" => Some(format!("{key} in ({})", values.join(","))),
        "NotIn" => Some(format!("{key} notin ({})", values.join(","))),
        "Exists" => Some(key.to_owned()),
        "DoesNotExist" => Some(format!("!{key}")),
        _ => None,
    };
    selector(attributes, "labelSelector", |raw| LabelSelector::parse(raw).is_ok(), term, errors)
}

fn selector(
    attributes: &Value,
    field: &str,
    is_valid: impl Fn(&str) -> bool,
    term: impl Fn(&str, &str, &[&str]) -> Option<String>,
    errors: &mut Vec<String>,
) -> Option<String> {
    let selector = get(attributes, field);
    let mut terms = Vec::new();
    let raw = text(selector, "rawSelector");
    if !raw.is_empty() {
        terms.push(is_valid(raw).then(|| raw.to_owned()));
    }
    for it in list(selector, "requirements") {
        let values: Vec<&str> = list(it, "values").iter().filter_map(Value::as_str).collect();
        terms.push(term(text(it, "key"), text(it, "operator"), &values));
    }
    let n_terms = terms.len();
    let terms: Vec<String> = terms.into_iter().flatten().collect();
    if terms.len() < n_terms {
        let outcome = if terms.is_empty() { "ignored" } else { "partially ignored" };
        errors.push(format!("spec.resourceAttributes.{field} {outcome} due to parse error"));
    }
    (!terms.is_empty()).then(|| terms.join(","))
}
