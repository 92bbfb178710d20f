//! Kubernetes' named formats: `format.dns1123Label().validate(name)` returns the error messages, or none.

use crate::cost::CostRule;
use crate::error::EvaluateError;
use crate::overload::TypePattern::{List, Opaque, Optional, Str};
use crate::overload::{Overload, TypePattern, function, method, string_arg};
use crate::value::named_format::FORMATS;
use crate::value::{EvalResult, Value};

const FORMAT: TypePattern = Opaque("kubernetes.NamedFormat");

pub(super) const FUNCTIONS: &[Overload] = &[
    function("format.named", &[Str], Optional(&FORMAT), CostRule::One, |it| {
        let name = string_arg(it, 0)?;
        let format = FORMATS.iter().find(|it| it.name == name);
        Ok(format.map_or(Value::Optional(None), |it| Value::some(Value::Format(it))))
    }),
    method("validate", &[FORMAT, Str], Optional(&List(&Str)), CostRule::ValidateFormat, |it| {
        let Some(Value::Format(format)) = it.first() else {
            return Err(EvaluateError::no_overload());
        };
        let errors = format.errors(string_arg(it, 1)?)?;
        let errors: Vec<Value<'_>> = errors.into_iter().map(Value::text).collect();
        Ok(if errors.is_empty() { Value::Optional(None) } else { Value::some(Value::list(errors)) })
    }),
    function("format.dns1123Label", &[], FORMAT, CostRule::One, |_| lookup("dns1123Label")),
    function("format.dns1123Subdomain", &[], FORMAT, CostRule::One, |_| lookup("dns1123Subdomain")),
    function("format.dns1035Label", &[], FORMAT, CostRule::One, |_| lookup("dns1035Label")),
    function("format.qualifiedName", &[], FORMAT, CostRule::One, |_| lookup("qualifiedName")),
    function("format.dns1123LabelPrefix", &[], FORMAT, CostRule::One, |_| {
        lookup("dns1123LabelPrefix")
    }),
    function("format.dns1123SubdomainPrefix", &[], FORMAT, CostRule::One, |_| {
        lookup("dns1123SubdomainPrefix")
    }),
    function("format.dns1035LabelPrefix", &[], FORMAT, CostRule::One, |_| {
        lookup("dns1035LabelPrefix")
    }),
    function("format.labelValue", &[], FORMAT, CostRule::One, |_| lookup("labelValue")),
    function("format.uri", &[], FORMAT, CostRule::One, |_| lookup("uri")),
    function("format.uuid", &[], FORMAT, CostRule::One, |_| lookup("uuid")),
    function("format.byte", &[], FORMAT, CostRule::One, |_| lookup("byte")),
    function("format.date", &[], FORMAT, CostRule::One, |_| lookup("date")),
    function("format.datetime", &[], FORMAT, CostRule::One, |_| lookup("datetime")),
];

fn lookup<'a>(name: &str) -> EvalResult<'a> {
    let format = FORMATS.iter().find(|it| it.name == name);
    format.map(Value::Format).ok_or_else(EvaluateError::no_overload)
}
