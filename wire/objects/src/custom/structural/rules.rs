//! `x-kubernetes-validations`: rules in the Common Expression Language. All of its use for custom kinds is here.
//!
//! A node's rules are compiled once, when the definition is read, against the types of its own fields. They then see each
//! value of the node as `self`, and as `oldSelf` what it was, where the two can be told to be the same: fields by name,
//! elements of map lists by key.

use std::collections::{BTreeMap, BTreeSet};

use kactor_cel::limits::{OBJECT_COST_MAX, REQUEST_BYTES_MAX};
use kactor_cel::{Bindings, Budget, Declaration, EvaluateError, Program, Type};
use kactor_schema::ListType;
use serde_json::Value;

use crate::field_error::FieldError;
use crate::tree;

use super::field_path::field_path;
use super::pairs::Pairs;
use super::validate::Faults;
use super::{Additional, JsonType, Limits, Node, Place};

pub(super) use kactor_cel::limits::{ESTIMATED_COST_MAX, ESTIMATED_DEFINITION_COST_MAX};

const MESSAGE_BYTES_MAX: usize = 5 * 1024;
const OUT_OF_BUDGET: &str =
    "validation failed due to running out of cost budget, no further validation rules will be run";

/// The rules of one node.
#[derive(Debug)]
pub(super) struct Rules {
    pub each: Vec<Rule>,
    self_type: Type,
    optional_type: Type,
    /// How many values of the node one request can hold at most.
    pub n_values_max: u64,
}

#[derive(Debug)]
pub(super) struct Rule {
    text: String,
    message: String,
    reason: String,
    /// Where its errors point, from the node on.
    pub field_path: Option<String>,
    /// `optionalOldSelf`: the rule also judges values that have no predecessor.
    is_old_optional: bool,
    pub reads_old: bool,
    pub program: Compiled,
    pub message_program: Option<Compiled>,
}

/// The error is what is wrong with the expression.
pub(super) type Compiled = Result<Program, String>;

/// What an evaluation can cost at most.
pub(super) fn estimate(program: &Compiled) -> Result<u64, &str> {
    program.as_ref().map(Program::estimate).map_err(String::as_str)
}

impl Rules {
    /// None without rules. A node whose type expressions cannot name has only rules that fail.
    pub fn parse(node: &Node, given: &[Value]) -> Option<Rules> {
        if given.is_empty() {
            return None;
        }
        let declared = declare(node, "self");
        let bytes_min = declared.as_ref().map_or(1, |it| it.bytes_min);
        let self_type = declared.map(|it| it.kind);
        let each = given.iter().map(|it| Rule::parse(node, it, self_type.as_ref())).collect();
        let self_type = self_type.unwrap_or(Type::Dyn);
        Some(Rules {
            each,
            optional_type: Type::Optional(Box::new(self_type.clone())),
            self_type,
            n_values_max: REQUEST_BYTES_MAX / (bytes_min + 1),
        })
    }
}

impl Rule {
    fn parse(node: &Node, given: &Value, self_type: Option<&Type>) -> Rule {
        let text = tree::text(given, "rule").trim().to_owned();
        let is_old_optional = tree::is_true(given, "optionalOldSelf");
        let compile = |text: &str, wanted: Type, why: &str| -> Compiled {
            let self_type =
                self_type.ok_or("unable to convert structural schema to CEL declarations")?;
            let old_type = match is_old_optional {
                true => Type::Optional(Box::new(self_type.clone())),
                false => self_type.clone(),
            };
            let named = Declaration::new().variable("self", self_type.clone());
            let named = named.variable("oldSelf", old_type);
            let program = Program::compile(text, &named).map_err(|it| format!("{why}{it}"))?;
            match *program.result_type().plain() == wanted {
                true => Ok(program),
                false if wanted == Type::Bool => {
                    Err("cel expression must evaluate to a bool".to_owned())
                }
                false => Err("messageExpression must evaluate to a string".to_owned()),
            }
        };
        let program = compile(&text, Type::Bool, "compilation failed: ");
        // An expression that needs `oldSelf` is one that does not compile without it.
        let reads_old = text.contains("oldSelf") && program.is_ok() && {
            let without = self_type.cloned().unwrap_or(Type::Dyn);
            Program::compile(&text, &Declaration::new().variable("self", without)).is_err()
        };
        let message = tree::text(given, "messageExpression");
        let message_program = (!message.is_empty())
            .then(|| compile(message, Type::String, "messageExpression compilation failed: "));
        Rule {
            text,
            message: tree::text(given, "message").trim().to_owned(),
            reason: tree::text(given, "reason").to_owned(),
            field_path: field_path(node, tree::text(given, "fieldPath")),
            is_old_optional,
            reads_old,
            program,
            message_program,
        }
    }

