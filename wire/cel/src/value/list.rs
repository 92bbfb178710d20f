//! CEL list values: a borrowed JSON array with its declared type, or an owned list.

use std::sync::Arc;

use super::{EvalResult, Value};
use crate::declaration::Type;
use crate::error::EvaluateError;

#[derive(Debug, Clone)]
pub enum ListValue<'a> {
    /// The type is that of the list, not of its elements.
    Json(&'a [kactor_json::Value], &'a Type),
    Owned(Arc<Vec<Value<'a>>>),
}

impl<'a> ListValue<'a> {
    pub fn len(&self) -> usize {
        match self {
            ListValue::Json(it, _) => it.len(),
            ListValue::Owned(it) => it.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn get(&self, index: usize) -> Result<Value<'a>, EvaluateError> {
        let element = match self {
            ListValue::Json(it, ty) => it.get(index).map(|it| Value::from_json(it, ty.element())),
            ListValue::Owned(it) => it.get(index).map(|it| Ok(it.clone())),
        };
        element.unwrap_or_else(|| {
            let message = format!("index '{index}' out of range in list size '{}'", self.len());
            Err(EvaluateError::failed(message))
        })
    }

    /// All elements, converted to their declared type.
    pub(crate) fn values(&self) -> Result<Vec<Value<'a>>, EvaluateError> {
        (0..self.len()).map(|it| self.get(it)).collect()
    }

    fn declared_type(&self) -> Option<&'a Type> {
        match self {
            ListValue::Json(_, ty) => Some(ty),
            ListValue::Owned(_) => None,
        }
    }

    /// The list's type if it is a set or map list, which defines element identity. In `==` and `+`, the left operand's
    /// type applies.
    pub(crate) fn identity_type(&self) -> Option<&'a Type> {
        self.declared_type().filter(|it| matches!(it, Type::Set(_) | Type::MapList { .. }))
    }

    /// `self + other`. For sets this is the union; for map lists, elements of `other` replace those with the same key.
    pub(crate) fn concat(&self, other: &ListValue<'a>) -> EvalResult<'a> {
        let mut values = self.values()?;
        let Some(ty) = self.identity_type() else {
            values.extend(other.values()?);
            return Ok(Value::list(values));
        };
        let mut indexes = std::collections::BTreeMap::new();
        for (index, value) in values.iter().enumerate() {
            indexes.insert(identity(value, ty)?, index);
        }
        for value in other.values()? {
            match indexes.get(&identity(&value, ty)?) {
                Some(index) => values[*index] = value,
                None => {
                    indexes.insert(identity(&value, ty)?, values.len());
                    values.push(value);
                }
            }
        }
        Ok(Value::list(values))
    }
}

/// A string that identifies an element of a set or map list.
pub(crate) fn identity(value: &Value<'_>, ty: &Type) -> Result<String, EvaluateError> {
    if let (Type::MapList { keys, .. }, Value::Map(map)) = (ty, value) {
        let mut id = String::new();
        for key in keys {
            let part = match map.field(key)? {
                Some(it) => identity_string(&it)?,
                None => String::new(),
            };
            id.push_str(&format!("{}:{part},", part.len()));
        }
        return Ok(id);
    }
    identity_string(value)
}

fn identity_string(value: &Value<'_>) -> Result<String, EvaluateError> {
    Ok(match value {
        Value::String(it) => format!("\"{}", it.as_str()),
        Value::Int(it) => format!("{it}"),
        Value::Uint(it) => format!("{it}"),
        Value::Double(it) => format!("{it}"),
        // `to_json` limits the output size, which can grow exponentially if nested values are shared.
        Value::List(_) | Value::Map(_) | Value::Optional(Some(_)) => value.to_json()?.to_string(),
        Value::Timestamp(it) => format!("@{}", it.nanos()),
        other => format!("{other:?}"),
    })
}
