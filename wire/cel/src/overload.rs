//! One signature of a CEL function, and the argument accessors that the libraries in `functions/` share.

use std::fmt;

use crate::cost::CostRule;
use crate::error::EvaluateError;
use crate::limits::VALUE_LEN_MAX;
use crate::value::{EvalResult, ListValue, Value};

pub(crate) type FunctionImpl = for<'a> fn(&[Value<'a>]) -> EvalResult<'a>;

/// One signature of a function, with its implementation.
pub(crate) struct Overload {
    pub(crate) name: &'static str,
    pub(crate) is_method: bool,
    pub(crate) parameters: &'static [TypePattern],
    pub(crate) result: TypePattern,
    pub(crate) cost: CostRule,
    pub(crate) run: FunctionImpl,
}

/// The type of a parameter or result. `A` and `B` are type variables within one overload.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum TypePattern {
    A,
    B,
    /// An `A` that is orderable.
    Ordered,
    /// An `A` that is summable.
    Summable,
    Dyn,
    Bool,
    Int,
    Uint,
    Double,
    /// `Int`, `Uint` or `Double`.
    Number,
    Str,
    Bytes,
    Duration,
    Timestamp,
    Type,
    List(&'static TypePattern),
    Map(&'static TypePattern, &'static TypePattern),
    Optional(&'static TypePattern),
    Opaque(&'static str),
}

pub(crate) const fn function(
    name: &'static str,
    parameters: &'static [TypePattern],
    result: TypePattern,
    cost: CostRule,
    run: FunctionImpl,
) -> Overload {
    Overload { name, is_method: false, parameters, result, cost, run }
}

/// A method overload. The first parameter is the receiver.
pub(crate) const fn method(
    name: &'static str,
    parameters: &'static [TypePattern],
    result: TypePattern,
    cost: CostRule,
    run: FunctionImpl,
) -> Overload {
    Overload { name, is_method: true, parameters, result, cost, run }
}

impl Overload {
    /// Whether the run-time types of the arguments match. Element types are checked when the elements are used.
    pub(crate) fn accepts(&self, arguments: &[Value<'_>]) -> bool {
        self.parameters.len() == arguments.len()
            && self.parameters.iter().zip(arguments).all(|(pattern, value)| pattern.accepts(value))
    }
}

impl TypePattern {
    fn accepts(&self, value: &Value<'_>) -> bool {
        match self {
            TypePattern::A
            | TypePattern::B
            | TypePattern::Dyn
            | TypePattern::Ordered
            | TypePattern::Summable => true,
            TypePattern::Bool => matches!(value, Value::Bool(_)),
            TypePattern::Int => matches!(value, Value::Int(_)),
            TypePattern::Uint => matches!(value, Value::Uint(_)),
            TypePattern::Double => matches!(value, Value::Double(_)),
            TypePattern::Number => {
                matches!(value, Value::Int(_) | Value::Uint(_) | Value::Double(_))
            }
            TypePattern::Str => matches!(value, Value::String(_)),
            TypePattern::Bytes => matches!(value, Value::Bytes(_)),
            TypePattern::Duration => matches!(value, Value::Duration(_)),
            TypePattern::Timestamp => matches!(value, Value::Timestamp(_)),
            TypePattern::Type => matches!(value, Value::Type(_)),
            TypePattern::List(_) => matches!(value, Value::List(_)),
            TypePattern::Map(..) => matches!(value, Value::Map(_)),
            TypePattern::Optional(inner) => match value {
                Value::Optional(value) => value.as_ref().is_none_or(|it| inner.accepts(it)),
                _ => false,
            },
            TypePattern::Opaque(name) => value.type_name() == *name,
        }
    }
}

impl fmt::Debug for Overload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{:?}", self.name, self.parameters)
    }
}

/// The string argument at this index.
pub(crate) fn string_arg<'v>(
    arguments: &'v [Value<'_>],
    index: usize,
) -> Result<&'v str, EvaluateError> {
    arguments.get(index).and_then(Value::as_str).ok_or_else(EvaluateError::no_overload)
}

pub(crate) fn int_arg(arguments: &[Value<'_>], index: usize) -> Result<i64, EvaluateError> {
    match arguments.get(index) {
        Some(Value::Int(it)) => Ok(*it),
        _ => Err(EvaluateError::no_overload()),
    }
}

pub(crate) fn list_arg<'v, 'a>(
    arguments: &'v [Value<'a>],
    index: usize,
) -> Result<&'v ListValue<'a>, EvaluateError> {
    match arguments.get(index) {
        Some(Value::List(it)) => Ok(it),
        _ => Err(EvaluateError::no_overload()),
    }
}

/// Appends to a string, unless that exceeds the length limit.
pub(crate) fn append(buffer: &mut String, part: &str) -> Result<(), EvaluateError> {
    if buffer.len() + part.len() > VALUE_LEN_MAX {
        return Err(EvaluateError::TooLarge { len_max: VALUE_LEN_MAX });
    }
    buffer.push_str(part);
    Ok(())
}
