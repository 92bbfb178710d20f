//! Parses a JSON or YAML request body into a JSON value, within limits. Every error is a `Status`.
//!
//! The size is checked first, and nesting depth during parsing (`decode` in kactor-schema). Duplicate fields are
//! detected during parsing, because the parsed value cannot represent them. Strict field validation rejects them, and
//! `Warn` reports them.

use kactor_json::Value;
use kactor_objects::status::Status;
use kactor_schema::{FieldProblem, decode};

use crate::request::Body;
use crate::yaml;

/// Maximum size of a request body, as in Kubernetes.
pub const BODY_BYTES_MAX: usize = 3 << 20;
/// The media types listed in a 415 response.
const ACCEPTED_MEDIA_TYPES: &[&str] = &["application/json", "application/yaml"];

/// A parsed body and its duplicate fields. The last occurrence wins.
#[derive(Debug, Clone, PartialEq)]
pub struct ParsedBody {
    pub value: Value,
    pub duplicates: Vec<FieldProblem>,
}

pub fn parse(body: &Body) -> Result<ParsedBody, Status> {
    parse_as(body, "JSON")
}

/// `expected` is the type that the error message names if the body is not valid JSON.
pub fn parse_as(body: &Body, expected: &str) -> Result<ParsedBody, Status> {
    let (content_type, bytes) = match body {
        Body::Json(value) => {
            return Ok(ParsedBody { value: value.clone(), duplicates: Vec::new() });
        }
        Body::Encoded { content_type, bytes } => (content_type, bytes),
    };
    if bytes.len() > BODY_BYTES_MAX {
        return Err(Status::request_too_large(BODY_BYTES_MAX));
    }
    let media = media_type(content_type);
    match media {
        _ if is_json(media) => parse_json(bytes, expected),
        "text/yaml" | "application/x-yaml" => parse_yaml(bytes),
        _ if media.starts_with("application/") && media.ends_with("yaml") => parse_yaml(bytes),
        _ => Err(Status::unsupported_media_type(ACCEPTED_MEDIA_TYPES)),
    }
}

/// Returns the bytes of a JSON-encoded body.
pub fn json_bytes(body: &Body) -> Option<&[u8]> {
    match body {
        Body::Encoded { content_type, bytes } if is_json(media_type(content_type)) => Some(bytes),
        Body::Encoded { .. } | Body::Json(_) => None,
    }
}

fn media_type(content_type: &str) -> &str {
    content_type.split(';').next().unwrap_or_default().trim()
}

fn is_json(media: &str) -> bool {
    matches!(media, "" | "text/json")
        || (media.starts_with("application/") && media.ends_with("json"))
}

fn parse_json(bytes: &[u8], expected: &str) -> Result<ParsedBody, Status> {
    let decoded = decode(bytes).map_err(|error| {
        Status::bad_request(format!(
            "the object provided is unrecognized (must be of type {expected}): {error}"
        ))
    })?;
    Ok(ParsedBody { value: decoded.value, duplicates: decoded.duplicates })
}

fn parse_yaml(bytes: &[u8]) -> Result<ParsedBody, Status> {
    // Clients send most applied configurations as JSON, which parses much faster. It then has the limits of
    // a JSON body. YAML reports duplicate keys differently, and reads `1.0` as an integer.
    if let Ok((value, 0)) = kactor_json::parse_counting_duplicates(bytes)
        && !contains_float(&value)
    {
        return Ok(ParsedBody { value, duplicates: Vec::new() });
    }
    let invalid = |cause: String| {
        Status::bad_request(format!("error converting YAML to JSON: yaml: {cause}"))
    };
    let text = std::str::from_utf8(bytes).map_err(|error| invalid(error.to_string()))?;
    // Convert to JSON and parse that, so that the same depth limit and duplicate detection apply.
    let json_bytes = yaml::to_json(text).map_err(|error| invalid(error.to_string()))?;
    if json_bytes.len() > BODY_BYTES_MAX {
        return Err(Status::request_too_large(BODY_BYTES_MAX));
    }
    let mut parsed = parse_json(&json_bytes, "YAML")?;
    if !parsed.duplicates.is_empty() {
        parsed.duplicates = yaml::find_duplicate_keys(text);
    }
    Ok(parsed)
}