    /// What errors call the rule.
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

/// Runs every rule over every value that it is for.
pub(super) fn validate(
    root: &Node,
    new: &Value,
    old: Option<&Value>,
    at: &Place<'_>,
) -> Vec<FieldError> {
    let budget = Budget::new(OBJECT_COST_MAX);
    let mut run = Run { faults: Faults::default(), budget, has_ended: false };
    let before = Before { old, is_same: true, nearest: old.map(|old| (new, old)) };
    run.walk(root, new, before, at);
    run.faults.errors
}

struct Run {
    faults: Faults,
    budget: Budget,
    /// Nothing is judged once the budget is gone.
    has_ended: bool,
}

/// A value that a node's rules judge.
#[derive(Clone, Copy)]
struct Subject<'a> {
    rules: &'a Rules,
    new: &'a Value,
    before: Before<'a>,
}

/// What a value was before the update.
#[derive(Clone, Copy)]
struct Before<'a> {
    /// What stood in its place.
    old: Option<&'a Value>,
    /// Whether that was surely the same thing, so that rules may call it `oldSelf`.
    is_same: bool,
    /// The value itself or the innermost around it whose old one is known: what is unchanged is let through.
    nearest: Option<(&'a Value, &'a Value)>,
}

impl<'a> Before<'a> {
    fn below(self, new: &'a Value, old: Option<&'a Value>, is_same: bool) -> Before<'a> {
        let nearest = old.map(|old| (new, old)).or(self.nearest);
        Before { old, is_same: self.is_same && is_same, nearest }
    }

    fn old_self(self) -> Option<&'a Value> {
        self.old.filter(|old| self.is_same && !old.is_null())
    }

    fn is_unchanged(self) -> bool {
        self.nearest.is_some_and(|(new, old)| new == old)
    }
}

