//! Conversions to a value, comparisons with scalars, and conversions to and from `serde_json::Value`.

use std::borrow::Cow;

use serde::Serialize;

use crate::{Map, Number, SmolStr, Value};

/// Converts anything serializable. This builds a `serde_json::Value` first, so avoid it in frequently run code.
pub fn to_value(value: impl Serialize) -> serde_json::Result<Value> {
    serde_json::to_value(value).map(|it| Value::from(&it))
}

impl From<&serde_json::Value> for Value {
    fn from(value: &serde_json::Value) -> Self {
        match value {
            serde_json::Value::Null => Self::Null,
            serde_json::Value::Bool(it) => Self::Bool(*it),
            serde_json::Value::Number(it) => Self::Number(it.clone()),
            serde_json::Value::String(it) => Self::String(it.into()),
            serde_json::Value::Array(items) => items.iter().collect(),
            serde_json::Value::Object(map) => map.iter().collect(),
        }
    }
}

impl From<serde_json::Value> for Value {
    fn from(value: serde_json::Value) -> Self {
        Self::from(&value)
    }
}

impl Value {
    /// Copies the value into serde_json's tree.
    pub fn to_serde(&self) -> serde_json::Value {
        match self {
            Self::Null => serde_json::Value::Null,
            Self::Bool(it) => (*it).into(),
            Self::Number(it) => it.clone().into(),
            Self::String(it) => it.as_str().into(),
            Self::Array(items) => items.iter().map(Self::to_serde).collect(),
            Self::Object(map) => {
                map.iter().map(|(key, it)| (key.as_str(), it.to_serde())).collect()
            }
        }
    }
}

macro_rules! impl_from {
    ($variant:ident: $($source:ty),*) => {$(
        impl From<$source> for Value {
            fn from(value: $source) -> Self {
                Self::$variant(value.into())
            }
        }
    )*};
}

impl_from!(Bool: bool);
impl_from!(Number: Number, i8, i16, i32, i64, isize, u8, u16, u32, u64, usize);
impl_from!(String: SmolStr, String, &str, Cow<'_, str>);
impl_from!(Object: Map);

/// JSON has no NaN or infinity; they become null.
impl From<f64> for Value {
    fn from(value: f64) -> Self {
        Number::from_f64(value).into()
    }
}

impl<T: Into<Value>> From<Option<T>> for Value {
    fn from(value: Option<T>) -> Self {
        value.map_or(Self::Null, Into::into)
    }
}

impl<T: Into<Value>> From<Vec<T>> for Value {
    fn from(items: Vec<T>) -> Self {
        items.into_iter().collect()
    }
}

impl<T: Into<Value>, const N: usize> From<[T; N]> for Value {
    fn from(items: [T; N]) -> Self {
        items.into_iter().collect()
    }
}

impl<T: Into<Value> + Clone> From<&[T]> for Value {
    fn from(items: &[T]) -> Self {
        items.iter().cloned().collect()
    }
}

impl<T: Into<Value>> FromIterator<T> for Value {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        Self::Array(items.into_iter().map(Into::into).collect())
    }
}

impl<K: Into<SmolStr>, V: Into<Value>> FromIterator<(K, V)> for Value {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        Self::Object(entries.into_iter().map(|(key, value)| (key, value.into())).collect())
    }
}

macro_rules! impl_string_eq {
    ($($text:ty),*) => {$(
        impl PartialEq<$text> for Value {
            fn eq(&self, other: &$text) -> bool {
                self.as_str() == Some(&other[..])
            }
        }

        impl PartialEq<Value> for $text {
            fn eq(&self, other: &Value) -> bool {
                other == self
            }
        }
    )*};
}

impl_string_eq!(str, &str, String, SmolStr);

macro_rules! impl_scalar_eq {
    ($accessor:ident: $($scalar:ty),*) => {$(
        impl PartialEq<$scalar> for Value {
            fn eq(&self, other: &$scalar) -> bool {
                self.$accessor() == Some(*other as _)
            }
        }

        impl PartialEq<$scalar> for &Value {
            fn eq(&self, other: &$scalar) -> bool {
                *self == other
            }
        }
    )*};
}

impl_scalar_eq!(as_bool: bool);
impl_scalar_eq!(as_i64: i32, i64);
impl_scalar_eq!(as_u64: u16, u32, u64, usize);
impl_scalar_eq!(as_f64: f64);
