//! Compiles and evaluates the CEL rules of custom resources (`x-kubernetes-validations`).
//!
//! A node's rules are compiled once, when the CRD is parsed, against the node's type. Each value of the node is bound
//! to `self`. Its previous value is bound to `oldSelf` where the two can be correlated: fields by name, and elements of
//! map lists by key.

use std::collections::{BTreeMap, BTreeSet};

use kactor_cel::limits::{OBJECT_COST_MAX, REQUEST_BYTES_MAX};
use kactor_cel::{Bindings, CelEnv, CompileError, CostBudget, EvaluateError, Program, Type};
use kactor_json::Value;
use kactor_schema::ListType;

use crate::field_error::FieldError;
use crate::json;

use super::correlate::OldElements;
use super::field_path::resolve_field_path;
use super::location::Location;
use super::node::{AdditionalProperties, JsonType, StructuralNode, ValueConstraints};
use super::validate::ValidationResult;

pub(super) use kactor_cel::limits::{ESTIMATED_COST_MAX, ESTIMATED_CRD_COST_MAX};

const MESSAGE_BYTES_MAX: usize = 5 * 1024;
const OUT_OF_BUDGET: &str =
    "validation failed due to running out of cost budget, no further validation rules will be run";

/// The CEL rules of one schema node.
#[derive(Debug)]
pub(super) struct NodeRules {
    pub rules: Vec<ValidationRule>,
    self_type: Type,
    optional_type: Type,
    /// The maximum number of values of this node that fit in one request.
    pub max_cardinality: u64,
}

#[derive(Debug)]
pub(super) struct ValidationRule {
    text: String,
    message: String,
    reason: String,
    /// The path that errors are reported at, relative to the node.
    pub field_path: Option<String>,
    /// `optionalOldSelf`: the rule also applies to values that have no old value.
    is_old_optional: bool,
    pub uses_old_self: bool,
    pub program: CompileResult,
    pub message_program: Option<CompileResult>,
}

/// A compiled expression, or the compile error.
pub(super) type CompileResult = Result<Program, RuleCompileError>;

