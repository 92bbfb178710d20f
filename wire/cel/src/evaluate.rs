//! The CEL interpreter: evaluates a type-checked syntax tree with the given bindings, and charges each step to the cost
//! budget.

mod comprehensions;

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::bindings::{Bindings, BoundValue};
use crate::budget::CostBudget;
use crate::cost::{LIST_BASE_COST, MAP_BASE_COST, MESSAGE_BASE_COST};
use crate::error::EvaluateError;
use crate::functions::operators::no_such_key;
use crate::limits::{ALLOCATED_TOTAL_MAX, EVALUATION_COST_MAX, VALUE_LEN_MAX};
use crate::syntax::{AstNode, CallExpr, Expression, ListElement, MapEntry, MessageField};
use crate::value::{EvalResult, ListValue, MapKey, MapValue, StringValue, Value};

/// The memory weight of a list element or map entry, relative to one character.
const ELEMENT_WEIGHT: usize = 32;

pub(crate) struct Interpreter<'a, 'b> {
    bindings: &'b Bindings<'a>,
    budget: &'b mut CostBudget,
    spent: u64,
    /// The total weight of the strings and collections allocated so far.
    allocated: usize,
    /// The variables bound by macros, innermost last.
    locals: Vec<(&'a str, Value<'a>)>,
}

impl<'a, 'b> Interpreter<'a, 'b> {
    pub(crate) fn new(bindings: &'b Bindings<'a>, budget: &'b mut CostBudget) -> Self {
        Self { bindings, budget, spent: 0, allocated: 0, locals: Vec::new() }
    }

    fn spend(&mut self, cost: u64) -> Result<(), EvaluateError> {
        self.spent = self.spent.saturating_add(cost);
        if !self.budget.spend(cost) {
            return Err(EvaluateError::BudgetExhausted);
        }
        if self.spent > EVALUATION_COST_MAX {
            Err(EvaluateError::CostLimitExceeded)
        } else {
            Ok(())
        }
    }

    /// Tracks allocated memory, which the cost budget does not bound.
    fn track_allocation(&mut self, value: &Value<'a>) -> Result<(), EvaluateError> {
        let weight = match value {
            Value::String(StringValue::Owned(it)) => it.len(),
            Value::Bytes(it) => it.len(),
            Value::List(ListValue::Owned(it)) => it.len().saturating_mul(ELEMENT_WEIGHT),
            Value::Map(MapValue::Owned(it)) => it.len().saturating_mul(ELEMENT_WEIGHT),
            _ => return Ok(()),
        };
        self.allocated = self.allocated.saturating_add(weight);
        if self.allocated > ALLOCATED_TOTAL_MAX {
            return Err(EvaluateError::TooLarge { len_max: VALUE_LEN_MAX });
        }
        Ok(())
    }

    pub(crate) fn eval(&mut self, node: &'a AstNode) -> EvalResult<'a> {
        match &node.expression {
            Expression::Literal(value) => Ok(value.clone()),
            Expression::Identifier(name) => self.eval_variable(name),
            Expression::Select { operand, field, is_optional } => {
                self.eval_select(operand, field, *is_optional)
            }
            Expression::Has { operand, field } => self.eval_has(operand, field),
            Expression::HasVariable(name) => self.eval_variable(name).map(|_| Value::Bool(true)),
            Expression::Call(call) => self.eval_call(call),
            Expression::And(terms) => self.eval_logical(terms, false),
            Expression::Or(terms) => self.eval_logical(terms, true),
            Expression::Conditional(operands) => self.eval_conditional(operands),
            Expression::List(elements) => self.eval_list(elements),
            Expression::Map(entries) => self.eval_map(entries),
            Expression::Message { fields, .. } => self.eval_message(fields),
            Expression::Comprehension(comprehension) => self.eval_comprehension(comprehension),
            Expression::Bind { name, value, body } => {
                self.spend(LIST_BASE_COST)?;
                let value = self.eval(value)?;
                self.eval_with_local(name, value, body)
            }
            Expression::OptionalMap { name, operand, body, is_flat } => {
                self.eval_optional_map(name, operand, body, *is_flat)
            }
        }
    }

    fn eval_with_local(
        &mut self,
        name: &'a str,
        value: Value<'a>,
        body: &'a AstNode,
    ) -> EvalResult<'a> {
        self.locals.push((name, value));
        let result = self.eval(body);
        self.locals.pop();
        result
    }

