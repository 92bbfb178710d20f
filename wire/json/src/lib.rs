//! The JSON tree of API objects.
//!
//! [`Value`] has the interface and the text form of `serde_json::Value`, but is cheaper to build, clone and compare:
//! short strings are inline, and a [`Map`] is one allocation that its clones share until one of them changes.

#![forbid(unsafe_code)]

// kactor-api includes `arbitrary.rs` too, so that file names this crate as others do.
#[cfg(test)]
extern crate self as kactor_json;

#[cfg(test)]
mod arbitrary;
mod convert;
mod deserializer;
mod field_mask;
pub mod fuzz;
mod index;
#[doc(hidden)]
pub mod literal;
pub mod map;
mod parse;
mod print;
mod text_cursor;
mod text_index;
mod value;

pub use convert::to_value;
pub use deserializer::from_value;
pub use field_mask::{FieldMask, IncrementalReader};
pub use index::ValueIndex;
pub use map::Map;
pub use parse::{parse, parse_counting_duplicates};
pub use serde_json::Number;
pub use smol_str::{SmolStr, SmolStrBuilder};
pub use text_cursor::{JsonCursor, closing_quote, is_unescaped};
pub use text_index::{JsonIndex, JsonNode, JsonType};
pub use value::Value;

#[cfg(test)]
mod tests;
