//! Validates numeric constraints. Like Kubernetes, it treats integers and floats differently, also in error messages.

use kactor_json::{Number, Value};

use super::location::Location;
use super::node::{JsonType, StructuralNode, ValueConstraints};
use super::validate::ValidationResult;

/// The largest integer that a JSON number represents exactly.
const SAFE_INTEGER_MAX: f64 = 9_007_199_254_740_991.0;

pub(super) fn check(
    node: &StructuralNode,
    number: &Number,
    location: &Location<'_>,
    result: &mut ValidationResult,
) {
    let range = NumericRange::for_node(node);
    let as_json = || Value::Number(number.clone());
    if !range.contains(number) {
        result.invalid_at_root(location, &range.error_message("Checked", location));
    }
    let Some(constraints) = &node.constraints else { return };
    if let Some(factor) = constraints.multiple_of {
        let is_limit_in_range = range.check_limit("MultipleOf", factor, location, result);
        let integer = number.as_i64().filter(|_| is_limit_in_range);
        let name = location.relative_path();
        // A factor that truncates to zero rejects every value, as upstream.
        if factor <= 0.0 || (integer.is_some() && factor < 1.0) {
            let detail = format!(
                "factor MultipleOf declared for {name} must be positive: {}",
                format_limit(integer.is_some(), factor)
            );
            result.invalid(location, factor, detail);
        } else if !is_multiple(number, integer, factor) {
            let factor = format_limit(integer.is_some(), factor);
            result.invalid(
                location,
                as_json(),
                format!("{name} in body should be a multiple of {factor}"),
            );
        }
    }
    for bound in [NumericBound::minimum(constraints), NumericBound::maximum(constraints)]
        .into_iter()
        .flatten()
    {
        let is_limit_in_range = range.check_limit(bound.name, bound.limit, location, result);
        let integer = number.as_i64().filter(|_| is_limit_in_range);
        // An integer is compared with the truncated limit, as upstream.
        let (value, limit) = match integer {
            // Compare the difference, because an `f64` cannot distinguish large integers.
            Some(integer) => ((i128::from(integer) - bound.limit as i128) as f64, 0.0),
            None => (number.as_f64().unwrap_or(0.0), bound.limit),
        };
        if (bound.is_violated)(value, limit) {
            let (relation, limit) = (bound.relation, format_limit(integer.is_some(), bound.limit));
            result.invalid(
                location,
                as_json(),
                format!("{} in body should be {relation} {limit}", location.relative_path()),
            );
        }
    }
}

struct NumericBound {
    name: &'static str,
    limit: f64,
    relation: &'static str,
    is_violated: fn(f64, f64) -> bool,
}

impl NumericBound {
    fn maximum(constraints: &ValueConstraints) -> Option<NumericBound> {
        let (relation, is_violated): (_, fn(f64, f64) -> bool) = match constraints.exclusive_maximum
        {
            true => ("less than", |value, limit| value >= limit),
            false => ("less than or equal to", |value, limit| value > limit),
        };
        Some(NumericBound {
            name: "Maximum boundary",
            limit: constraints.maximum?,
            relation,
            is_violated,
        })
    }

    fn minimum(constraints: &ValueConstraints) -> Option<NumericBound> {
        let (relation, is_violated): (_, fn(f64, f64) -> bool) = match constraints.exclusive_minimum
        {
            true => ("greater than", |value, limit| value <= limit),
            false => ("greater than or equal to", |value, limit| value < limit),
        };
        Some(NumericBound {
            name: "Minimum boundary",
            limit: constraints.minimum?,
            relation,
            is_violated,
        })
    }
}

/// The range of values that a number's type and format can represent.
struct NumericRange<'a> {
    json_type: Option<JsonType>,
    format: &'a str,
}

