//! Expressions that select devices: what they may name, give and cost.
//!
//! Reference: Kubernetes dynamic-resource-allocation/cel and pkg/apis/resource/validation, which word the errors.

use std::sync::LazyLock;

use kactor_cel::{Declaration, Program, Type};

use crate::field_error::{FieldError, Path};

/// What one expression may cost for one device: by its estimate when it is written, and when it runs.
pub const COST_MAX: u64 = 1_000_000;
const BYTES_MAX: usize = 10 * 1024;
/// Of all selectors of a claim together: each is compiled while the request waits, and a claim may have 8,192 selectors.
const PATTERNS_MAX: usize = 100;
/// The sizes that a ResourceSlice allows, for estimates.
const DRIVER_LEN_MAX: u64 = 63;
const ENTRIES_MAX: u64 = 32;
const ATTRIBUTE_LEN_MAX: u64 = 64;

static DECLARATION: LazyLock<Declaration> = LazyLock::new(|| {
    let map = |of: Type| Type::Map(Box::new(of)).at_most(ENTRIES_MAX);
    let fields = [
        ("driver", Type::String.at_most(DRIVER_LEN_MAX)),
        ("attributes", map(map(Type::Dyn.at_most(ATTRIBUTE_LEN_MAX)))),
        ("capacity", map(map(Type::Opaque("kubernetes.Quantity")))),
        ("allowMultipleAllocations", Type::Bool),
    ];
    let fields = fields.map(|(name, it)| (name.to_owned(), it)).into();
    let device = Type::Object { name: "kubernetes.DRADevice".to_owned(), fields };
    Declaration::new().variable("device", device)
});

/// Asked before any of them is compiled, so it counts the words that every search has, also those within a string.
pub(crate) fn too_many_patterns<'a>(
    texts: impl Iterator<Item = &'a str>,
    path: &Path,
) -> Option<FieldError> {
    let n: usize = texts.map(|it| it.matches("matches").count() + it.matches("find").count()).sum();
    let why = format!("selectors search by {n} regular expressions, at most {PATTERNS_MAX} may");
    (n > PATTERNS_MAX).then(|| FieldError::forbidden(path.clone(), why))
}

/// What is wrong with an expression that is written at `path`.
pub(crate) fn validate(text: &str, path: Path) -> Option<FieldError> {
    if text.is_empty() {
        return Some(FieldError::required(path, ""));
    }
    if text.len() > BYTES_MAX {
        return Some(FieldError::too_long(path, BYTES_MAX));
    }
    let program = match Program::compile(text, &DECLARATION) {
        Ok(program) => program,
        Err(why) => {
            return Some(FieldError::invalid(path, text, format!("compilation failed: {why}")));
        }
    };
    // What an attribute is shows only with a device.
    let gives = program.result_type();
    if !matches!(gives, Type::Bool | Type::Dyn) {
        let why = format!("must evaluate to bool or the unknown type, not {gives}");
        return Some(FieldError::invalid(path, text, why));
    }
    let is_too_dear = program.estimate() > COST_MAX;
    is_too_dear.then(|| FieldError::forbidden(path, "too complex, exceeds cost limit"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fault(text: &str) -> String {
        validate(text, Path::new("e")).map(|it| it.to_string()).unwrap_or_default()
    }

    #[test]
    fn what_drivers_document_is_taken() {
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
            assert_eq!(fault(text), "", "{text}");
        }
    }

    #[test]
    fn a_type_that_doubles_with_each_call_is_checked_to_its_end() {
        let doubled = ".map(x, {x: x})".repeat(40);
        let said = fault(&format!("cel.bind(a, [1]{doubled}, a == a ? 1 : 2)"));
        assert!(said.contains("must evaluate to bool"), "{said}");
    }

    #[test]
    fn length_syntax_types_and_cost_are_checked() {
        let looped = |body: String, name| format!("device.attributes.all({name}, {body})");
        let dear = ["a", "b", "c", "d"].into_iter().fold("true".to_owned(), looped);
        for (text, expected) in [
            ("", "e: Required value"),
            (&format!("true{}", " ".repeat(BYTES_MAX)), "e: Too long"),
            ("device.driver ==", "compilation failed: ERROR: <input>:1:"),
            ("device.drive == 'a'", "undefined field 'drive'"),
            ("device.capacity['x.y'].memory > 1", "found no matching overload"),
            ("device.driver", "must evaluate to bool or the unknown type, not string"),
            (&dear, "e: Forbidden: too complex, exceeds cost limit"),
        ] {
            assert!(fault(text).contains(expected), "{text:.80}: {}", fault(text));
        }
    }
}
