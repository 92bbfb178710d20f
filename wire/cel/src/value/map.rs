//! CEL map values: a borrowed JSON object with its declared type, or an owned map.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::{StringValue, Value};
use crate::declaration::Type;
use crate::error::EvaluateError;

#[derive(Debug, Clone)]
pub enum MapValue<'a> {
    /// The type is that of the map, not of its values.
    Json(&'a kactor_json::Map, &'a Type),
    Owned(Arc<BTreeMap<MapKey, Value<'a>>>),
    /// Looking up a missing name gives an empty map, but the name is not `in` this map.
    EmptyByDefault(Arc<BTreeMap<MapKey, Value<'a>>>),
}

/// A map key. Numerically equal numbers are the same key.
#[derive(Debug, Clone)]
pub enum MapKey {
    Bool(bool),
    Int(i64),
    Uint(u64),
    String(Arc<str>),
}

impl MapKey {
    pub(crate) fn from_value(value: &Value<'_>) -> Option<MapKey> {
        match value {
            Value::Bool(it) => Some(MapKey::Bool(*it)),
            Value::Int(it) => Some(MapKey::Int(*it)),
            Value::Uint(it) => Some(MapKey::Uint(*it)),
            // Doubles up to 2^53 represent integers exactly.
            Value::Double(it) if it.fract() == 0.0 && it.abs() <= 9_007_199_254_740_992.0 => {
                Some(MapKey::Int(*it as i64))
            }
            Value::String(it) => Some(MapKey::String(Arc::from(it.as_str()))),
            _ => None,
        }
    }

    pub(crate) fn value<'a>(&self) -> Value<'a> {
        match self {
            MapKey::Bool(it) => Value::Bool(*it),
            MapKey::Int(it) => Value::Int(*it),
            MapKey::Uint(it) => Value::Uint(*it),
            MapKey::String(it) => Value::String(StringValue::Owned(it.clone())),
        }
    }

    fn number(&self) -> i128 {
        match self {
            MapKey::Int(it) => i128::from(*it),
            MapKey::Uint(it) => i128::from(*it),
            MapKey::Bool(_) | MapKey::String(_) => 0,
        }
    }

    fn type_rank(&self) -> u8 {
        match self {
            MapKey::Bool(_) => 0,
            MapKey::Int(_) | MapKey::Uint(_) => 1,
            MapKey::String(_) => 2,
        }
    }
}

impl Ord for MapKey {
    fn cmp(&self, other: &Self) -> Ordering {
        match (self, other) {
            (MapKey::Bool(left), MapKey::Bool(right)) => left.cmp(right),
            (MapKey::String(left), MapKey::String(right)) => left.cmp(right),
            _ => self.type_rank().cmp(&other.type_rank()).then(self.number().cmp(&other.number())),
        }
    }
}

impl PartialOrd for MapKey {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for MapKey {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for MapKey {}

impl<'a> MapValue<'a> {
    pub fn len(&self) -> usize {
        match self {
            MapValue::Json(it, _) => it.len(),
            MapValue::Owned(it) | MapValue::EmptyByDefault(it) => it.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Looks up an entry by its JSON name. Fields that are not in the schema, and null fields of an object, are absent.
    pub fn field(&self, name: &str) -> Result<Option<Value<'a>>, EvaluateError> {
        match self {
            MapValue::Json(entries, ty) => match (entries.get(name), ty.field(name)) {
                (Some(kactor_json::Value::Null), _)
                    if matches!(ty.unwrapped(), Type::Object { .. }) =>
                {
                    Ok(None)
                }
                (Some(value), Some(ty)) => Value::from_json(value, ty).map(Some),
                _ => Ok(None),
            },
            MapValue::Owned(entries) => Ok(entries.get(&MapKey::String(Arc::from(name))).cloned()),
            MapValue::EmptyByDefault(entries) => {
                let value = entries.get(&MapKey::String(Arc::from(name))).cloned();
                Ok(Some(value.unwrap_or_else(|| Value::map(BTreeMap::new()))))
            }
        }
    }

    pub(crate) fn contains(&self, key: &Value<'_>) -> Result<bool, EvaluateError> {
        let value = match self {
            MapValue::EmptyByDefault(entries) => MapValue::Owned(entries.clone()).get(key)?,
            _ => self.get(key)?,
        };
        Ok(value.is_some())
    }

    pub(crate) fn get(&self, key: &Value<'_>) -> Result<Option<Value<'a>>, EvaluateError> {
        match (self, key) {
            (_, Value::String(name)) => self.field(name.as_str()),
            (MapValue::Json(..), _) => Ok(None),
            (MapValue::Owned(entries) | MapValue::EmptyByDefault(entries), _) => {
                let key = MapKey::from_value(key).ok_or_else(EvaluateError::no_overload)?;
                Ok(entries.get(&key).cloned())
            }
        }
    }

    pub(crate) fn keys(&self) -> Vec<Value<'a>> {
        match self {
            MapValue::Json(entries, _) => {
                let entries: &'a kactor_json::Map = entries;
                entries.keys().map(|it| Value::String(StringValue::Json(it))).collect()
            }
            MapValue::Owned(entries) | MapValue::EmptyByDefault(entries) => {
                entries.keys().map(MapKey::value).collect()
            }
        }
    }

    /// Looks up an entry for a comparison, including fields that are not in the schema.
    pub(crate) fn get_including_unknown(
        &self,
        key: &Value<'_>,
    ) -> Result<Option<Value<'a>>, EvaluateError> {
        match (self, key) {
            (MapValue::Json(entries, ty), Value::String(name)) => {
                let ty: &'a Type = ty.field(name.as_str()).unwrap_or(&crate::declaration::DYN);
                entries.get(name.as_str()).map(|it| Value::from_json(it, ty)).transpose()
            }
            (MapValue::EmptyByDefault(entries), _) => MapValue::Owned(entries.clone()).get(key),
            _ => self.get(key),
        }
    }
}