#[derive(Debug, Clone, thiserror::Error)]
pub(super) enum RuleCompileError {
    #[error("unable to convert structural schema to CEL declarations")]
    UntypedSchema,
    #[error("compilation failed: {0}")]
    Invalid(#[source] CompileError),
    #[error("cel expression must evaluate to a bool")]
    NotBool,
    #[error("messageExpression compilation failed: {0}")]
    InvalidMessage(#[source] CompileError),
    #[error("messageExpression must evaluate to a string")]
    MessageNotString,
}

/// Returns the worst-case cost of one evaluation, or the reason why the expression is not allowed in a CRD.
pub(super) fn estimate_cost(program: &CompileResult) -> Result<u64, RuleCompileError> {
    let program = program.as_ref().map_err(Clone::clone)?;
    // Reject expressions that kactor can run but Kubernetes would not compile.
    program.check_compatibility().map_err(|it| RuleCompileError::Invalid(it.clone()))?;
    Ok(program.estimated_cost())
}

impl NodeRules {
    /// Returns `None` if there are no rules. If the node has no CEL type, all of its rules fail to compile.
    pub fn parse(node: &StructuralNode, json: &[Value]) -> Option<NodeRules> {
        if json.is_empty() {
            return None;
        }
        let declared = declare_type(node, "self");
        let bytes_min = declared.as_ref().map_or(1, |it| it.bytes_min);
        let self_type = declared.map(|it| it.cel_type);
        let rules =
            json.iter().map(|it| ValidationRule::parse(node, it, self_type.as_ref())).collect();
        let self_type = self_type.unwrap_or(Type::Dyn);
        Some(NodeRules {
            rules,
            optional_type: Type::Optional(Box::new(self_type.clone())),
            self_type,
            max_cardinality: REQUEST_BYTES_MAX / (bytes_min + 1),
        })
    }
}

impl ValidationRule {
    fn parse(node: &StructuralNode, json: &Value, self_type: Option<&Type>) -> ValidationRule {
        let text = json::text(json, "rule").trim().to_owned();
        let is_old_optional = json::is_true(json, "optionalOldSelf");
        let compile =
            |text: &str, expected: Type, to_error: fn(CompileError) -> RuleCompileError| {
                let self_type = self_type.ok_or(RuleCompileError::UntypedSchema)?;
                let old_type = match is_old_optional {
                    true => Type::Optional(Box::new(self_type.clone())),
                    false => self_type.clone(),
                };
                let cel_env = CelEnv::new().variable("self", self_type.clone());
                let cel_env = cel_env.variable("oldSelf", old_type);
                let program = Program::compile(text, &cel_env).map_err(to_error)?;
                match *program.result_type().unwrapped() == expected {
                    true => Ok(program),
                    false if expected == Type::Bool => Err(RuleCompileError::NotBool),
                    false => Err(RuleCompileError::MessageNotString),
                }
            };
        let program = compile(&text, Type::Bool, RuleCompileError::Invalid);
        // An expression uses `oldSelf` if it does not compile without it.
        let uses_old_self = text.contains("oldSelf") && program.is_ok() && {
            let variable_type = self_type.cloned().unwrap_or(Type::Dyn);
            Program::compile(&text, &CelEnv::new().variable("self", variable_type)).is_err()
        };
        let message_expression = json::text(json, "messageExpression");
        let message_program = (!message_expression.is_empty())
            .then(|| compile(message_expression, Type::String, RuleCompileError::InvalidMessage));
        ValidationRule {
            text,
            message: json::text(json, "message").trim().to_owned(),
            reason: json::text(json, "reason").to_owned(),
            field_path: resolve_field_path(node, json::text(json, "fieldPath")),
            is_old_optional,
            uses_old_self,
            program,
            message_program,
        }
    }

    /// The text that identifies the rule in errors.
    fn name(&self) -> &str {
        if self.message.is_empty() { &self.text } else { &self.message }
    }

    fn default_message(&self) -> String {
        match self.message.as_str() {
            "" => format!("failed rule: {}", self.text),
            message => message.to_owned(),
        }
    }
}

/// Evaluates every rule on every value that it applies to.
pub(super) fn validate(
    root: &StructuralNode,
    new: &Value,
    old: Option<&Value>,
    location: &Location<'_>,
) -> Vec<FieldError> {
    let budget = CostBudget::new(OBJECT_COST_MAX);
    let mut evaluator =
        RuleEvaluator { result: ValidationResult::default(), budget, is_exhausted: false };
    let previous = PreviousValue { old, is_correlated: true, nearest: old.map(|old| (new, old)) };
    evaluator.walk(root, new, previous, location);
    evaluator.result.errors
}

struct RuleEvaluator {
    result: ValidationResult,
    budget: CostBudget,
    /// Set when the cost budget is exhausted; no further rules run.
    is_exhausted: bool,
}

/// A value together with the rules of its node.
#[derive(Clone, Copy)]
struct RuleTarget<'a> {
    rules: &'a NodeRules,
    new: &'a Value,
    previous: PreviousValue<'a>,
}

/// The state of a value before the update.
#[derive(Clone, Copy)]
struct PreviousValue<'a> {
    /// The old value at the same position.
    old: Option<&'a Value>,
    /// Whether `old` is correlated with the new value, so that it can be bound to `oldSelf`.
    is_correlated: bool,
    /// The new and old version of this value, or of the closest ancestor whose old value is known. Used for ratcheting:
    /// rule failures in unchanged values are ignored.
    nearest: Option<(&'a Value, &'a Value)>,
}

