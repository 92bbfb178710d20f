//! The type checker: resolves the types and overloads of an expression, estimates its cost, and reports errors with
//! cel-go's messages.

mod calls;
mod comprehensions;
mod formats;

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use crate::checked_type::CheckedType;
use crate::cost::{LIST_BASE_COST, MAP_BASE_COST, MESSAGE_BASE_COST};
use crate::declaration::{CelEnv, Type};
use crate::error::SourceError;
use crate::escape::{escape, is_reserved};
use crate::estimate::{self, CostEstimate};
use crate::parser;
use crate::syntax::{AstNode, Expression, ListElement, MapEntry, MessageField};
use crate::value::Value;

/// The result of successfully checking an expression.
pub(crate) struct TypeCheckResult {
    pub(crate) result_type: Type,
    pub(crate) estimated_cost: u64,
    /// Errors for constructs that kactor can run but Kubernetes would not compile.
    pub(crate) nonstandard_errors: Vec<SourceError>,
}

/// Type-checks the syntax tree, and rewrites it for evaluation at the same time.
pub(crate) fn check(node: &mut AstNode, env: &CelEnv) -> Result<TypeCheckResult, Vec<SourceError>> {
    let root = env.find("self").or_else(|| env.find("device"));
    let mut checker = TypeChecker {
        env,
        locals: Vec::new(),
        errors: Vec::new(),
        nonstandard_errors: Vec::new(),
        regex_count: 0,
        root_size: root.map_or(u64::MAX, estimate::size_max),
        format_depth: 0,
        last_list_types: Vec::new(),
    };
    let checked = checker.check_node(node);
    if !checker.errors.is_empty() {
        return Err(checker.errors);
    }
    let nonstandard = checker.nonstandard_errors;
    Ok(TypeCheckResult {
        result_type: checked.ty.to_declared(),
        estimated_cost: checked.estimate.cost,
        nonstandard_errors: nonstandard,
    })
}

/// The identifiers that denote types, unless a variable shadows them.
const TYPE_NAMES: &[&str] = &[
    "null_type",
    "bool",
    "int",
    "uint",
    "double",
    "string",
    "bytes",
    "list",
    "map",
    "type",
    "optional_type",
    "google.protobuf.Duration",
    "google.protobuf.Timestamp",
    "net.IP",
    "net.CIDR",
];

struct TypeChecker<'t> {
    env: &'t CelEnv,
    /// The variables bound by macros, innermost last.
    locals: Vec<(Arc<str>, CheckedExpr<'t>)>,
    errors: Vec<SourceError>,
    /// Errors for constructs that kactor can run but Kubernetes would not compile. They do not prevent evaluation. See
    /// `Program::check_compatibility`.
    nonstandard_errors: Vec<SourceError>,
    /// The number of regexes compiled so far.
    regex_count: usize,
    /// The size of the variable (`self` or `device`) from which Kubernetes' size estimator resolves all paths.
    root_size: u64,
    /// The number of enclosing `format` calls, whose list literals may mix types.
    format_depth: usize,
    /// The element types of the most recently checked list literal.
    last_list_types: Vec<CheckedType<'t>>,
}

#[derive(Debug, Clone)]
struct CheckedExpr<'t> {
    ty: CheckedType<'t>,
    estimate: CostEstimate<'t>,
}