impl<'a> Subject<'a> {
    fn bindings(self, rule: &Rule) -> Bindings<'a> {
        static NONE: Value = Value::Null;
        let bindings = Bindings::new().bind("self", self.new, &self.rules.self_type);
        match (self.before.old_self(), rule.is_old_optional) {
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

impl Run {
    fn walk<'a>(&mut self, node: &'a Node, new: &'a Value, before: Before<'a>, at: &Place<'_>) {
        if self.has_ended || new.is_null() || !node.has_rules {
            return;
        }
        if let Some(rules) = &node.rules {
            let subject = Subject { rules, new, before };
            for rule in &rules.each {
                if !self.has_ended {
                    self.judge(rule, subject, at);
                }
            }
        }
        match (new, &node.items) {
            (Value::Object(fields), _) => {
                for (name, value) in fields {
                    if let Some(child) = node.child(name) {
                        let old = before.old.and_then(|it| it.get(name.as_str()));
                        let before = before.below(value, old, true);
                        self.walk(child, value, before, &node.place(at, name));
                    }
                }
            }
            (Value::Array(items), Some(child)) => {
                let pairs = Pairs::of(node, before.old);
                let is_same = node.list_type == Some(ListType::Map);
                for (index, item) in items.iter().enumerate() {
                    let before = before.below(item, pairs.find(index, item), is_same);
                    self.walk(child, item, before, &Place::Index(at, index));
                }
            }
            _ => {}
        }
    }

    fn judge<'a>(&mut self, rule: &'a Rule, subject: Subject<'a>, at: &Place<'_>) {
        let program = match &rule.program {
            Ok(program) => program,
            Err(why) => {
                let why = format!("rule compile error: {why}");
                return self.faults.invalid(at, subject.type_name(), why);
            }
        };
        if rule.reads_old && !rule.is_old_optional && subject.before.old_self().is_none() {
            return;
        }
        let name = rule.name();
        let error = match program.evaluate(&subject.bindings(rule), &mut self.budget) {
            Ok(value) if value.as_bool() == Some(true) => return,
            Ok(_) => return self.refuse(rule, subject, at),
            Err(error) => error,
        };
        let why = match &error {
            EvaluateError::Budget => OUT_OF_BUDGET.to_owned(),
            EvaluateError::Cost => {
                format!(
                    "'{error}': no further validation rules will be run due to call cost exceeds limit for rule: {name}"
                )
            }
            EvaluateError::Failed(why) if why.starts_with("no such overload") => {
                format!(
                    "'{why}': call arguments did not match a supported operator, function or macro signature for rule: {name}"
                )
            }
            _ => format!("{error} evaluating rule: {name}"),
        };
        self.has_ended = matches!(error, EvaluateError::Budget | EvaluateError::Cost);
        self.faults.invalid(at, subject.type_name(), why);
    }

    fn refuse<'a>(&mut self, rule: &'a Rule, subject: Subject<'a>, at: &Place<'_>) {
        if !rule.reads_old && subject.before.is_unchanged() {
            return;
        }
        let message = match &rule.message_program {
            Some(Ok(program)) => program.evaluate(&subject.bindings(rule), &mut self.budget),
            _ => Err(EvaluateError::Failed(String::new())),
        };
        let message = match message {
            Ok(value) => value.as_str().and_then(usable_message),
            Err(EvaluateError::Budget | EvaluateError::Cost) => {
                self.has_ended = true;
                let why = "messageExpression evaluation failed due to running out of cost budget, no further validation rules will be run";
                return self.faults.invalid(at, subject.type_name(), why.to_owned());
            }
            Err(_) => None,
        };
        let message = message.unwrap_or_else(|| rule.default_message());
        let path = match &rule.field_path {
            Some(below) => at.path().child(below),
            None => at.path(),
        };
        let is_whole = subject.new.is_object() || subject.new.is_array();
        self.faults.push(match rule.reason.as_str() {
            "FieldValueForbidden" => FieldError::forbidden(path, message),
            "FieldValueRequired" => FieldError::required(path, message),
            "FieldValueDuplicate" => FieldError::duplicate(path, subject.new.clone()),
            _ if is_whole => FieldError::invalid_whole(path, message),
            _ => FieldError::invalid(path, subject.new.clone(), message),
        });
    }
}

/// What a messageExpression gave, if it is one line of a decent length.
fn usable_message(text: &str) -> Option<String> {
    let text = text.trim();
    let is_usable = !text.is_empty() && text.len() <= MESSAGE_BYTES_MAX && !text.contains('\n');
    is_usable.then(|| text.to_owned())
}

/// A node as expressions see it, and the fewest bytes that a value of it takes in a request: what has no limit of its own
/// is limited by the request that brings it.
struct Declared {
    kind: Type,
    bytes_min: u64,
}

/// The type of a whole object; anything where its schema does not say.
pub(super) fn declared(root: &Node, name: &str) -> Type {
    declare(root, name).map_or(Type::Dyn, |it| it.kind)
}