impl<'a> PreviousValue<'a> {
    fn child(
        self,
        new: &'a Value,
        old: Option<&'a Value>,
        is_correlated: bool,
    ) -> PreviousValue<'a> {
        let nearest = old.map(|old| (new, old)).or(self.nearest);
        PreviousValue { old, is_correlated: self.is_correlated && is_correlated, nearest }
    }

    fn old_self(self) -> Option<&'a Value> {
        self.old.filter(|old| self.is_correlated && !old.is_null())
    }

    fn is_unchanged(self) -> bool {
        self.nearest.is_some_and(|(new, old)| new == old)
    }
}

impl<'a> RuleTarget<'a> {
    fn bindings(self, rule: &ValidationRule) -> Bindings<'a> {
        static NONE: Value = Value::Null;
        let bindings = Bindings::new().bind("self", self.new, &self.rules.self_type);
        match (self.previous.old_self(), rule.is_old_optional) {
            (old, true) => {
                bindings.bind("oldSelf", old.unwrap_or(&NONE), &self.rules.optional_type)
            }
            (Some(old), false) => bindings.bind("oldSelf", old, &self.rules.self_type),
            (None, false) => bindings,
        }
    }

    fn type_name(self) -> &'static str {
        match self.new {
            Value::Array(_) => "array",
            Value::Bool(_) => "boolean",
            Value::Number(it) if it.is_i64() => "integer",
            Value::Number(_) => "number",
            Value::Object(_) => "object",
            Value::String(_) | Value::Null => "string",
        }
    }
}

impl RuleEvaluator {
    fn walk<'a>(
        &mut self,
        node: &'a StructuralNode,
        new: &'a Value,
        previous: PreviousValue<'a>,
        location: &Location<'_>,
    ) {
        if self.is_exhausted || new.is_null() || !node.has_rules {
            return;
        }
        if let Some(rules) = &node.rules {
            let target = RuleTarget { rules, new, previous };
            for rule in &rules.rules {
                if !self.is_exhausted {
                    self.evaluate_rule(rule, target, location);
                }
            }
        }
        match (new, &node.items) {
            (Value::Object(fields), _) => {
                for (name, value) in fields {
                    if let Some(child) = node.child(name) {
                        let old = previous.old.and_then(|it| it.get(name.as_str()));
                        let previous = previous.child(value, old, true);
                        self.walk(child, value, previous, &node.child_location(location, name));
                    }
                }
            }
            (Value::Array(items), Some(child)) => {
                let old_elements = OldElements::new(node, previous.old);
                let is_correlated = node.list_type == Some(ListType::Map);
                for (index, item) in items.iter().enumerate() {
                    let previous = previous.child(item, old_elements.find(item), is_correlated);
                    self.walk(child, item, previous, &Location::Index(location, index));
                }
            }
            _ => {}
        }
    }

    fn evaluate_rule<'a>(
        &mut self,
        rule: &'a ValidationRule,
        target: RuleTarget<'a>,
        location: &Location<'_>,
    ) {
        let program = match &rule.program {
            Ok(program) => program,
            Err(detail) => {
                let detail = format!("rule compile error: {detail}");
                return self.result.invalid(location, target.type_name(), detail);
            }
        };
        if rule.uses_old_self && !rule.is_old_optional && target.previous.old_self().is_none() {
            return;
        }
        let name = rule.name();
        let error = match program.evaluate(&target.bindings(rule), &mut self.budget) {
            Ok(value) if value.as_bool() == Some(true) => return,
            Ok(_) => return self.report_failure(rule, target, location),
            Err(error) => error,
        };
        let detail = match &error {
            EvaluateError::BudgetExhausted => OUT_OF_BUDGET.to_owned(),
            EvaluateError::CostLimitExceeded => {
                format!(
                    "'{error}': no further validation rules will be run due to call cost exceeds limit for rule: {name}"
                )
            }
            EvaluateError::Failed(detail) if detail.starts_with("no such overload") => {
                format!(
                    "'{detail}': call arguments did not match a supported operator, function or macro signature for rule: {name}"
                )
            }
            _ => format!("{error} evaluating rule: {name}"),
        };
        self.is_exhausted =
            matches!(error, EvaluateError::BudgetExhausted | EvaluateError::CostLimitExceeded);
        self.result.invalid(location, target.type_name(), detail);
    }

    fn report_failure<'a>(
        &mut self,
        rule: &'a ValidationRule,
        target: RuleTarget<'a>,
        location: &Location<'_>,
    ) {
        if !rule.uses_old_self && target.previous.is_unchanged() {
            return;
        }
        let message = match &rule.message_program {
            Some(Ok(program)) => program.evaluate(&target.bindings(rule), &mut self.budget),
            _ => Err(EvaluateError::Failed(String::new())),
        };
        let message = match message {
            Ok(value) => value.as_str().and_then(usable_message),
            Err(EvaluateError::BudgetExhausted | EvaluateError::CostLimitExceeded) => {
                self.is_exhausted = true;
                let detail = "messageExpression evaluation failed due to running out of cost budget, no further validation rules will be run";
                return self.result.invalid(location, target.type_name(), detail.to_owned());
            }
            Err(_) => None,
        };
        let message = message.unwrap_or_else(|| rule.default_message());
        let path = match &rule.field_path {
            Some(relative) => location.path().child(relative),
            None => location.path(),
        };
        let is_composite = target.new.is_object() || target.new.is_array();
        self.result.push(match rule.reason.as_str() {
            "FieldValueForbidden" => FieldError::forbidden(path, message),
            "FieldValueRequired" => FieldError::required(path, message),
            "FieldValueDuplicate" => FieldError::duplicate(path, target.new.clone()),
            _ if is_composite => FieldError::invalid_without_value(path, message),
            _ => FieldError::invalid(path, target.new.clone(), message),
        });
    }
}

