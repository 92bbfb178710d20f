//! Finds types, functions and prices of all parts of an expression, and says what is wrong in cel-go's words.

mod calls;
mod loops;

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use crate::cost::{LIST, MAP, MESSAGE};
use crate::declaration::{Declaration, Type};
use crate::error::Fault;
use crate::escape::{escaped, is_reserved};
use crate::estimate::{self, Price};
use crate::kind::Kind;
use crate::parser;
use crate::syntax::{Element, Entry, Expression, Field, Node};
use crate::value::Value;

/// The type of the whole and the most that it can cost. The tree is made ready to run on the way.
pub(crate) fn check(node: &mut Node, declaration: &Declaration) -> Result<(Type, u64), Vec<Fault>> {
    let mut checker = Checker { declaration, locals: Vec::new(), faults: Vec::new(), patterns: 0 };
    let whole = checker.node(node);
    if checker.faults.is_empty() {
        Ok((whole.kind.declared(), whole.price.cost))
    } else {
        Err(checker.faults)
    }
}

/// Names that stand for types where no variable has them.
const TYPES: &[&str] = &[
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

struct Checker<'t> {
    declaration: &'t Declaration,
    /// Variables of macros, the innermost last.
    locals: Vec<(Arc<str>, Checked<'t>)>,
    faults: Vec<Fault>,
    /// How many were compiled.
    patterns: usize,
}

#[derive(Debug, Clone)]
struct Checked<'t> {
    kind: Kind<'t>,
    price: Price<'t>,
}

