//! CEL string values: borrowed from JSON, owned, or a regex literal that was compiled with its expression.

use std::sync::Arc;

use crate::pattern::CompiledRegex;

#[derive(Debug, Clone)]
pub enum StringValue<'a> {
    Json(&'a str),
    Owned(Arc<str>),
    Regex(Arc<CompiledRegex>),
}

impl StringValue<'_> {
    pub fn as_str(&self) -> &str {
        match self {
            StringValue::Json(it) => it,
            StringValue::Owned(it) => it,
            StringValue::Regex(it) => it.as_str(),
        }
    }
}