/// The result of a `messageExpression`, if it is a single non-empty line within the size limit.
fn usable_message(text: &str) -> Option<String> {
    let text = text.trim();
    let is_usable = !text.is_empty() && text.len() <= MESSAGE_BYTES_MAX && !text.contains('\n');
    is_usable.then(|| text.to_owned())
}

/// The CEL type of a node, and the minimum serialized size of its values. Together with the request size limit, the
/// minimum size bounds lists and maps that have no limit of their own.
struct DeclaredType {
    cel_type: Type,
    bytes_min: u64,
}

/// The CEL type of a complete object, or `dyn` if the schema has no type.
pub(super) fn cel_type(root: &StructuralNode, name: &str) -> Type {
    declare_type(root, name).map_or(Type::Dyn, |it| it.cel_type)
}

/// Returns `None` for values without a type, which CEL cannot access. `name` distinguishes object types.
fn declare_type(node: &StructuralNode, name: &str) -> Option<DeclaredType> {
    let constraints = node.constraints.as_deref();
    let (cel_type, bytes_min) = match node.json_type {
        // Sized like a string.
        _ if node.int_or_string => (Type::Dyn.at_most(string_len_max(constraints)), 1),
        None => return None,
        Some(JsonType::Boolean) => (Type::Bool, 4),
        Some(JsonType::Number) => (Type::Double, 1),
        Some(JsonType::Integer) => (Type::Int, 1),
        Some(JsonType::String) => declare_string(constraints),
        Some(JsonType::Array) => {
            let item = declare_type(node.items.as_deref()?, &format!("{name}.@items"))?;
            let len_max = (REQUEST_BYTES_MAX - 2) / (item.bytes_min + 1);
            let element = Box::new(item.cel_type);
            let list = match node.list_type {
                Some(ListType::Set) => Type::Set(element),
                Some(ListType::Map) => Type::MapList { element, keys: node.list_map_keys.clone() },
                Some(ListType::Atomic) | None => Type::List(element),
            };
            (list.at_most(constraints.and_then(|it| it.items_max).unwrap_or(len_max)), 2)
        }
        Some(JsonType::Object) => match &node.additional_properties {
            AdditionalProperties::Schema(value_schema) => {
                let value = declare_type(value_schema, &format!("{name}.@values"))?;
                let len_max = (REQUEST_BYTES_MAX - 2) / (value.bytes_min + 6);
                let map = Type::Map(Box::new(value.cel_type));
                (map.at_most(constraints.and_then(|it| it.properties_max).unwrap_or(len_max)), 2)
            }
            _ => declare_object(node, name),
        },
    };
    let cel_type = if node.nullable { Type::Nullable(Box::new(cel_type)) } else { cel_type };
    Some(DeclaredType { cel_type, bytes_min })
}