impl<'t> Checker<'t> {
    fn fault(&mut self, at: usize, message: String) -> Kind<'t> {
        self.faults.push(Fault::new(at, message));
        Kind::Error
    }

    fn undeclared(&mut self, at: usize, name: &str) -> Kind<'t> {
        self.fault(at, format!("undeclared reference to '{name}' (in container '')"))
    }

    fn mismatch(&mut self, at: usize, expected: &Kind<'t>, found: &Kind<'t>) -> Kind<'t> {
        self.fault(at, format!("expected type '{expected}' but found '{found}'"))
    }

    fn node(&mut self, node: &mut Node) -> Checked<'t> {
        if let Some(found) = self.named(node) {
            return found;
        }
        let at = node.at;
        match &mut node.expression {
            Expression::Literal(value) => {
                Checked { kind: literal(value), price: Price::literal(value) }
            }
            Expression::Name(name) => {
                let name = name.clone();
                Checked { kind: self.undeclared(at, &name), price: Price::sized(1, 1) }
            }
            Expression::Select { operand, field, is_optional } => {
                self.select(at, operand, field, *is_optional)
            }
            Expression::Has { operand, field } => {
                if let Some(name) = self.dotted(operand, field) {
                    node.expression = Expression::HasVariable(name);
                    return Checked { kind: Kind::Bool, price: Price::sized(1, 1) };
                }
                let selected = self.select(at, operand, field, false);
                // Upstream asks nothing for the test itself.
                let cost = selected.price.cost.saturating_sub(1);
                Checked { kind: Kind::Bool, price: Price::sized(cost, 1) }
            }
            Expression::HasVariable(_) => Checked { kind: Kind::Bool, price: Price::sized(1, 1) },
            Expression::Call(call) => self.call(at, call),
            Expression::And(terms) | Expression::Or(terms) => self.logical(terms),
            Expression::Conditional(parts) => self.conditional(at, parts),
            Expression::List(elements) => self.list(elements),
            Expression::Map(entries) => self.map(entries),
            Expression::Message { name, fields } => self.message(at, name, fields),
            Expression::Fold(fold) => self.fold(fold),
            Expression::Bind { name, value, body } => {
                let value = self.node(value);
                let before = value.price.cost.saturating_add(LIST);
                let body = self.within(vec![(name.clone(), value)], |it| it.node(body));
                let cost = before.saturating_add(body.price.cost);
                Checked { kind: body.kind, price: body.price.with_cost(cost) }
            }
            Expression::OptionalMap { name, operand, body, is_flat } => {
                self.optional_map((at, name.clone()), operand, body, *is_flat)
            }
        }
    }

    /// A variable, also one with dots in its name, or a type.
    fn named(&mut self, node: &mut Node) -> Option<Checked<'t>> {
        let path = parser::path(node)?;
        let root = path.split('.').next().unwrap_or_default();
        if let Some((_, local)) = self.locals.iter().rev().find(|(name, _)| **name == *root) {
            let price = local.price.with_cost(1);
            return (path == root).then(|| Checked { kind: local.kind.clone(), price });
        }
        let declaration: &'t Declaration = self.declaration;
        if let Some(kind) = declaration.find(&path) {
            node.expression = Expression::Name(Arc::from(path));
            return Some(Checked { kind: Kind::of(kind), price: Price::declared(1, kind) });
        }
        let name = TYPES.iter().find(|it| **it == path)?;
        node.expression = Expression::Literal(Value::Type(name));
        Some(Checked { kind: Kind::Type, price: Price::sized(0, 1) })
    }

    /// The variable whose name is all of `operand.field`.
    fn dotted(&self, operand: &Node, field: &str) -> Option<Arc<str>> {
        let path = format!("{}.{field}", parser::path(operand)?);
        let root = path.split('.').next().unwrap_or_default();
        let is_local = self.locals.iter().any(|(name, _)| **name == *root);
        let is_declared = !is_local && self.declaration.find(&path).is_some();
        is_declared.then(|| Arc::from(path))
    }

    /// Runs with these variables on top.
    fn within<R>(
        &mut self,
        variables: Vec<(Arc<str>, Checked<'t>)>,
        run: impl FnOnce(&mut Self) -> R,
    ) -> R {
        let before = self.locals.len();
        self.locals.extend(variables);
        let result = run(self);
        self.locals.truncate(before);
        result
    }

    fn select(
        &mut self,
        at: usize,
        operand: &mut Node,
        field: &mut String,
        is_optional: bool,
    ) -> Checked<'t> {
        let operand = self.node(operand);
        let (target, is_inside) = match operand.kind.present() {
            Kind::Optional(inner) => (inner.present().clone(), true),
            other => (other.clone(), false),
        };
        let kind = match &target {
            Kind::Map(_, value) => (**value).clone(),
            Kind::Object(_, fields) => match field_of(fields, field) {
                Some((name, kind)) => {
                    field.clone_from(name);
                    Kind::of(kind)
                }
                None => self.fault(at, format!("undefined field '{field}'")),
            },
            other if other.is_open() => Kind::Dyn,
            other => self.fault(at, format!("type '{other}' does not support field selection")),
        };
        let cost = operand.price.cost.saturating_add(u64::from(!target.is_open()));
        let kind = if is_optional || is_inside { Kind::Optional(Rc::new(kind)) } else { kind };
        Checked { kind, price: operand.price.field(cost, field) }
    }

    fn logical(&mut self, terms: &mut [Node]) -> Checked<'t> {
        let mut cost: u64 = 0;
        for term in terms {
            let checked = self.node(term);
            self.expect_bool(term.at, &checked.kind);
            cost = cost.saturating_add(checked.price.cost);
        }
        Checked { kind: Kind::Bool, price: Price::sized(cost, 1) }
    }

    fn expect_bool(&mut self, at: usize, found: &Kind<'t>) {
        let found = found.present();
        if !found.is_open() && !matches!(found, Kind::Bool) {
            self.mismatch(at, &Kind::Bool, found);
        }
    }

    fn conditional(&mut self, at: usize, parts: &mut [Node; 3]) -> Checked<'t> {
        let [condition, then, other] = parts;
        let (condition, then, other) = (self.node(condition), self.node(then), self.node(other));
        let is_bool =
            condition.kind.present().is_open() || matches!(condition.kind.present(), Kind::Bool);
        let kind = match then.kind.joined(&other.kind) {
            Some(kind) if is_bool => kind,
            _ => {
                let applied = format!("({}, {}, {})", condition.kind, then.kind, other.kind);
                let message =
                    format!("found no matching overload for '_?_:_' applied to '{applied}'");
                self.fault(at, message)
            }
        };
        let branch = then.price.cost.max(other.price.cost);
        let cost = condition.price.cost.saturating_add(branch);
        Checked { kind, price: then.price.or(&other.price, cost) }
    }

    /// The type that all parts of a literal have: mixed ones are refused, as Kubernetes asks for.
    fn common(&mut self, at: usize, before: Option<Kind<'t>>, kind: Kind<'t>) -> Kind<'t> {
        match before {
            None => kind,
            Some(before) => match before.joined(&kind) {
                Some(joined) => joined,
                None => self.mismatch(at, &before, &kind),
            },
        }
    }

    /// The type of a part that is left out when it is absent.
    fn present(&mut self, at: usize, is_optional: bool, kind: Kind<'t>) -> Kind<'t> {
        match (is_optional, kind.present()) {
            (true, Kind::Optional(inner)) => (**inner).clone(),
            (true, other) if !other.is_open() => {
                let expected = Kind::Optional(Rc::new(other.clone()));
                self.mismatch(at, &expected, other)
            }
            _ => kind,
        }
    }

    fn list(&mut self, elements: &mut [Element]) -> Checked<'t> {
        let mut kind: Option<Kind<'t>> = None;
        let mut prices = Vec::with_capacity(elements.len());
        for element in elements {
            let checked = self.node(&mut element.value);
            let found = self.present(element.value.at, element.is_optional, checked.kind);
            kind = Some(self.common(element.value.at, kind, found));
            prices.push(checked.price);
        }
        let kind = Kind::List(Rc::new(kind.unwrap_or(Kind::Free)));
        Checked { kind, price: estimate::made(LIST, &prices) }
    }

    fn map(&mut self, entries: &mut [Entry]) -> Checked<'t> {
        let (mut keys, mut values): (Option<Kind<'t>>, Option<Kind<'t>>) = (None, None);
        let mut prices = Vec::with_capacity(entries.len());
        for entry in entries {
            let key = self.node(&mut entry.key);
            keys = Some(self.common(entry.key.at, keys, key.kind));
            let value = self.node(&mut entry.value);
            let found = self.present(entry.value.at, entry.is_optional, value.kind);
            values = Some(self.common(entry.value.at, values, found));
            let cost = key.price.cost.saturating_add(value.price.cost);
            prices.push(value.price.with_cost(cost));
        }
        let (key, value) = (keys.unwrap_or(Kind::Free), values.unwrap_or(Kind::Free));
        // No map has such keys. A type that held another one twice would double with each `.map(x, {x: x})`.
        let is_nested = matches!(key.present(), Kind::List(_) | Kind::Map(..) | Kind::Optional(_));
        let key = if is_nested { Kind::Dyn } else { key };
        let kind = Kind::Map(Rc::new(key), Rc::new(value));
        Checked { kind, price: estimate::made(MAP, &prices) }
    }

    fn message(&mut self, at: usize, name: &str, fields: &mut [Field]) -> Checked<'t> {
        let mut prices = Vec::with_capacity(fields.len());
        for field in fields {
            let value = self.node(&mut field.value);
            self.present(field.value.at, field.is_optional, value.kind);
            prices.push(value.price);
        }
        let is_known = self.declaration.has_message(name);
        let kind = if is_known { Kind::Dyn } else { self.undeclared(at, name) };
        Checked { kind, price: estimate::made(MESSAGE, &prices) }
    }
}

fn literal<'t>(value: &Value<'_>) -> Kind<'t> {
    match value {
        Value::Null => Kind::Null,
        Value::Bool(_) => Kind::Bool,
        Value::Int(_) => Kind::Int,
        Value::Uint(_) => Kind::Uint,
        Value::Double(_) => Kind::Double,
        Value::Text(_) => Kind::Text,
        Value::Bytes(_) => Kind::Bytes,
        Value::Type(_) => Kind::Type,
        _ => Kind::Dyn,
    }
}

/// The field that is written so: `foo__dash__bar`. A reserved word may also stand as it is.
fn field_of<'t>(
    fields: &'t BTreeMap<String, Type>,
    written: &str,
) -> Option<(&'t String, &'t Type)> {
    let is_written = |name: &str| escaped(name).as_deref() == Some(written);
    let same =
        fields.get_key_value(written).filter(|(name, _)| is_reserved(name) || is_written(name));
    same.or_else(|| fields.iter().find(|(name, _)| is_written(name)))
}
