//! Run-time values: scalars, lists and maps that borrow from JSON values, and the types of Kubernetes' libraries.

pub(crate) mod authorizer;
pub(crate) mod cidr;
mod equality;
mod json;
mod list;
mod map;
pub(crate) mod named_format;
mod nested_size;
pub(crate) mod semver;
mod string;
pub(crate) mod url;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use kactor_json::Value as Json;
use kactor_quantity::Quantity;

use self::authorizer::{AuthorizerCheck, AuthorizerDecision};
use self::cidr::CidrValue;
pub(crate) use self::equality::{compare, equal};
pub use self::list::ListValue;
pub use self::map::{MapKey, MapValue};
use self::named_format::NamedFormat;
pub(crate) use self::nested_size::count_nested;
use self::semver::Semver;
pub use self::string::StringValue;
use self::url::Url;
use crate::declaration::{DYN, Type};
use crate::error::EvaluateError;
use crate::time::{self, CelTimestamp};

/// A CEL value. `'a` is the lifetime of the bound JSON values. Cloning is cheap, because large values are shared.
#[derive(Debug, Clone)]
pub enum Value<'a> {
    Null,
    Bool(bool),
    Int(i64),
    Uint(u64),
    Double(f64),
    String(StringValue<'a>),
    Bytes(Arc<[u8]>),
    /// Nanoseconds.
    Duration(i64),
    Timestamp(CelTimestamp),
    List(ListValue<'a>),
    Map(MapValue<'a>),
    Optional(Option<Arc<Value<'a>>>),
    /// A type, identified by its name: `type(1)` or `int`.
    Type(&'static str),
    Quantity(Quantity),
    Url(Arc<Url>),
    Ip(IpAddr),
    Cidr(CidrValue),
    Version(Arc<Semver>),
    Format(&'static NamedFormat),
    /// The authorizer, with the attributes set so far.
    AuthorizerCheck(Arc<AuthorizerCheck<'a>>),
    AuthorizerDecision(Arc<AuthorizerDecision>),
}

/// The result of an evaluation step.
pub(crate) type EvalResult<'a> = Result<Value<'a>, EvaluateError>;

impl<'a> Value<'a> {
    pub fn text(text: impl Into<Arc<str>>) -> Self {
        Value::String(StringValue::Owned(text.into()))
    }

    pub fn list(values: Vec<Value<'a>>) -> Self {
        Value::List(ListValue::Owned(Arc::new(values)))
    }

    pub(crate) fn some(value: Value<'a>) -> Self {
        Value::Optional(Some(Arc::new(value)))
    }

    /// The value of `quantity(text)`.
    pub fn quantity(text: &str) -> Option<Self> {
        text.parse().ok().map(Value::Quantity)
    }

    /// The value of `semver(text)`.
    pub fn version(text: &str) -> Option<Self> {
        semver::parse(text).ok().map(|it| Value::Version(Arc::new(it)))
    }

    pub fn map(entries: BTreeMap<MapKey, Value<'a>>) -> Self {
        Value::Map(MapValue::Owned(Arc::new(entries)))
    }

    pub fn as_bool(&self) -> Option<bool> {
        match self {
            Value::Bool(it) => Some(*it),
            _ => None,
        }
    }

    pub fn as_str(&self) -> Option<&str> {
        match self {
            Value::String(it) => Some(it.as_str()),
            _ => None,
        }
    }

    /// Interprets JSON as its declared type. The contents of lists and maps are converted lazily.
    pub fn from_json(json: &'a Json, ty: &'a Type) -> Result<Value<'a>, EvaluateError> {
        match (ty, json) {
            (Type::AtMost(inner, _), _) => Self::from_json(json, inner),
            (Type::Optional(_), Json::Null) => Ok(Value::Optional(None)),
            (Type::Optional(inner), _) => Ok(Value::some(Self::from_json(json, inner)?)),
            (Type::Nullable(_) | Type::Dyn | Type::Null, Json::Null) => Ok(Value::Null),
            (Type::Nullable(inner), _) => Self::from_json(json, inner),
            (Type::Dyn, _) => Ok(Self::from_untyped_json(json)),
            (_, Json::Null) => {
                Err(EvaluateError::failed("invalid data, got null for schema with nullable=false"))
            }
            _ => Self::from_typed_json(json, ty).ok_or_else(|| type_mismatch_error(json, ty)),
        }
    }

    fn from_untyped_json(json: &'a Json) -> Value<'a> {
        match json {
            Json::Null => Value::Null,
            Json::Bool(it) => Value::Bool(*it),
            Json::Number(it) => match (it.as_i64(), it.as_u64()) {
                (Some(it), _) => Value::Int(it),
                (None, Some(it)) => Value::Uint(it),
                (None, None) => Value::Double(it.as_f64().unwrap_or(f64::NAN)),
            },
            Json::String(it) => Value::String(StringValue::Json(it)),
            Json::Array(it) => Value::List(ListValue::Json(it, &DYN)),
            Json::Object(it) => Value::Map(MapValue::Json(it, &DYN)),
        }
    }

    fn from_typed_json(json: &'a Json, ty: &'a Type) -> Option<Value<'a>> {
        match (ty, json) {
            (Type::Bool, Json::Bool(it)) => Some(Value::Bool(*it)),
            (Type::Int, Json::Number(it)) => it.as_i64().map(Value::Int),
            (Type::Uint, Json::Number(it)) => it.as_u64().map(Value::Uint),
            (Type::Double, Json::Number(it)) => it.as_f64().map(Value::Double),
            (Type::String, Json::String(it)) => Some(Value::String(StringValue::Json(it))),
            (Type::Bytes, Json::String(it)) => {
                BASE64_STANDARD.decode(it).ok().map(|it| Value::Bytes(Arc::from(it)))
            }
            (Type::Duration, Json::String(it)) => time::parse_duration(it).map(Value::Duration),
            (Type::Timestamp, Json::String(it)) => CelTimestamp::parse(it)
                .or_else(|| CelTimestamp::parse_date(it))
                .map(Value::Timestamp),
            (Type::List(_) | Type::Set(_) | Type::MapList { .. }, Json::Array(it)) => {
                Some(Value::List(ListValue::Json(it, ty)))
            }
            (Type::Map(_) | Type::Object { .. }, Json::Object(it)) => {
                Some(Value::Map(MapValue::Json(it, ty)))
            }
            _ => None,
        }
    }

    /// The name that `type()` returns.
    pub(crate) fn type_name(&self) -> &'static str {
        match self {
            Value::Null => "null_type",
            Value::Bool(_) => "bool",
            Value::Int(_) => "int",
            Value::Uint(_) => "uint",
            Value::Double(_) => "double",
            Value::String(_) => "string",
            Value::Bytes(_) => "bytes",
            Value::Duration(_) => "google.protobuf.Duration",
            Value::Timestamp(_) => "google.protobuf.Timestamp",
            Value::List(_) => "list",
            Value::Map(_) => "map",
            Value::Optional(_) => "optional_type",
            Value::Type(_) => "type",
            Value::Quantity(_) => "kubernetes.Quantity",
            Value::Url(_) => "kubernetes.URL",
            Value::Ip(_) => "net.IP",
            Value::Cidr(_) => "net.CIDR",
            Value::Version(_) => "kubernetes.Semver",
            Value::Format(_) => "kubernetes.NamedFormat",
            Value::AuthorizerCheck(it) => it.type_name(),
            Value::AuthorizerDecision(_) => "kubernetes.authorization.Decision",
        }
    }

    /// The number of characters, bytes or elements, or 1 for a value without a size. Used to compute costs.
    pub(crate) fn size(&self) -> u64 {
        match self {
            Value::String(it) => it.as_str().chars().count() as u64,
            Value::Bytes(it) => it.len() as u64,
            Value::List(it) => it.len() as u64,
            Value::Map(it) => it.len() as u64,
            Value::Optional(Some(it)) => it.size(),
            Value::Ip(it) => {
                if it.is_ipv4() {
                    4
                } else {
                    16
                }
            }
            Value::Cidr(it) => it.size(),
            _ => 1,
        }
    }
}

fn type_mismatch_error(json: &Json, ty: &Type) -> EvaluateError {
    let actual = match json {
        Json::Null => "null",
        Json::Bool(_) => "bool",
        Json::Number(_) => "number",
        Json::String(_) => "string",
        Json::Array(_) => "array",
        Json::Object(_) => "object",
    };
    let expected = match ty {
        Type::Bool => "bool",
        Type::Int | Type::Uint => "int",
        Type::Double => "float",
        Type::String => "string",
        Type::Bytes => "byte formatted string",
        Type::Duration => "duration formatted string",
        Type::Timestamp => "date-time formatted string",
        Type::Map(_) | Type::Object { .. } => "a map",
        _ => "an array",
    };
    EvaluateError::failed(format!("invalid data, expected {expected}, got {actual}"))
}
