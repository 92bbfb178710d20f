//! The types used by the CEL type checker: the declared types, plus those that occur only inside expressions.

use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;

use crate::declaration::Type;
use crate::overload::TypePattern;

#[derive(Debug, Clone)]
pub(crate) enum CheckedType<'t> {
    /// An error has been reported for this node; no further errors are reported for it.
    Error,
    /// The element type of an empty list, which unifies with any type.
    Unconstrained,
    Dyn,
    Null,
    Bool,
    Int,
    Uint,
    Double,
    String,
    Bytes,
    Duration,
    Timestamp,
    Type,
    List(Rc<CheckedType<'t>>),
    Map(Rc<CheckedType<'t>>, Rc<CheckedType<'t>>),
    Object(&'t str, &'t BTreeMap<String, Type>),
    Nullable(Rc<CheckedType<'t>>),
    Optional(Rc<CheckedType<'t>>),
    Opaque(&'static str),
}

impl<'t> CheckedType<'t> {
    pub(crate) fn from_declared(ty: &'t Type) -> CheckedType<'t> {
        match ty {
            Type::Dyn => CheckedType::Dyn,
            Type::Null => CheckedType::Null,
            Type::Bool => CheckedType::Bool,
            Type::Int => CheckedType::Int,
            Type::Uint => CheckedType::Uint,
            Type::Double => CheckedType::Double,
            Type::String => CheckedType::String,
            Type::Bytes => CheckedType::Bytes,
            Type::Duration => CheckedType::Duration,
            Type::Timestamp => CheckedType::Timestamp,
            Type::List(inner) | Type::Set(inner) => {
                CheckedType::List(Rc::new(CheckedType::from_declared(inner)))
            }
            Type::MapList { element, .. } => {
                CheckedType::List(Rc::new(CheckedType::from_declared(element)))
            }
            Type::Map(inner) => CheckedType::Map(
                Rc::new(CheckedType::String),
                Rc::new(CheckedType::from_declared(inner)),
            ),
            Type::Object { name, fields } => CheckedType::Object(name, fields),
            Type::Nullable(inner) => {
                CheckedType::Nullable(Rc::new(CheckedType::from_declared(inner)))
            }
            Type::Optional(inner) => {
                CheckedType::Optional(Rc::new(CheckedType::from_declared(inner)))
            }
            Type::AtMost(inner, _) => CheckedType::from_declared(inner),
            Type::Opaque(name) => CheckedType::Opaque(name),
        }
    }

    /// Converts to the public `Type`.
    pub(crate) fn to_declared(&self) -> Type {
        match self {
            CheckedType::Error | CheckedType::Unconstrained | CheckedType::Dyn => Type::Dyn,
            CheckedType::Null => Type::Null,
            CheckedType::Bool => Type::Bool,
            CheckedType::Int => Type::Int,
            CheckedType::Uint => Type::Uint,
            CheckedType::Double => Type::Double,
            CheckedType::String => Type::String,
            CheckedType::Bytes => Type::Bytes,
            CheckedType::Duration => Type::Duration,
            CheckedType::Timestamp => Type::Timestamp,
            CheckedType::Type => Type::Opaque("type"),
            CheckedType::List(inner) => Type::List(Box::new(inner.to_declared())),
            CheckedType::Map(_, inner) => Type::Map(Box::new(inner.to_declared())),
            CheckedType::Object(name, fields) => {
                Type::Object { name: (*name).to_owned(), fields: (*fields).clone() }
            }
            CheckedType::Nullable(inner) => Type::Nullable(Box::new(inner.to_declared())),
            CheckedType::Optional(inner) => Type::Optional(Box::new(inner.to_declared())),
            CheckedType::Opaque(name) => Type::Opaque(name),
        }
    }

    pub(crate) fn is_dynamic(&self) -> bool {
        matches!(self, CheckedType::Error | CheckedType::Unconstrained | CheckedType::Dyn)
    }

    /// The type without its `Nullable` wrapper, which matters only in comparisons with null.
    pub(crate) fn non_null(&self) -> &CheckedType<'t> {
        match self {
            CheckedType::Nullable(inner) => inner.non_null(),
            other => other,
        }
    }

    fn can_be_null(&self) -> bool {
        matches!(
            self,
            CheckedType::Null
                | CheckedType::Object(..)
                | CheckedType::Duration
                | CheckedType::Timestamp
                | CheckedType::Optional(_)
                | CheckedType::Opaque(_)
        )
    }

    /// The common type of `self` and `other`, if they are compatible.
    pub(crate) fn unify(&self, other: &CheckedType<'t>) -> Option<CheckedType<'t>> {
        Some(match (self, other) {
            (CheckedType::Error | CheckedType::Dyn, _)
            | (_, CheckedType::Error | CheckedType::Dyn) => CheckedType::Dyn,
            (CheckedType::Unconstrained, ty) | (ty, CheckedType::Unconstrained) => ty.clone(),
            (CheckedType::Nullable(_), CheckedType::Null) => self.clone(),
            (CheckedType::Null, CheckedType::Nullable(_)) => other.clone(),
            (CheckedType::Nullable(inner), ty) => {
                CheckedType::Nullable(Rc::new(inner.unify(ty.non_null())?))
            }
            (ty, CheckedType::Nullable(inner)) => CheckedType::Nullable(Rc::new(ty.unify(inner)?)),
            (CheckedType::Null, ty) | (ty, CheckedType::Null) if ty.can_be_null() => ty.clone(),
            (CheckedType::List(left), CheckedType::List(right)) => {
                CheckedType::List(Rc::new(left.unify(right)?))
            }
            (CheckedType::Optional(left), CheckedType::Optional(right)) => {
                CheckedType::Optional(Rc::new(left.unify(right)?))
            }
            (CheckedType::Map(key, value), CheckedType::Map(other_key, other_value)) => {
                CheckedType::Map(Rc::new(key.unify(other_key)?), Rc::new(value.unify(other_value)?))
            }
            (CheckedType::Object(left, _), CheckedType::Object(right, _)) if left == right => {
                self.clone()
            }
            (CheckedType::Opaque(left), CheckedType::Opaque(right)) if left == right => {
                self.clone()
            }
            (CheckedType::Bool, CheckedType::Bool)
            | (CheckedType::Int, CheckedType::Int)
            | (CheckedType::Uint, CheckedType::Uint)
            | (CheckedType::Double, CheckedType::Double)
            | (CheckedType::String, CheckedType::String)
            | (CheckedType::Bytes, CheckedType::Bytes)
            | (CheckedType::Duration, CheckedType::Duration)
            | (CheckedType::Timestamp, CheckedType::Timestamp)
            | (CheckedType::Type, CheckedType::Type) => self.clone(),
            _ => return None,
        })
    }

    fn is_summable(&self) -> bool {
        self.is_dynamic()
            || matches!(
                self,
                CheckedType::Int | CheckedType::Uint | CheckedType::Double | CheckedType::Duration
            )
    }

    fn is_ordered(&self) -> bool {
        self.is_summable()
            || matches!(
                self,
                CheckedType::Bool
                    | CheckedType::String
                    | CheckedType::Bytes
                    | CheckedType::Timestamp
            )
    }
}

/// The bindings of an overload's type variables `A` and `B` in one call.
#[derive(Debug, Default)]
pub(crate) struct TypeVariables<'t> {
    a: Option<CheckedType<'t>>,
    b: Option<CheckedType<'t>>,
}

impl<'t> TypeVariables<'t> {
    /// Whether an argument of this type matches the pattern. Binds type variables as a side effect.
    pub(crate) fn match_argument(&mut self, pattern: &TypePattern, ty: &CheckedType<'t>) -> bool {
        match (pattern, ty) {
            (TypePattern::A, _) => bind(&mut self.a, ty),
            (TypePattern::B, _) => bind(&mut self.b, ty),
            (TypePattern::Ordered, _) => {
                ty.non_null().is_ordered() && bind(&mut self.a, ty.non_null())
            }
            (TypePattern::Summable, _) => {
                ty.non_null().is_summable() && bind(&mut self.a, ty.non_null())
            }
            (_, CheckedType::Nullable(inner)) => self.match_argument(pattern, inner),
            (TypePattern::Dyn, _)
            | (_, CheckedType::Error | CheckedType::Unconstrained | CheckedType::Dyn) => true,
            (TypePattern::List(inner), CheckedType::List(ty)) => self.match_argument(inner, ty),
            (TypePattern::Optional(inner), CheckedType::Optional(ty)) => {
                self.match_argument(inner, ty)
            }
            (TypePattern::Map(key, value), CheckedType::Map(key_type, value_type)) => {
                self.match_argument(key, key_type) && self.match_argument(value, value_type)
            }
            (TypePattern::Opaque(name), CheckedType::Opaque(ty)) => name == ty,
            (TypePattern::Bool, CheckedType::Bool)
            | (TypePattern::Int, CheckedType::Int)
            | (TypePattern::Uint, CheckedType::Uint)
            | (TypePattern::Double, CheckedType::Double)
            | (TypePattern::Number, CheckedType::Int | CheckedType::Uint | CheckedType::Double)
            | (TypePattern::Str, CheckedType::String)
            | (TypePattern::Bytes, CheckedType::Bytes)
            | (TypePattern::Duration, CheckedType::Duration)
            | (TypePattern::Timestamp, CheckedType::Timestamp)
            | (TypePattern::Type, CheckedType::Type) => true,
            _ => false,
        }
    }

    pub(crate) fn substitute(&self, pattern: &TypePattern) -> CheckedType<'t> {
        match pattern {
            TypePattern::A | TypePattern::Ordered | TypePattern::Summable => {
                self.a.clone().unwrap_or(CheckedType::Unconstrained)
            }
            TypePattern::B => self.b.clone().unwrap_or(CheckedType::Unconstrained),
            TypePattern::Dyn | TypePattern::Number => CheckedType::Dyn,
            TypePattern::Bool => CheckedType::Bool,
            TypePattern::Int => CheckedType::Int,
            TypePattern::Uint => CheckedType::Uint,
            TypePattern::Double => CheckedType::Double,
            TypePattern::Str => CheckedType::String,
            TypePattern::Bytes => CheckedType::Bytes,
            TypePattern::Duration => CheckedType::Duration,
            TypePattern::Timestamp => CheckedType::Timestamp,
            TypePattern::Type => CheckedType::Type,
            TypePattern::List(inner) => CheckedType::List(Rc::new(self.substitute(inner))),
            TypePattern::Optional(inner) => CheckedType::Optional(Rc::new(self.substitute(inner))),
            TypePattern::Map(key, value) => {
                CheckedType::Map(Rc::new(self.substitute(key)), Rc::new(self.substitute(value)))
            }
            TypePattern::Opaque(name) => CheckedType::Opaque(name),
        }
    }
}

fn bind<'t>(bound: &mut Option<CheckedType<'t>>, ty: &CheckedType<'t>) -> bool {
    let unified = match bound {
        Some(bound) => bound.unify(ty),
        None => Some(ty.clone()),
    };
    let is_compatible = unified.is_some();
    if is_compatible {
        *bound = unified;
    }
    is_compatible
}

impl fmt::Display for Type {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", CheckedType::from_declared(self))
    }
}

/// Formats types as cel-go does in its errors.
impl fmt::Display for CheckedType<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name: &str = match self {
            CheckedType::Error => "!error!",
            CheckedType::Unconstrained | CheckedType::Dyn => "dyn",
            CheckedType::Null => "null",
            CheckedType::Bool => "bool",
            CheckedType::Int => "int",
            CheckedType::Uint => "uint",
            CheckedType::Double => "double",
            CheckedType::String => "string",
            CheckedType::Bytes => "bytes",
            CheckedType::Duration => "duration",
            CheckedType::Timestamp => "timestamp",
            CheckedType::Type => "type",
            CheckedType::Object(name, _) => name,
            CheckedType::Opaque(name) => name,
            CheckedType::List(inner) => return write!(f, "list({inner})"),
            CheckedType::Map(key, value) => return write!(f, "map({key}, {value})"),
            CheckedType::Nullable(inner) => return write!(f, "wrapper({inner})"),
            CheckedType::Optional(inner) => return write!(f, "optional_type({inner})"),
        };
        f.write_str(name)
    }
}
