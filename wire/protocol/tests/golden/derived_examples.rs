//! Derives examples from a message's type: one for each variant of each enum in it.
//!
//! A `Deserializer` makes up whatever the type asks for. Each value depends on its field's name, so that swapping two
//! fields of one type changes the bytes. Options are `Some` and collections have one item, so no type may be recursive.

use std::any::type_name;
use std::collections::BTreeSet;

use kactor_protocol::Message;
use kactor_protocol::codec::encode;
use kactor_protocol::table::MessageVisitor;
use serde::de::value::{Error, U32Deserializer};
use serde::de::{self, DeserializeOwned, DeserializeSeed, Deserializer, Visitor};
use serde::{Deserialize, Serialize};

use super::Examples;

impl MessageVisitor for Examples {
    fn visit<M: Message>(&mut self) {
        let prefix = format!("{:04}-", M::ID.0);
        if !self.0.keys().any(|it| it.starts_with(&prefix)) {
            derive::<M>().iter().for_each(|(label, it)| self.request(label, it));
            derive::<M::Reply>().iter().for_each(|(label, it)| self.reply::<M>(label, it));
        }
    }
}

/// Returns the examples with their labels. The example `first` has the first variant of each enum.
fn derive<T: DeserializeOwned>() -> Vec<(String, T)> {
    let mut source =
        ExampleSource { pending: vec![("first".to_owned(), Vec::new())], ..Default::default() };
    let mut examples = Vec::new();
    while let Some((label, variants)) = source.pending.pop() {
        source = ExampleSource { variants, n_enums: 0, field: "value", ..source };
        let name = type_name::<T>();
        examples.push((label, T::deserialize(&mut source).expect(name)));
    }
    examples
}

#[derive(Default)]
struct ExampleSource {
    /// The variants of the current example's enums, in the order in which they occur.
    variants: Vec<u32>,
    n_enums: usize,
    field: &'static str,
    seen_enums: BTreeSet<&'static str>,
    /// The labels and variants of the examples that are still to be made.
    pending: Vec<(String, Vec<u32>)>,
}

impl ExampleSource {
    fn number(&self) -> u8 {
        self.field.bytes().fold(0, |sum: u8, it| sum.wrapping_mul(31).wrapping_add(it)) / 2
    }

    /// Also valid as a store key, a host ID and an actor's name.
    fn text(&self) -> String {
        format!("//pods//{}", self.field)
    }

    fn items(&mut self, len: usize) -> Items<'_> {
        Items { fields: vec![self.field; len].into_iter(), source: self }
    }
}

/// Each row is a method of `Deserializer`, the visitor's method that it calls, and the argument.
macro_rules! values {
    ($source:ident: $($method:ident $visit:ident $value:expr;)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            let $source = self;
            visitor.$visit($value)
        }
    )*};
}

impl<'de> Deserializer<'de> for &mut ExampleSource {
    type Error = Error;

    // Integers have a variable length, so only large ones show their width.
    values! { it:
        deserialize_bool visit_bool it.number() > 63;
        deserialize_u8 visit_u8 it.number();
        deserialize_u16 visit_u16 u16::from(it.number()) | (1 << 14);
        deserialize_u32 visit_u32 u32::from(it.number()) | (1 << 28);
        deserialize_u64 visit_u64 u64::from(it.number()) | (1 << 40);
        deserialize_u128 visit_u128 u128::from(it.number()) | (1 << 80);
        deserialize_i32 visit_i32 i32::from(it.number()) - (1 << 28);
        deserialize_i64 visit_i64 i64::from(it.number()) - (1 << 40);
        deserialize_f32 visit_f32 f32::from(it.number());
        deserialize_f64 visit_f64 f64::from(it.number());
        deserialize_str visit_string it.text();
        deserialize_string visit_string it.text();
        deserialize_bytes visit_byte_buf it.text().into_bytes();
        deserialize_byte_buf visit_byte_buf it.text().into_bytes();
        deserialize_option visit_some it;
        deserialize_seq visit_seq it.items(1);
        deserialize_map visit_map it.items(1);
    }

    serde::forward_to_deserialize_any! { i8 i16 char unit unit_struct identifier ignored_any }

    /// Any type but a unit reports this as an error.
    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(self.items(len))
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        len: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_seq(self.items(len))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_seq(Items { source: self, fields: Vec::from(fields).into_iter() })
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        if self.seen_enums.insert(type_name::<V::Value>()) {
            for (index, variant) in (0..).zip(variants).skip(1) {
                let choices = [&self.variants[..self.n_enums], &[index]].concat();
                self.pending.push((format!("{}-{name}-{variant}", self.field), choices));
            }
        }
        if self.n_enums == self.variants.len() {
            self.variants.push(0);
        }
        visitor.visit_enum(self)
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

impl<'de> de::EnumAccess<'de> for &mut ExampleSource {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        let index = U32Deserializer::<Error>::new(self.variants[self.n_enums]);
        self.n_enums += 1;
        Ok((seed.deserialize(index)?, self))
    }
}

impl<'de> de::VariantAccess<'de> for &mut ExampleSource {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_tuple(len, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_struct("", fields, visitor)
    }
}

/// The fields of a struct, or the items of a collection.
struct Items<'a> {
    source: &'a mut ExampleSource,
    fields: std::vec::IntoIter<&'static str>,
}

impl<'de> de::SeqAccess<'de> for Items<'_> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        let Some(field) = self.fields.next() else { return Ok(None) };
        self.source.field = field;
        seed.deserialize(&mut *self.source).map(Some)
    }
}

impl<'de> de::MapAccess<'de> for Items<'_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        de::SeqAccess::next_element_seed(self, seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(&mut *self.source)
    }
}

#[test]
fn incompatible_change_of_a_nested_variant_changes_an_example() {
    macro_rules! examples_of {
        ($($variants:tt)*) => {{
            #[derive(Serialize, Deserialize)]
            enum Nested { $($variants)* }
            let examples = derive::<Result<(), Vec<Option<Nested>>>>();
            BTreeSet::from_iter(examples.into_iter().map(|it| (it.0, encode(&it.1).unwrap())))
        }};
    }
    let released = examples_of!(A, B, C { from: u32, to: u32 });
    assert!(released.is_subset(&examples_of!(A, B, C { from: u32, to: u32 }, D)));
    for changed in [
        examples_of!(A, C { from: u32, to: u32 }, B),
        examples_of!(A, B, C { to: u32, from: u32 }),
        examples_of!(A, B, C { from: u32, to: u64 }),
        examples_of!(A, B, C { from: u32, to: u32, more: bool }),
    ] {
        assert!(!released.is_subset(&changed));
    }
}
