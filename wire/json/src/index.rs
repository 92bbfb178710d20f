//! Indexes a value by key or by position: `pod["spec"]["containers"][0]`.

use std::ops::{Index, IndexMut};

use crate::{Map, SmolStr, Value};

/// A key of an object or a position in an array.
pub trait ValueIndex {
    fn find<'v>(&self, value: &'v Value) -> Option<&'v Value>;

    fn find_mut<'v>(&self, value: &'v mut Value) -> Option<&'v mut Value>;

    /// Adds a missing key with a null value. A null `value` becomes an object first.
    ///
    /// # Panics
    /// If `value` has the wrong type, or the position is out of bounds.
    fn find_or_insert<'v>(&self, value: &'v mut Value) -> &'v mut Value;
}

impl ValueIndex for usize {
    fn find<'v>(&self, value: &'v Value) -> Option<&'v Value> {
        value.as_array()?.get(*self)
    }

    fn find_mut<'v>(&self, value: &'v mut Value) -> Option<&'v mut Value> {
        value.as_array_mut()?.get_mut(*self)
    }

    fn find_or_insert<'v>(&self, value: &'v mut Value) -> &'v mut Value {
        self.find_mut(value).unwrap_or_else(|| panic!("the JSON value has no element {self}"))
    }
}

impl ValueIndex for str {
    fn find<'v>(&self, value: &'v Value) -> Option<&'v Value> {
        value.as_object()?.get(self)
    }

    fn find_mut<'v>(&self, value: &'v mut Value) -> Option<&'v mut Value> {
        value.as_object_mut()?.get_mut(self)
    }

    fn find_or_insert<'v>(&self, value: &'v mut Value) -> &'v mut Value {
        if value.is_null() {
            *value = Value::Object(Map::new());
        }
        match value {
            Value::Object(map) => map.get_or_insert(self, Value::Null),
            _ => panic!("cannot set the key {self:?} of a JSON value that is not an object"),
        }
    }
}

macro_rules! forward_to_target {
    () => {
        fn find<'v>(&self, value: &'v Value) -> Option<&'v Value> {
            ValueIndex::find(&**self, value)
        }

        fn find_mut<'v>(&self, value: &'v mut Value) -> Option<&'v mut Value> {
            (**self).find_mut(value)
        }

        fn find_or_insert<'v>(&self, value: &'v mut Value) -> &'v mut Value {
            (**self).find_or_insert(value)
        }
    };
}

impl ValueIndex for String {
    forward_to_target!();
}

impl ValueIndex for SmolStr {
    forward_to_target!();
}

impl<T: ValueIndex + ?Sized> ValueIndex for &T {
    forward_to_target!();
}

/// A missing key or position reads as null.
impl<I: ValueIndex> Index<I> for Value {
    type Output = Value;

    fn index(&self, index: I) -> &Value {
        index.find(self).unwrap_or_default()
    }
}

impl<I: ValueIndex> IndexMut<I> for Value {
    fn index_mut(&mut self, index: I) -> &mut Value {
        index.find_or_insert(self)
    }
}