fn contains_float(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.iter().any(contains_float),
        Value::Object(fields) => fields.values().any(contains_float),
        _ => value.is_f64(),
    }
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    #[test]
    fn reports_duplicate_fields_and_keeps_last() {
        let parsed =
            parse(&Body::encoded_json(&br#"{"a":1,"b":[{"c":1,"c":2}],"a":3}"#[..])).unwrap();
        assert_eq!(parsed.value, json!({"a": 3, "b": [{"c": 2}]}));
        let messages: Vec<String> = parsed.duplicates.iter().map(ToString::to_string).collect();
        assert_eq!(messages, [r#"duplicate field "b[0].c""#, r#"duplicate field "a""#]);
    }

    #[test]
    fn rejects_malformed_deep_and_oversized_bodies() {
        let deep = format!("{}{}", "[".repeat(100_000), "]".repeat(100_000));
        let yaml = |bytes: &'static str| Body::Encoded {
            content_type: "application/yaml".into(),
            bytes: bytes.into(),
        };
        for (body, code) in [
            (Body::encoded_json(&b"{"[..]), 400),
            (Body::encoded_json(&b"{} {}"[..]), 400),
            (Body::encoded_json(deep.into_bytes()), 400),
            (Body::encoded_json(vec![b' '; BODY_BYTES_MAX + 1]), 413),
            (
                Body::Encoded {
                    content_type: "application/vnd.kubernetes.protobuf".into(),
                    bytes: "k8s".into(),
                },
                415,
            ),
            (yaml("a: ["), 400),
            (
                yaml(
                    "a: &a [x]\nb: &b [*a,*a,*a,*a,*a,*a,*a,*a,*a]\nc: &c [*b,*b,*b,*b,*b,*b,*b,*b,*b]\nd: &d [*c,*c,*c,*c,*c,*c,*c,*c,*c]\ne: &e [*d,*d,*d,*d,*d,*d,*d,*d,*d]\nf: &f [*e,*e,*e,*e,*e,*e,*e,*e,*e]\ng: &g [*f,*f,*f,*f,*f,*f,*f,*f,*f]\nh: [*g,*g,*g,*g,*g,*g,*g,*g,*g]",
                ),
                400,
            ),
        ] {
            assert_eq!(parse(&body).unwrap_err().code, code);
        }
    }

    #[test]
    fn limits_yaml_alias_expansion() {
        let anchor_line =
            |index: usize| format!("a{0}: &a{0} [[[[[[[[*a{index}]]]]]]]]\n", index + 1);
        let deep = format!("a0: &a0 1\n{}", (0..200).map(anchor_line).collect::<String>());
        let large = format!("a: &a {}\nb: [{}]\n", "x".repeat(1 << 20), "*a,".repeat(500));
        for text in [deep, large] {
            let body =
                Body::Encoded { content_type: "application/yaml".into(), bytes: text.into() };
            assert_eq!(parse(&body).unwrap_err().code, 400);
        }
    }

    #[test]
    fn enforces_exact_size_limit() {
        let padded = |len: usize| Body::encoded_json([b"{}", &vec![b' '; len - 2][..]].concat());
        assert_eq!(parse(&padded(BODY_BYTES_MAX)).unwrap().value, json!({}));
        let error = parse(&padded(BODY_BYTES_MAX + 1)).unwrap_err();
        assert_eq!(error.message, "Request entity too large: limit is 3145728");
    }

    #[test]
    fn yaml_and_json_parse_alike() {
        let yaml = Body::Encoded {
            content_type: "application/yaml; charset=utf-8".into(),
            bytes: "a: 1\nb:\n- c: x\n  d: true\n".into(),
        };
        assert_eq!(parse(&yaml).unwrap().value, json!({"a": 1, "b": [{"c": "x", "d": true}]}));
        let with_duplicate = Body::Encoded {
            content_type: "application/apply-patch+yaml".into(),
            bytes: "mode: 0640\nb:\n- c: 1\n  c: yes\n".into(),
        };
        let parsed = parse(&with_duplicate).unwrap();
        assert_eq!(parsed.value, json!({"mode": 416, "b": [{"c": true}]}));
        let message = parsed.duplicates[0].to_string();
        assert_eq!(message, r#"line 4: key "c" already set in map"#);
    }
}
