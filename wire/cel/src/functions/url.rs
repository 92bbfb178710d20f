//! Kubernetes' URL library. Parses an absolute URI or an absolute path like Go's `net/url`.

use std::collections::BTreeMap;
use std::sync::Arc;

use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use crate::cost::CostRule;
use crate::error::EvaluateError;
use crate::overload::TypePattern::{Bool, List, Map as MapOf, Opaque, Str};
use crate::overload::{Overload, TypePattern, function, method, string_arg};
use crate::value::url::{Url, unescape};
use crate::value::{EvalResult, MapKey, MapValue, Value};

const URL: TypePattern = Opaque("kubernetes.URL");

pub(super) const FUNCTIONS: &[Overload] = &[
    function("url", &[Str], URL, CostRule::StringLength(0, 1), |it| {
        let text = string_arg(it, 0)?;
        let url = Url::parse(text).map_err(|error| {
            EvaluateError::failed(format!(
                "URL parse error during conversion from string: parse {text:?}: {error}"
            ))
        })?;
        Ok(Value::Url(Arc::new(url)))
    }),
    function("isURL", &[Str], Bool, CostRule::StringLength(0, 1), |it| {
        Ok(Value::Bool(Url::parse(string_arg(it, 0)?).is_ok()))
    }),
    method("getScheme", &[URL], Str, CostRule::One, |it| component(it, |it| it.scheme.clone())),
    method("getHost", &[URL], Str, CostRule::One, |it| component(it, |it| it.host.clone())),
    method("getHostname", &[URL], Str, CostRule::One, |it| {
        component(it, |it| it.hostname_and_port().0)
    }),
    method("getPort", &[URL], Str, CostRule::One, |it| {
        component(it, |it| it.hostname_and_port().1)
    }),
    method("getEscapedPath", &[URL], Str, CostRule::One, |it| {
        component(it, |it| escape_path(&it.path))
    }),
    method("getQuery", &[URL], MapOf(&Str, &List(&Str)), CostRule::One, query),
];

fn component<'a>(args: &[Value<'a>], select: fn(&Url) -> String) -> EvalResult<'a> {
    match args.first() {
        Some(Value::Url(url)) => Ok(Value::text(select(url))),
        _ => Err(EvaluateError::no_overload()),
    }
}

fn escape_path(path: &str) -> String {
    const ESCAPED: &AsciiSet = &CONTROLS
        .add(b' ')
        .add(b'"')
        .add(b'#')
        .add(b'<')
        .add(b'>')
        .add(b'?')
        .add(b'\\')
        .add(b'^')
        .add(b'`')
        .add(b'{')
        .add(b'|')
        .add(b'}');
    utf8_percent_encode(path, ESCAPED).to_string()
}

/// Maps each query parameter to its values. Malformed pairs are skipped.
fn query<'a>(args: &[Value<'a>]) -> EvalResult<'a> {
    let Some(Value::Url(url)) = args.first() else { return Err(EvaluateError::no_overload()) };
    let mut parameters: BTreeMap<String, Vec<Value<'a>>> = BTreeMap::new();
    for pair in url.query.split('&').filter(|it| !it.is_empty() && !it.contains(';')) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        if let (Some(name), Some(value)) = (unescape(name, true), unescape(value, true)) {
            parameters.entry(name).or_default().push(Value::text(value));
        }
    }
    let entries =
        parameters.into_iter().map(|(name, it)| (MapKey::String(Arc::from(name)), Value::list(it)));
    Ok(Value::Map(MapValue::Owned(Arc::new(entries.collect()))))
}