impl<'t> TypeChecker<'t> {
    fn error(&mut self, offset: usize, message: String) -> CheckedType<'t> {
        self.errors.push(SourceError::new(offset, message));
        CheckedType::Error
    }

    fn record_incompatibility(&mut self, offset: usize, message: impl Into<String>) {
        self.nonstandard_errors.push(SourceError::new(offset, message));
    }

    fn undeclared_error(&mut self, offset: usize, name: &str) -> CheckedType<'t> {
        self.error(offset, format!("undeclared reference to '{name}' (in container '')"))
    }

    fn mismatch_error(
        &mut self,
        offset: usize,
        expected: &CheckedType<'t>,
        actual: &CheckedType<'t>,
    ) -> CheckedType<'t> {
        self.error(offset, format!("expected type '{expected}' but found '{actual}'"))
    }

    fn check_node(&mut self, node: &mut AstNode) -> CheckedExpr<'t> {
        if let Some(resolved) = self.resolve_name(node) {
            return resolved;
        }
        let offset = node.offset;
        match &mut node.expression {
            Expression::Literal(value) => {
                CheckedExpr { ty: literal_type(value), estimate: CostEstimate::literal(value) }
            }
            Expression::Identifier(name) => {
                let name = name.clone();
                CheckedExpr {
                    ty: self.undeclared_error(offset, &name),
                    estimate: CostEstimate::sized(1, 1),
                }
            }
            Expression::Select { operand, field, is_optional } => {
                self.check_select(offset, operand, field, *is_optional)
            }
            Expression::Has { operand, field } => {
                if let Some(name) = self.dotted_variable(operand, field) {
                    node.expression = Expression::HasVariable(name);
                    return CheckedExpr {
                        ty: CheckedType::Bool,
                        estimate: CostEstimate::sized(1, 1),
                    };
                }
                let selected = self.check_select(offset, operand, field, false);
                // Upstream charges nothing for the presence test itself.
                let cost = selected.estimate.cost.saturating_sub(1);
                CheckedExpr { ty: CheckedType::Bool, estimate: CostEstimate::sized(cost, 1) }
            }
            Expression::HasVariable(_) => {
                CheckedExpr { ty: CheckedType::Bool, estimate: CostEstimate::sized(1, 1) }
            }
            Expression::Call(call) => self.check_call(offset, call),
            Expression::And(terms) | Expression::Or(terms) => self.check_logical(terms),
            Expression::Conditional(operands) => self.check_conditional(offset, operands),
            Expression::List(elements) => self.check_list(elements),
            Expression::Map(entries) => self.check_map(entries),
            Expression::Message { name, fields } => self.check_message(offset, name, fields),
            Expression::Comprehension(comprehension) => self.check_comprehension(comprehension),
            Expression::Bind { name, value, body } => {
                if !self.env.has_bind() {
                    self.record_incompatibility(
                        offset,
                        "undeclared reference to 'bind' (in container '')",
                    );
                }
                let value = self.check_node(value);
                let value_cost = value.estimate.cost.saturating_add(LIST_BASE_COST);
                let body = self.with_locals(vec![(name.clone(), value)], |it| it.check_node(body));
                let cost = value_cost.saturating_add(body.estimate.cost);
                CheckedExpr { ty: body.ty, estimate: body.estimate.with_cost(cost) }
            }
            Expression::OptionalMap { name, operand, body, is_flat } => {
                self.check_optional_map((offset, name.clone()), operand, body, *is_flat)
            }
        }
    }

    /// Resolves a variable, which may have a dotted name, or a type name.
    fn resolve_name(&mut self, node: &mut AstNode) -> Option<CheckedExpr<'t>> {
        let path = parser::dotted_name(node)?;
        let root = path.split('.').next().unwrap_or_default();
        if let Some((_, local)) = self.locals.iter().rev().find(|(name, _)| **name == *root) {
            let estimate = local.estimate.with_cost(1);
            return (path == root).then(|| CheckedExpr { ty: local.ty.clone(), estimate });
        }
        let env: &'t CelEnv = self.env;
        if let Some(ty) = env.find(&path) {
            node.expression = Expression::Identifier(Arc::from(path));
            return Some(CheckedExpr {
                ty: CheckedType::from_declared(ty),
                estimate: CostEstimate::declared(1, ty),
            });
        }
        let name = TYPE_NAMES.iter().find(|it| **it == path)?;
        node.expression = Expression::Literal(Value::Type(name));
        Some(CheckedExpr { ty: CheckedType::Type, estimate: CostEstimate::sized(0, 1) })
    }

    /// The variable whose full name is `operand.field`, if one is declared.
    fn dotted_variable(&self, operand: &AstNode, field: &str) -> Option<Arc<str>> {
        let path = format!("{}.{field}", parser::dotted_name(operand)?);
        let root = path.split('.').next().unwrap_or_default();
        let is_local = self.locals.iter().any(|(name, _)| **name == *root);
        let is_declared = !is_local && self.env.find(&path).is_some();
        is_declared.then(|| Arc::from(path))
    }

    /// Calls `run` with these variables in scope.
    fn with_locals<R>(
        &mut self,
        variables: Vec<(Arc<str>, CheckedExpr<'t>)>,
        run: impl FnOnce(&mut Self) -> R,
    ) -> R {
        let outer_len = self.locals.len();
        self.locals.extend(variables);
        let result = run(self);
        self.locals.truncate(outer_len);
        result
    }

    fn check_select(
        &mut self,
        offset: usize,
        operand: &mut AstNode,
        field: &mut String,
        is_optional: bool,
    ) -> CheckedExpr<'t> {
        let operand = self.check_node(operand);
        let (target, is_in_optional) = match operand.ty.non_null() {
            CheckedType::Optional(inner) => (inner.non_null().clone(), true),
            other => (other.clone(), false),
        };
        let ty = match &target {
            CheckedType::Map(_, value) => (**value).clone(),
            CheckedType::Object(_, fields) => match find_field(fields, field) {
                Some((name, ty)) => {
                    field.clone_from(name);
                    CheckedType::from_declared(ty)
                }
                None => self.error(offset, format!("undefined field '{field}'")),
            },
            other if other.is_dynamic() => CheckedType::Dyn,
            other => self.error(offset, format!("type '{other}' does not support field selection")),
        };
        let cost = operand.estimate.cost.saturating_add(u64::from(!target.is_dynamic()));
        let ty =
            if is_optional || is_in_optional { CheckedType::Optional(Rc::new(ty)) } else { ty };
        let estimate =
            operand.estimate.field(cost, field).child_of(&operand.estimate, self.root_size);
        CheckedExpr { ty, estimate: if is_optional { estimate.without_path() } else { estimate } }
    }

    fn check_logical(&mut self, terms: &mut [AstNode]) -> CheckedExpr<'t> {
        let mut cost: u64 = 0;
        for term in terms {
            let checked = self.check_node(term);
            self.expect_bool(term.offset, &checked.ty);
            cost = cost.saturating_add(checked.estimate.cost);
        }
        CheckedExpr { ty: CheckedType::Bool, estimate: CostEstimate::sized(cost, 1) }
    }

    fn expect_bool(&mut self, offset: usize, actual: &CheckedType<'t>) {
        let actual = actual.non_null();
        if !actual.is_dynamic() && !matches!(actual, CheckedType::Bool) {
            self.mismatch_error(offset, &CheckedType::Bool, actual);
        }
    }

    fn check_conditional(&mut self, offset: usize, operands: &mut [AstNode; 3]) -> CheckedExpr<'t> {
        let [condition, if_true, if_false] = operands;
        let (condition, if_true, if_false) =
            (self.check_node(condition), self.check_node(if_true), self.check_node(if_false));
        let is_bool = condition.ty.non_null().is_dynamic()
            || matches!(condition.ty.non_null(), CheckedType::Bool);
        let ty = match if_true.ty.unify(&if_false.ty) {
            Some(ty) if is_bool => ty,
            _ => {
                let operand_types = format!("({}, {}, {})", condition.ty, if_true.ty, if_false.ty);
                let message =
                    format!("found no matching overload for '_?_:_' applied to '{operand_types}'");
                self.error(offset, message)
            }
        };
        let branch_cost = if_true.estimate.cost.max(if_false.estimate.cost);
        let cost = condition.estimate.cost.saturating_add(branch_cost);
        CheckedExpr {
            ty,
            estimate: if_true.estimate.union(&if_false.estimate, cost).without_path(),
        }
    }

    /// The common type of the elements of a literal. Mixed types are rejected, as Kubernetes requires.
    fn common_type(
        &mut self,
        offset: usize,
        previous: Option<CheckedType<'t>>,
        ty: CheckedType<'t>,
    ) -> CheckedType<'t> {
        match previous {
            None => ty,
            Some(previous) => match previous.unify(&ty) {
                Some(unified) => unified,
                None if self.format_depth > 0 => CheckedType::Dyn,
                None => self.mismatch_error(offset, &previous, &ty),
            },
        }
    }

    /// The value type of a literal's element, which is unwrapped if the element is optional.
    fn unwrap_element(
        &mut self,
        offset: usize,
        is_optional: bool,
        ty: CheckedType<'t>,
    ) -> CheckedType<'t> {
        match (is_optional, ty.non_null()) {
            (true, CheckedType::Optional(inner)) => (**inner).clone(),
            (true, other) if !other.is_dynamic() => {
                let expected = CheckedType::Optional(Rc::new(other.clone()));
                self.mismatch_error(offset, &expected, other)
            }
            _ => ty,
        }
    }

    fn check_list(&mut self, elements: &mut [ListElement]) -> CheckedExpr<'t> {
        let mut ty: Option<CheckedType<'t>> = None;
        let mut estimates = Vec::with_capacity(elements.len());
        let mut element_types = Vec::with_capacity(elements.len());
        for element in elements {
            let checked = self.check_node(&mut element.value);
            let element_type =
                self.unwrap_element(element.value.offset, element.is_optional, checked.ty);
            element_types.push(element_type.clone());
            ty = Some(self.common_type(element.value.offset, ty, element_type));
            estimates.push(checked.estimate);
        }
        self.last_list_types = element_types;
        let ty = CheckedType::List(Rc::new(ty.unwrap_or(CheckedType::Unconstrained)));
        CheckedExpr {
            ty,
            estimate: estimate::estimate_collection_literal(LIST_BASE_COST, &estimates),
        }
    }

    fn check_map(&mut self, entries: &mut [MapEntry]) -> CheckedExpr<'t> {
        let (mut keys, mut values): (Option<CheckedType<'t>>, Option<CheckedType<'t>>) =
            (None, None);
        let mut estimates = Vec::with_capacity(entries.len());
        for entry in entries {
            let key = self.check_node(&mut entry.key);
            keys = Some(self.common_type(entry.key.offset, keys, key.ty));
            let value = self.check_node(&mut entry.value);
            let value_type = self.unwrap_element(entry.value.offset, entry.is_optional, value.ty);
            values = Some(self.common_type(entry.value.offset, values, value_type));
            let cost = key.estimate.cost.saturating_add(value.estimate.cost);
            estimates.push(value.estimate.with_cost(cost));
        }
        let (key, value) = (
            keys.unwrap_or(CheckedType::Unconstrained),
            values.unwrap_or(CheckedType::Unconstrained),
        );
        // A list, map or optional cannot be a map key, so the key is typed as `dyn`. Otherwise a type that contains
        // another type twice would double in size with each `.map(x, {x: x})`.
        let is_nested = matches!(
            key.non_null(),
            CheckedType::List(_) | CheckedType::Map(..) | CheckedType::Optional(_)
        );
        let key = if is_nested { CheckedType::Dyn } else { key };
        let ty = CheckedType::Map(Rc::new(key), Rc::new(value));
        CheckedExpr {
            ty,
            estimate: estimate::estimate_collection_literal(MAP_BASE_COST, &estimates),
        }
    }

    fn check_message(
        &mut self,
        offset: usize,
        name: &str,
        fields: &mut [MessageField],
    ) -> CheckedExpr<'t> {
        let mut estimates = Vec::with_capacity(fields.len());
        for field in fields {
            let value = self.check_node(&mut field.value);
            self.unwrap_element(field.value.offset, field.is_optional, value.ty);
            estimates.push(value.estimate);
        }
        let is_known = self.env.has_message(name);
        let ty = if is_known { CheckedType::Dyn } else { self.undeclared_error(offset, name) };
        CheckedExpr {
            ty,
            estimate: estimate::estimate_collection_literal(MESSAGE_BASE_COST, &estimates),
        }
    }
}

fn literal_type<'t>(value: &Value<'_>) -> CheckedType<'t> {
    match value {
        Value::Null => CheckedType::Null,
        Value::Bool(_) => CheckedType::Bool,
        Value::Int(_) => CheckedType::Int,
        Value::Uint(_) => CheckedType::Uint,
        Value::Double(_) => CheckedType::Double,
        Value::String(_) => CheckedType::String,
        Value::Bytes(_) => CheckedType::Bytes,
        Value::Type(_) => CheckedType::Type,
        _ => CheckedType::Dyn,
    }
}

/// Finds a field by its escaped name, such as `foo__dash__bar`. A reserved word also matches unescaped.
fn find_field<'t>(
    fields: &'t BTreeMap<String, Type>,
    escaped_name: &str,
) -> Option<(&'t String, &'t Type)> {
    let has_escaped_name = |name: &str| escape(name).as_deref() == Some(escaped_name);
    let exact_match = fields
        .get_key_value(escaped_name)
        .filter(|(name, _)| is_reserved(name) || has_escaped_name(name));
    exact_match.or_else(|| fields.iter().find(|(name, _)| has_escaped_name(name)))
}