impl<'a> NumericRange<'a> {
    fn for_node(node: &'a StructuralNode) -> NumericRange<'a> {
        let json_type = node
            .json_type
            .filter(|it| !node.int_or_string && matches!(it, JsonType::Integer | JsonType::Number));
        let format = node.constraints.as_ref().and_then(|it| it.format.as_ref());
        let format = format.filter(|_| json_type.is_some()).map_or("", |it| it.name.as_str());
        NumericRange { json_type, format }
    }

    fn contains(&self, number: &Number) -> bool {
        match (self.json_type, self.format, number.as_i64()) {
            (Some(JsonType::Integer), "int32", Some(integer)) => i32::try_from(integer).is_ok(),
            (Some(JsonType::Integer), _, Some(_)) => true,
            (Some(JsonType::Integer), _, None) if number.is_u64() => false,
            _ => self.contains_float(number.as_f64().unwrap_or(f64::MAX)),
        }
    }

    fn contains_float(&self, number: f64) -> bool {
        let is_integral = number.fract() == 0.0;
        match (self.json_type, self.format) {
            (Some(JsonType::Integer), "int32") => {
                is_integral && (f64::from(i32::MIN)..=f64::from(i32::MAX)).contains(&number)
            }
            (Some(JsonType::Integer), _) => is_integral && number.abs() < 9.3e18,
            (_, "float") => number.abs() <= f64::from(f32::MAX),
            _ => true,
        }
    }

    /// Returns whether the schema's type and format can represent `limit`. If they cannot, every value gets an error,
    /// and the caller compares it as a float.
    fn check_limit(
        &self,
        name: &str,
        limit: f64,
        location: &Location<'_>,
        result: &mut ValidationResult,
    ) -> bool {
        let in_range = self.contains_float(limit);
        if !in_range {
            result.invalid_at_root(location, &self.error_message(name, location));
        }
        in_range
    }

    fn error_message(&self, subject: &str, location: &Location<'_>) -> String {
        let json_type = self.json_type.map_or("", JsonType::as_str);
        let format = match self.format {
            "" => " (default format)".to_owned(),
            format => format!(" with format {format}"),
        };
        format!(
            "{subject} value must be of type {json_type}{format} in {}",
            location.relative_path()
        )
    }
}

fn is_multiple(number: &Number, integer: Option<i64>, factor: f64) -> bool {
    match integer {
        Some(integer) => integer.checked_rem(factor as i64).is_none_or(|rest| rest == 0),
        None => {
            let value = number.as_f64().unwrap_or(0.0);
            is_nearly_integer(if factor < 1.0 { 1.0 / factor * value } else { value / factor })
        }
    }
}

/// Whether the number is an integer, within floating-point rounding error.
pub(super) fn is_nearly_integer(number: f64) -> bool {
    let truncated = number.trunc();
    number.abs() <= SAFE_INTEGER_MAX
        && (number == truncated
            || (number - truncated).abs() / (number.abs() + truncated.abs()) < 1e-9)
}

/// Formats a limit as Go does: as an integer if `as_integer` is set, otherwise like `0.5`, `100` or `1e+06`.
fn format_limit(as_integer: bool, number: f64) -> String {
    let magnitude = number.abs();
    if as_integer || magnitude == 0.0 || (1e-4..1e6).contains(&magnitude) {
        let number = if as_integer { number.trunc() } else { number };
        return number.to_string();
    }
    let text = format!("{number:e}");
    let (digits, exponent) = text.split_once('e').unwrap_or((&text, "0"));
    let (sign, exponent) = exponent.strip_prefix('-').map_or(('+', exponent), |it| ('-', it));
    format!("{digits}e{sign}{exponent:0>2}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_limits_like_go() {
        let numbers = [0.0, 0.5, 100.0, 999_999.0, 1e6, 1_234_567.5, -2e21, 0.00001];
        let printed = numbers.map(|it| format_limit(false, it));
        let expected = ["0", "0.5", "100", "999999", "1e+06", "1.2345675e+06", "-2e+21", "1e-05"];
        assert_eq!(printed, expected);
        assert_eq!(format_limit(true, 2_000_000.0), "2000000");
    }

    #[test]
    fn integer_check_tolerates_rounding_error() {
        for (number, integer) in
            [(3.0, true), (3.000_000_000_1, true), (2.5, false), (1e300, false)]
        {
            assert_eq!(is_nearly_integer(number), integer, "{number}");
        }
    }
}
