//! Validates the CEL expressions of DRA device selectors: variables, result type and cost.
//!
//! Follows Kubernetes' dynamic-resource-allocation/cel and pkg/apis/resource/validation, including their messages.

use std::sync::LazyLock;

use kactor_cel::{CelEnv, Program, Type};

use crate::field_error::{FieldError, FieldPath};

/// The cost limit of one expression for one device, both for the estimate and at run time.
pub const COST_MAX: u64 = 1_000_000;
const EXPRESSION_BYTES_MAX: usize = 10 * 1024;
/// Maximum number of regexes in all selectors of a ResourceClaim. Each is compiled during the request, and a claim can
/// have 8,192 selectors.
const REGEXES_MAX: usize = 100;
/// The size limits of a ResourceSlice, for cost estimates.
const DRIVER_LEN_MAX: u64 = 63;
const ENTRIES_MAX: u64 = 32;
const ATTRIBUTE_LEN_MAX: u64 = 64;

static CEL_ENV: LazyLock<CelEnv> = LazyLock::new(|| {
    let map = |value_type: Type| Type::Map(Box::new(value_type)).at_most(ENTRIES_MAX);
    let fields = [
        ("driver", Type::String.at_most(DRIVER_LEN_MAX)),
        ("attributes", map(map(Type::Dyn.at_most(ATTRIBUTE_LEN_MAX)))),
        ("capacity", map(map(Type::Opaque("kubernetes.Quantity")))),
        ("allowMultipleAllocations", Type::Bool),
    ];
    let fields = fields.map(|(name, it)| (name.to_owned(), it)).into();
    let device = Type::Object { name: "kubernetes.DRADevice".to_owned(), fields };
    CelEnv::new().variable("device", device).with_bind()
});

/// Returns an error if the selectors use too many regular expressions. This runs before compilation, so it counts the
/// occurrences of `matches` and `find` in the source, even inside string literals.
pub(crate) fn check_regex_count<'a>(
    expressions: impl Iterator<Item = &'a str>,
    path: &FieldPath,
) -> Option<FieldError> {
    let count: usize =
        expressions.map(|it| it.matches("matches").count() + it.matches("find").count()).sum();
    let detail =
        format!("selectors use {count} regular expressions; at most {REGEXES_MAX} are allowed");
    (count > REGEXES_MAX).then(|| FieldError::forbidden(path.clone(), detail))
}

/// Validates the expression at `path`.
pub(crate) fn validate(text: &str, path: FieldPath) -> Option<FieldError> {
    if text.len() > EXPRESSION_BYTES_MAX {
        return Some(FieldError::too_long(path, EXPRESSION_BYTES_MAX));
    }
    let program = match Program::compile(text, &CEL_ENV) {
        Ok(program) => program,
        Err(detail) => {
            return Some(FieldError::invalid(path, text, format!("compilation failed: {detail}")));
        }
    };
    // Reject expressions that kactor can run but Kubernetes would not compile.
    if let Err(detail) = program.check_compatibility() {
        return Some(FieldError::invalid(path, text, format!("compilation failed: {detail}")));
    }
    // The type of an attribute is only known at run time.
    let result_type = program.result_type();
    if !matches!(result_type, Type::Bool | Type::Dyn) {
        let detail = format!("must evaluate to bool or the unknown type, not {result_type}");
        return Some(FieldError::invalid(path, text, detail));
    }
    let is_too_expensive = program.estimated_cost() > COST_MAX;
    is_too_expensive.then(|| FieldError::forbidden(path, "too complex, exceeds cost limit"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error_for(text: &str) -> String {
        validate(text, FieldPath::new("e")).map(|it| it.to_string()).unwrap_or_default()
    }

    #[test]
    fn accepts_selectors_from_driver_docs() {
        for text in [
            "device.driver == 'gpu.example.com' && !device.allowMultipleAllocations",
            "device.attributes['x.y'].healthy",
            "device.attributes['x.y'].model.lowerAscii().matches('^.*a100.*$')",
            "device.attributes['x.y'].?model.orValue('') in ['a', 'b']",
            "device.attributes['x.y'].version.isGreaterThan(semver('1.0.0'))",
            "device.capacity['x.y'].memory.compareTo(quantity('1Gi')) >= 0",
            "cel.bind(it, device.attributes['x.y'], has(it.rack) && it.model.startsWith('a'))",
            "device.attributes.exists(d, device.attributes[d].exists(n, n.contains('numa')))",
        ] {
            assert_eq!(error_for(text), "", "{text}");
        }
    }

    #[test]
    fn type_check_terminates_on_exponential_types() {
        let doubled = ".map(x, {x: x})".repeat(40);
        let error = error_for(&format!("cel.bind(a, [1]{doubled}, a == a ? 1 : 2)"));
        assert!(error.contains("must evaluate to bool"), "{error}");
    }

    #[test]
    fn length_syntax_types_and_cost_are_checked() {
        let wrap_in_loop = |body: String, name| format!("device.attributes.all({name}, {body})");
        let expensive = ["a", "b", "c", "d"].into_iter().fold("true".to_owned(), wrap_in_loop);
        for (text, expected) in [
            ("", "compilation failed"),
            (&format!("true{}", " ".repeat(EXPRESSION_BYTES_MAX)), "e: Too long"),
            ("device.driver ==", "compilation failed: ERROR: <input>:1:"),
            ("device.drive == 'a'", "undefined field 'drive'"),
            ("device.capacity['x.y'].memory > 1", "found no matching overload"),
            ("device.driver", "must evaluate to bool or the unknown type, not string"),
            (&expensive, "e: Forbidden: too complex, exceeds cost limit"),
        ] {
            assert!(error_for(text).contains(expected), "{text:.80}: {}", error_for(text));
        }
    }
}
