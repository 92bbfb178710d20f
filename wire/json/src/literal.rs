//! The `json!` macro and the types that its expansion uses.
//!
//! A literal expands to nested slices of references, from which one call builds the value. The call site owns nothing
//! that it would have to drop, so it compiles to little code.

use serde::Serialize;

use crate::{Map, SmolStr, Value};

/// Builds a [`Value`] from JSON syntax. A key can be any string expression, and a value anything serializable. Both are
/// borrowed.
#[macro_export]
macro_rules! json {
    ($($json:tt)+) => {{
        #[allow(unused_imports)]
        use $crate::literal::SerdeFallback as _;
        let value = $crate::literal::ToValue::to_value($crate::json_part!($($json)+));
        value
    }};
}

/// Expands to a reference to a `ToValue`. The `@` rules move one element at a time into the leading brackets.
#[macro_export]
#[doc(hidden)]
macro_rules! json_part {
    (@items [$($done:tt)*]) => { &$crate::literal::ArrayLiteral(&[$($done)*]) };
    (@items [$($done:tt)*] $item:tt $(, $($rest:tt)*)?) => {
        $crate::json_part!(@items [$($done)* $crate::json_part!($item),] $($($rest)*)?)
    };
    (@items [$($done:tt)*] $item:expr $(, $($rest:tt)*)?) => {
        $crate::json_part!(@items [$($done)* $crate::json_part!($item),] $($($rest)*)?)
    };

    (@entries [$($done:tt)*]) => { &$crate::literal::ObjectLiteral(&[$($done)*]) };
    (@entries [$($done:tt)*] $key:tt : $value:tt $(, $($rest:tt)*)?) => {
        $crate::json_part!(@entries [$($done)* (&$key, $crate::json_part!($value)),] $($($rest)*)?)
    };
    (@entries [$($done:tt)*] $key:tt : $value:expr $(, $($rest:tt)*)?) => {
        $crate::json_part!(@entries [$($done)* (&$key, $crate::json_part!($value)),] $($($rest)*)?)
    };
    (@entries $done:tt $($rest:tt)+) => { $crate::json_part!(@key $done () $($rest)+) };

    // Puts parentheses around a key that consists of several tokens.
    (@key $done:tt $key:tt : $($rest:tt)+) => { $crate::json_part!(@entries $done $key : $($rest)+) };
    (@key $done:tt ($($key:tt)*) $next:tt $($rest:tt)+) => {
        $crate::json_part!(@key $done ($($key)* $next) $($rest)+)
    };

    (null) => { &$crate::Value::Null };
    ([$($items:tt)*]) => { $crate::json_part!(@items [] $($items)*) };
    ({$($entries:tt)*}) => { $crate::json_part!(@entries [] $($entries)*) };
    (- $($number:tt)+) => { &(- $($number)+) };
    ($scalar:literal) => { &$scalar };
    ($value:expr) => { &$crate::literal::Interpolation(&$value).select() };
}

/// A type that converts to a value without serde, so that an interpolated `Value` is shared instead of copied.
pub trait ToValue {
    fn to_value(&self) -> Value;
}

pub struct ArrayLiteral<'a>(pub &'a [&'a dyn ToValue]);

impl ToValue for ArrayLiteral<'_> {
    fn to_value(&self) -> Value {
        self.0.to_value()
    }
}

pub struct ObjectLiteral<'a>(pub &'a [(&'a str, &'a dyn ToValue)]);

impl ToValue for ObjectLiteral<'_> {
    fn to_value(&self) -> Value {
        self.0.iter().map(|(key, value)| (*key, value.to_value())).collect()
    }
}

/// An expression in a literal. `select` resolves to the inherent method if `T` is a `ToValue`, and otherwise to
/// `SerdeFallback`.
pub struct Interpolation<'a, T: ?Sized>(pub &'a T);

impl<'a, T: ToValue + ?Sized> Interpolation<'a, T> {
    pub fn select(self) -> &'a T {
        self.0
    }
}

pub trait SerdeFallback: Sized {
    fn select(self) -> Self {
        self
    }
}

impl<T: ?Sized> SerdeFallback for Interpolation<'_, T> {}

impl<T: Serialize + ?Sized> ToValue for Interpolation<'_, T> {
    fn to_value(&self) -> Value {
        crate::to_value(self.0).expect("a value in `json!` must be serializable as JSON")
    }
}

macro_rules! impl_by_clone {
    ($($source:ty),*) => {$(
        impl ToValue for $source {
            fn to_value(&self) -> Value {
                self.clone().into()
            }
        }
    )*};
}

impl_by_clone!(Value, Map, SmolStr, bool, f64, i8, i16, i32, i64, isize, u8, u16, u32, u64, usize);

impl ToValue for str {
    fn to_value(&self) -> Value {
        self.into()
    }
}

impl ToValue for String {
    fn to_value(&self) -> Value {
        self.as_str().into()
    }
}

impl<T: ToValue + ?Sized> ToValue for &T {
    fn to_value(&self) -> Value {
        (**self).to_value()
    }
}

impl<T: ToValue> ToValue for Option<T> {
    fn to_value(&self) -> Value {
        self.as_ref().map_or(Value::Null, T::to_value)
    }
}

impl<T: ToValue> ToValue for [T] {
    fn to_value(&self) -> Value {
        self.iter().map(T::to_value).collect()
    }
}

impl<T: ToValue> ToValue for Vec<T> {
    fn to_value(&self) -> Value {
        self.as_slice().to_value()
    }
}