fn declare_string(constraints: Option<&ValueConstraints>) -> (Type, u64) {
    let format = constraints.and_then(|it| it.format.as_ref()).map_or("", |it| it.name.as_str());
    match format {
        "byte" => {
            let length_max = constraints.and_then(|it| it.length_max);
            (Type::Bytes.at_most(length_max.unwrap_or(REQUEST_BYTES_MAX - 2)), 2)
        }
        "duration" => (Type::Duration.at_most(32), 3),
        "date" => (Type::Timestamp.at_most(12), 12),
        "date-time" => (Type::Timestamp.at_most(32), 21),
        _ => (Type::String.at_most(string_len_max(constraints)), 2),
    }
}

/// The maximum length in bytes, as in upstream's estimates: up to four per character.
fn string_len_max(constraints: Option<&ValueConstraints>) -> u64 {
    let length_max = constraints.and_then(|it| it.length_max).map(|it| it.saturating_mul(4));
    let longest = constraints
        .and_then(|it| it.enum_values.iter().filter_map(Value::as_str).map(str::len).max());
    length_max.or(longest.map(|it| it as u64)).unwrap_or(REQUEST_BYTES_MAX - 2)
}

/// Whether the schema declares all of `apiVersion`, `kind`, `metadata.name` and `metadata.generateName`. Only then do
/// its own limits for these fields, such as a `maxLength`, apply to cost estimates.
fn declares_type_and_names(node: &StructuralNode) -> bool {
    let has_string_field = |node: &StructuralNode, name: &str| {
        node.child(name).is_some_and(|it| it.json_type == Some(JsonType::String))
    };
    let has_names =
        |it: &StructuralNode| has_string_field(it, "name") && has_string_field(it, "generateName");
    has_string_field(node, "apiVersion")
        && has_string_field(node, "kind")
        && node.child("metadata").is_some_and(has_names)
}

fn declare_object(node: &StructuralNode, name: &str) -> (Type, u64) {
    let required = node.constraints.as_ref().map_or(&[][..], |it| it.required.as_slice());
    let required: BTreeSet<&str> = required.iter().map(String::as_str).collect();
    let (mut fields, mut bytes_min) = (BTreeMap::new(), 2);
    for (field, node) in &node.properties {
        let Some(declared) = declare_type(node, &format!("{name}.{field}")) else { continue };
        if required.contains(field.as_str()) && node.default.is_none() {
            bytes_min += field.len() as u64 + declared.bytes_min + 4;
        }
        fields.insert(field.clone(), declared.cel_type);
    }
    if node.is_resource && !declares_type_and_names(node) {
        let string_type = || declare_string(None).0;
        let meta = ["name", "generateName"].map(|field| (field.to_owned(), string_type()));
        let meta = Type::Object { name: format!("{name}.metadata"), fields: meta.into() };
        fields.extend([
            ("apiVersion".to_owned(), string_type()),
            ("kind".to_owned(), string_type()),
            ("metadata".to_owned(), meta),
        ]);
    }
    (Type::Object { name: name.to_owned(), fields }, bytes_min)
}

#[cfg(test)]
mod tests;
