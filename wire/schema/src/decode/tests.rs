//! Tests of duplicate keys, the depth limit, and equivalence with serde_json.

use super::*;
use proptest::prelude::*;

#[test]
fn reports_duplicate_keys_and_keeps_last() {
    let body =
        br#"{"spec":{"a":1,"a":2,"list":[{"x":1},{"x":1,"x":3}]},"spec":{"b":[{"c":1,"c":2}]}}"#;
    let decoded = decode(body).expect("valid JSON");
    let messages: Vec<String> = decoded.duplicates.iter().map(ToString::to_string).collect();
    assert_eq!(
        messages,
        [
            r#"duplicate field "spec.a""#,
            r#"duplicate field "spec.list[1].x""#,
            r#"duplicate field "spec""#,
            r#"duplicate field "spec.b[0].c""#,
        ]
    );
    assert_eq!(decoded.value, kactor_json::json!({"spec": {"b": [{"c": 2}]}}));
}

#[test]
fn limits_depth_without_stack_overflow() {
    let deep = |levels: usize| format!("{}{}", "[".repeat(levels), "]".repeat(levels));
    let deepest = decode(deep(DEPTH_MAX).as_bytes()).expect("within the limit").value;
    assert_eq!(depth(&deepest), DEPTH_MAX);
    for levels in [DEPTH_MAX + 1, 100_000] {
        let error = decode(deep(levels).as_bytes()).expect_err("the value is nested too deeply");
        assert!(error.to_string().contains("deeper than 127 levels"), "{error}");
    }
}

#[test]
fn rejects_malformed_and_trailing_bytes() {
    for body in ["", "{", "{}x", "{} {}", r#"{"a":}"#, "nul", "\"\\ud8\"", "1e999"] {
        assert!(decode(body.as_bytes()).is_err(), "{body:?}");
    }
}

proptest! {
    #[test]
    fn matches_serde_json_on_arbitrary_bytes(bytes in proptest::collection::vec(any::<u8>(), 0..64)) {
        crate::fuzz::json(&bytes);
    }
}

#[test]
fn replaces_invalid_unicode() {
    let text = |json: &[u8]| decode(json).expect("invalid Unicode is replaced").value;
    assert_eq!(
        text(br#""\ud800 \udc00 \ud83d\ude00 \\ud800""#),
        "\u{fffd} \u{fffd} \u{1f600} \\ud800"
    );
    assert_eq!(text(b"\"a\xffb\""), "a\u{fffd}b");
}

#[test]
fn truncates_long_paths_of_duplicates() {
    let json = format!(r#"{{"{}":{{{}"a":1}}}}"#, "k".repeat(500_000), r#""a":1,"#.repeat(50_000));
    let duplicates = decode(json.as_bytes()).expect("valid JSON").duplicates;
    assert_eq!(duplicates.iter().map(|it| it.path.len()).collect::<Vec<_>>(), [1027]);
}