/// None for what expressions cannot name: values without a type. `name` tells one object type from another.
fn declare(node: &Node, name: &str) -> Option<Declared> {
    let limits = node.limits.as_deref();
    let (kind, bytes_min) = match node.json_type {
        // As large as its text may be.
        _ if node.int_or_string => (Type::Dyn.at_most(text_len_max(limits)), 1),
        None => return None,
        Some(JsonType::Boolean) => (Type::Bool, 4),
        Some(JsonType::Number) => (Type::Double, 1),
        Some(JsonType::Integer) => (Type::Int, 1),
        Some(JsonType::String) => declare_text(limits),
        Some(JsonType::Array) => {
            let item = declare(node.items.as_deref()?, &format!("{name}.@items"))?;
            let len_max = (REQUEST_BYTES_MAX - 2) / (item.bytes_min + 1);
            let element = Box::new(item.kind);
            let list = match node.list_type {
                Some(ListType::Set) => Type::Set(element),
                Some(ListType::Map) => Type::Keyed { element, keys: node.keys.clone() },
                Some(ListType::Atomic) | None => Type::List(element),
            };
            (list.at_most(limits.and_then(|it| it.items_max).unwrap_or(len_max)), 2)
        }
        Some(JsonType::Object) => match &node.additional {
            Additional::Each(each) => {
                let value = declare(each, &format!("{name}.@values"))?;
                let len_max = (REQUEST_BYTES_MAX - 2) / (value.bytes_min + 6);
                let map = Type::Map(Box::new(value.kind));
                (map.at_most(limits.and_then(|it| it.properties_max).unwrap_or(len_max)), 2)
            }
            _ => declare_object(node, name),
        },
    };
    let kind = if node.nullable { Type::Nullable(Box::new(kind)) } else { kind };
    Some(Declared { kind, bytes_min })
}

fn declare_text(limits: Option<&Limits>) -> (Type, u64) {
    let format = limits.and_then(|it| it.format.as_ref()).map_or("", |it| it.name.as_str());
    match format {
        "byte" => {
            let length_max = limits.and_then(|it| it.length_max);
            (Type::Bytes.at_most(length_max.unwrap_or(REQUEST_BYTES_MAX - 2)), 2)
        }
        "duration" => (Type::Duration.at_most(32), 3),
        "date" => (Type::Timestamp.at_most(12), 12),
        "date-time" => (Type::Timestamp.at_most(32), 21),
        _ => (Type::String.at_most(text_len_max(limits)), 2),
    }
}

/// Counts bytes, as upstream's estimates do: a character may take four.
fn text_len_max(limits: Option<&Limits>) -> u64 {
    let length_max = limits.and_then(|it| it.length_max).map(|it| it.saturating_mul(4));
    let longest =
        limits.and_then(|it| it.allowed.iter().filter_map(Value::as_str).map(str::len).max());
    length_max.or(longest.map(|it| it as u64)).unwrap_or(REQUEST_BYTES_MAX - 2)
}

fn declare_object(node: &Node, name: &str) -> (Type, u64) {
    let required = node.limits.as_ref().map_or(&[][..], |it| it.required.as_slice());
    let required: BTreeSet<&str> = required.iter().map(String::as_str).collect();
    let (mut fields, mut bytes_min) = (BTreeMap::new(), 2);
    for (field, node) in &node.properties {
        let Some(declared) = declare(node, &format!("{name}.{field}")) else { continue };
        if required.contains(field.as_str()) && node.default.is_none() {
            bytes_min += field.len() as u64 + declared.bytes_min + 4;
        }
        fields.insert(field.clone(), declared.kind);
    }
    if node.is_resource {
        let text = || declare_text(None).0;
        let meta = ["name", "generateName"].map(|field| (field.to_owned(), text()));
        let meta = Type::Object { name: format!("{name}.metadata"), fields: meta.into() };
        fields.extend([
            ("apiVersion".to_owned(), text()),
            ("kind".to_owned(), text()),
            ("metadata".to_owned(), meta),
        ]);
    }
    (Type::Object { name: name.to_owned(), fields }, bytes_min)
}

#[cfg(test)]
mod tests;
