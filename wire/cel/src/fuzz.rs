//! Invariants that hold for any CEL expression and any string value, shared by the property tests and the cargo-fuzz
//! targets (`fuzz/`).

use kactor_json::{Value as Json, json};

use crate::{Bindings, CelEnv, CostBudget, Program, Type};

const COST_MAX: u64 = 10_000;

/// An expression is either rejected or terminates within its budget.
pub fn expression(source: &str) {
    let object = json!({"name": "web", "replicas": 3, "tags": ["a", "b"], "labels": {"a": "b"}});
    run(source, &object, &Type::Dyn);
}

/// No function that parses a string panics on any input.
pub fn text(text: &str) {
    let object = Json::from(text);
    for source in PARSING_EXPRESSIONS {
        assert!(run(source, &object, &Type::String), "{source} compiles");
    }
}

const PARSING_EXPRESSIONS: &[&str] = &[
    "bytes(self).size() > 0 && string(bytes(self)) == self",
    "duration(self) > duration('1s')",
    "format.dns1123Subdomain().validate(self).hasValue()",
    "format.named(self).hasValue() || format.uri().validate(self).hasValue()",
    "int(self) > 1 || uint(self) > 1u || double(self) > 1.0 || bool(self)",
    "isCIDR(self) && cidr(self).containsIP(ip('10.0.0.1'))",
    "isIP(self) && ip(self).isLoopback()",
    "isQuantity(self) && quantity(self).isLessThan(quantity('1k'))",
    "isSemver(self) && semver(self).isLessThan(semver('1.2.3'))",
    "isSemver(self, true) && semver(self, true).major() > 1",
    "isURL(self) && url(self).getHostname() == url(self).getPort()",
    "self.find('[a-c]+') == self.findAll('[0-9]')[0]",
    "self.indexOf('a', 1) == self.lastIndexOf('b', 2)",
    "self.matches(self)",
    "self.split(self).join(',') == self.replace(self, 'a')",
    "self.substring(1, 3) == self.charAt(2)",
    "strings.quote(self).lowerAscii() == self.trim()",
    "timestamp(self) > timestamp('2026-01-01T00:00:00Z')",
    "timestamp('2026-01-01T00:00:00Z').getHours(self) > 1",
    "url(self).getQuery().size() > 0",
];

/// Compiles and evaluates the expression. Returns whether it compiled.
fn run(source: &str, object: &Json, ty: &Type) -> bool {
    let declaration = CelEnv::new().variable("self", ty.clone());
    let Ok(program) = Program::compile(source, &declaration) else { return false };
    let bindings = Bindings::new().bind("self", object, ty);
    let _ = program.evaluate(&bindings, &mut CostBudget::new(COST_MAX));
    true
}