    fn eval_variable(&mut self, name: &str) -> EvalResult<'a> {
        self.spend(1)?;
        if let Some((_, value)) = self.locals.iter().rev().find(|(it, _)| *it == name) {
            return Ok(value.clone());
        }
        match self.bindings.find(name) {
            Some(BoundValue::Json(value, ty)) => Value::from_json(value, ty),
            Some(BoundValue::Computed(value)) => Ok(value.clone()),
            Some(BoundValue::Failed(error)) => Err(EvaluateError::failed(error.as_str())),
            None => Err(EvaluateError::failed(format!("no such attribute(s): {name}"))),
        }
    }

    /// Looks up a field, unwrapping an optional operand. Also returns whether the operand was optional.
    fn lookup_field(
        &mut self,
        operand: &'a AstNode,
        field: &str,
    ) -> Result<(Option<Value<'a>>, bool), EvaluateError> {
        let operand = self.eval(operand)?;
        let (target, is_in_optional) = match &operand {
            Value::Optional(None) => return Ok((None, true)),
            Value::Optional(Some(inner)) => (&**inner, true),
            other => (other, false),
        };
        match target {
            Value::Map(map) => Ok((map.field(field)?, is_in_optional)),
            _ => Err(EvaluateError::no_overload()),
        }
    }

    fn eval_select(
        &mut self,
        operand: &'a AstNode,
        field: &str,
        is_optional: bool,
    ) -> EvalResult<'a> {
        let (value, is_in_optional) = self.lookup_field(operand, field)?;
        self.spend(1)?;
        if is_optional || is_in_optional {
            return Ok(value.map_or(Value::Optional(None), Value::some));
        }
        value.ok_or_else(|| no_such_key(&Value::text(field)))
    }

    fn eval_has(&mut self, operand: &'a AstNode, field: &str) -> EvalResult<'a> {
        Ok(Value::Bool(self.lookup_field(operand, field)?.0.is_some()))
    }

    fn eval_call(&mut self, call: &'a CallExpr) -> EvalResult<'a> {
        let mut arguments = Vec::with_capacity(call.arguments.len());
        for argument in &call.arguments {
            arguments.push(self.eval(argument)?);
            // As in cel-go, the fallback of an optional that has a value is not evaluated, so it cannot fail.
            if let [optional @ Value::Optional(Some(value))] = arguments.as_slice() {
                match call.name.as_str() {
                    "or" => return Ok(optional.clone()),
                    "orValue" => return Ok((**value).clone()),
                    _ => {}
                }
            }
        }
        let overload = call.overloads.iter().find(|it| it.accepts(&arguments));
        let overload = overload.ok_or_else(EvaluateError::no_overload)?;
        self.spend(overload.cost.for_values(&arguments))?;
        let value = (overload.run)(&arguments)?;
        self.track_allocation(&value)?;
        Ok(value)
    }

    /// Evaluates `&&` or `||`. A term that decides the result suppresses the errors of the others, in any order.
    fn eval_logical(&mut self, terms: &'a [AstNode], short_circuit_on: bool) -> EvalResult<'a> {
        let mut first_error = None;
        for term in terms {
            match self.eval_bool(term) {
                Ok(result) if result == short_circuit_on => {
                    return Ok(Value::Bool(short_circuit_on));
                }
                Ok(_) => {}
                Err(error) if error.is_fatal() => return Err(error),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        first_error.map_or(Ok(Value::Bool(!short_circuit_on)), Err)
    }

    fn eval_bool(&mut self, node: &'a AstNode) -> Result<bool, EvaluateError> {
        self.eval(node)?.as_bool().ok_or_else(EvaluateError::no_overload)
    }

    fn eval_conditional(&mut self, operands: &'a [AstNode; 3]) -> EvalResult<'a> {
        let [condition, if_true, if_false] = operands;
        if self.eval_bool(condition)? { self.eval(if_true) } else { self.eval(if_false) }
    }

    /// Evaluates an element of a literal. Returns `None` for an absent optional element.
    fn eval_element(
        &mut self,
        node: &'a AstNode,
        is_optional: bool,
    ) -> Result<Option<Value<'a>>, EvaluateError> {
        match (self.eval(node)?, is_optional) {
            (value, false) => Ok(Some(value)),
            (Value::Optional(value), true) => Ok(value.map(|it| (*it).clone())),
            _ => Err(EvaluateError::no_overload()),
        }
    }

    fn eval_list(&mut self, elements: &'a [ListElement]) -> EvalResult<'a> {
        self.spend(LIST_BASE_COST)?;
        let mut values = Vec::with_capacity(elements.len());
        for element in elements {
            values.extend(self.eval_element(&element.value, element.is_optional)?);
        }
        let list = Value::list(values);
        self.track_allocation(&list)?;
        Ok(list)
    }

    fn eval_map(&mut self, entries: &'a [MapEntry]) -> EvalResult<'a> {
        self.spend(MAP_BASE_COST)?;
        let mut result = BTreeMap::new();
        for entry in entries {
            let key = self.eval(&entry.key)?;
            if let Some(value) = self.eval_element(&entry.value, entry.is_optional)? {
                insert_unique(&mut result, &key, value)?;
            }
        }
        let map = Value::Map(MapValue::Owned(Arc::new(result)));
        self.track_allocation(&map)?;
        Ok(map)
    }

    fn eval_message(&mut self, fields: &'a [MessageField]) -> EvalResult<'a> {
        self.spend(MESSAGE_BASE_COST)?;
        let mut result = BTreeMap::new();
        for field in fields {
            if let Some(value) = self.eval_element(&field.value, field.is_optional)? {
                result.insert(MapKey::String(Arc::from(field.name.as_str())), value);
            }
        }
        Ok(Value::Map(MapValue::Owned(Arc::new(result))))
    }

    fn eval_optional_map(
        &mut self,
        name: &'a str,
        operand: &'a AstNode,
        body: &'a AstNode,
        is_flat: bool,
    ) -> EvalResult<'a> {
        let value = match self.eval(operand)? {
            Value::Optional(Some(value)) => (*value).clone(),
            Value::Optional(None) => return Ok(Value::Optional(None)),
            _ => return Err(EvaluateError::no_overload()),
        };
        self.spend(3)?;
        let result = self.eval_with_local(name, value, body)?;
        Ok(if is_flat { result } else { Value::some(result) })
    }
}

/// Inserts an entry, rejecting duplicate keys.
fn insert_unique<'a>(
    map: &mut BTreeMap<MapKey, Value<'a>>,
    key: &Value<'a>,
    value: Value<'a>,
) -> Result<(), EvaluateError> {
    let map_key = MapKey::from_value(key).ok_or_else(|| {
        EvaluateError::failed(format!("unsupported key type: {}", key.type_name()))
    })?;
    match map.insert(map_key, value) {
        None => Ok(()),
        Some(_) => Err(EvaluateError::failed("Failed with repeated key")),
    }
}
