//! Tests of valid and invalid request options.

use super::*;

fn read(query: &str, verb: OptionsVerb) -> Result<Options, Status> {
    parse(&Query::parse(query), verb, ResponseFormat::Object)
}

#[test]
fn parses_options_per_verb() {
    let list = read(
        "labelSelector=a%3Db&fieldSelector=metadata.name%3Dx&limit=500&continue=abc&resourceVersion=7",
        OptionsVerb::List,
    )
    .unwrap();
    assert_eq!(list.label_selector.as_deref(), Some("a=b"));
    assert_eq!(list.field_selector.as_deref(), Some("metadata.name=x"));
    assert_eq!((list.limit, list.continue_token.as_deref()), (500, Some("abc")));
    assert_eq!(list.resource_version.as_deref(), Some("7"));

    let patch =
        read("dryRun=All&force=true&fieldValidation=Strict&limit=zz", OptionsVerb::Patch).unwrap();
    assert_eq!(patch.dry_run, DryRun::All);
    assert_eq!(patch.conflicts, ApplyConflicts::Force);
    assert_eq!(patch.field_validation, FieldValidation::Strict);

    let delete =
        read("gracePeriodSeconds=0&propagationPolicy=Foreground", OptionsVerb::Delete).unwrap();
    assert_eq!(delete.grace_period_seconds, Some(0));
    assert_eq!(delete.propagation, Some(DeletionPropagation::Foreground));
    let orphan = read("orphanDependents=true", OptionsVerb::Delete).unwrap();
    assert_eq!(orphan.propagation, Some(DeletionPropagation::Orphan));
}

#[test]
fn invalid_options_are_rejected_with_field() {
    for (query, verb, code, message) in [
        ("limit=abc", OptionsVerb::List, 400, r#"strconv.ParseInt: parsing "abc": invalid syntax"#),
        (
            "gracePeriodSeconds=1s",
            OptionsVerb::Delete,
            400,
            r#"strconv.ParseInt: parsing "1s": invalid syntax"#,
        ),
        (
            "dryRun=Some",
            OptionsVerb::Create,
            422,
            r#"CreateOptions.meta.k8s.io "" is invalid: dryRun: Unsupported value: "Some": supported values: "All""#,
        ),
        (
            "fieldValidation=strict",
            OptionsVerb::Update,
            422,
            r#"UpdateOptions.meta.k8s.io "" is invalid: fieldValidation: Unsupported value: "strict": supported values: "", "Ignore", "Strict", "Warn""#,
        ),
        (
            "resourceVersionMatch=Exact",
            OptionsVerb::List,
            422,
            r#"ListOptions.meta.k8s.io "" is invalid: resourceVersionMatch: Forbidden: resourceVersionMatch is forbidden unless resourceVersion is provided"#,
        ),
        (
            "resourceVersionMatch=Exact&resourceVersion=0",
            OptionsVerb::List,
            422,
            r#"ListOptions.meta.k8s.io "" is invalid: resourceVersionMatch: Forbidden: resourceVersionMatch "exact" is forbidden for resourceVersion "0""#,
        ),
        (
            "sendInitialEvents=true",
            OptionsVerb::List,
            422,
            r#"ListOptions.meta.k8s.io "" is invalid: sendInitialEvents: Forbidden: sendInitialEvents is forbidden for list"#,
        ),
    ] {
        let status = read(query, verb).unwrap_err();
        assert_eq!((status.code, status.message.as_str()), (code, message), "{query}");
    }
}

#[test]
fn watch_list_requires_not_older_than() {
    let watch = |query| parse_watch(&Query::parse(query));
    assert_eq!(read("sendInitialEvents=true", OptionsVerb::Watch).unwrap_err().code, 422);
    assert_eq!(watch("resourceVersion=0").unwrap().initial, InitialEvents::Send);
    assert_eq!(watch("resourceVersion=7").unwrap().initial, InitialEvents::Unset);
    let options = watch(
        "sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=1&timeoutSeconds=9",
    );
    let options = options.unwrap();
    assert_eq!(options.initial, InitialEvents::Send);
    assert_eq!(options.bookmarks, Bookmarks::Allow);
    assert_eq!(options.timeout_seconds, Some(9));
    assert_eq!(watch("timeoutSeconds=0").unwrap().timeout_seconds, None);
}

#[test]
fn reports_every_violated_rule() {
    for (query, verb, expected) in [
        (
            "resourceVersionMatch=Wrong&continue=x",
            OptionsVerb::List,
            "Forbidden Forbidden NotSupported",
        ),
        (
            "resourceVersionMatch=Exact&resourceVersion=7",
            OptionsVerb::Watch,
            "Forbidden NotSupported",
        ),
        (
            "resourceVersionMatch=Exact&sendInitialEvents=0",
            OptionsVerb::Watch,
            "Forbidden NotSupported",
        ),
        ("continue=x", OptionsVerb::Watch, "Forbidden"),
        ("resourceVersionMatch=Exact", OptionsVerb::DeleteCollection, "Forbidden"),
        ("fieldManager=m%01", OptionsVerb::Patch, "Invalid"),
    ] {
        let causes = read(query, verb).unwrap_err().details.unwrap().causes;
        let reasons: Vec<_> = causes.iter().map(|it| &it.reason["FieldValue".len()..]).collect();
        assert_eq!(reasons.join(" "), expected, "{query}");
    }
}
