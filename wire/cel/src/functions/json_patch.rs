//! Kubernetes' `jsonpatch` library, which escapes field names for RFC 6902 paths.

use crate::cost::CostRule;
use crate::overload::TypePattern::Str;
use crate::overload::{Overload, function, string_arg};
use crate::value::Value;

pub(super) const FUNCTIONS: &[Overload] =
    &[function("jsonpatch.escapeKey", &[Str], Str, CostRule::StringLength(0, 1), |it| {
        Ok(Value::text(string_arg(it, 0)?.replace('~', "~0").replace('/', "~1")))
    })];
