//! Tests for CRD defaulting, validation and updates.

use super::*;
use crate::registry::registry;
use crate::writes;
use crate::writes::CreateContext;

fn crd_kind() -> &'static Kind {
    registry()
        .by_resource(GROUP, "v1", "customresourcedefinitions")
        .expect("the CRD kind is registered")
}

fn widgets() -> Value {
    json!({
        "metadata": {"name": "widgets.example.com"},
        "spec": {
            "group": "example.com", "scope": "Namespaced", "names": {"plural": "widgets", "kind": "Widget"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}}],
        },
    })
}

fn prepare_for_create(mut crd: Value) -> Value {
    let now = kactor_protocol::Timestamp::EPOCH;
    let context = CreateContext { namespace: "", uid: "u".into(), now, suffix: "abcde" };
    writes::prepare_create(crd_kind(), &mut crd, &context).expect("prepared");
    crd
}

#[test]
fn defaults_names_and_conversion() {
    let object = prepare_for_create(widgets());
    assert!(writes::check_create(crd_kind(), &object).is_empty());
    assert_eq!(
        object["spec"]["names"],
        json!({"plural": "widgets", "singular": "widget", "kind": "Widget", "listKind": "WidgetList"})
    );
    assert_eq!(object["spec"]["conversion"], json!({"strategy": "None"}));
    assert_eq!(object["status"]["storedVersions"], json!(["v1"]));
    assert!(meta::finalizers(&object).is_empty());
    assert_eq!(meta::generation(&object), 1);
}

#[test]
fn error_paths_match_upstream() {
    let changes: [fn(&mut Value); 14] = [
        |it| it["spec"]["group"] = json!("example"),
        |it| it["spec"]["scope"] = json!("Bogus"),
        |it| it["spec"]["versions"][0]["storage"] = json!(false),
        |it| it["spec"]["versions"][0]["schema"] = Value::Null,
        |it| it["spec"]["names"]["listKind"] = json!("Widget"),
        |it| {
            it["spec"]["versions"][0]["subresources"] = json!({"scale": {
                "specReplicasPath": "spec.replicas", "statusReplicasPath": ".spec.x",
            }});
        },
        |it| {
            it["spec"]["versions"][0]["additionalPrinterColumns"] = json!([{"name": "A", "type": "bogus", "jsonPath": ".a"}, {"type": "date", "jsonPath": "a"}]);
        },
        |it| it["spec"]["versions"][0]["selectableFields"] = json!([{"jsonPath": ".spec.x"}]),
        |it| it["spec"]["versions"][0]["deprecationWarning"] = json!("old"),
        |it| it["spec"]["conversion"] = json!({"strategy": "Webhook"}),
        |it| {
            it["spec"]["conversion"] = json!({"strategy": "Webhook", "webhook": {
                "clientConfig": {"url": "http://a"}, "conversionReviewVersions": ["v9"],
            }});
        },
        |it| it["spec"]["preserveUnknownFields"] = json!(true),
        |it| {
            it["spec"]["group"] = json!("x.k8s.io");
            it["metadata"]["name"] = json!("widgets.x.k8s.io");
        },
        |it| {
            let mut second = it["spec"]["versions"][0].clone();
            second["name"] = json!("v2");
            second["storage"] = json!(false);
            second["additionalPrinterColumns"] =
                json!([{"name": "A", "type": "", "jsonPath": ".a"}]);
            it["spec"]["versions"].as_array_mut().expect("a list").push(second);
        },
    ];
    let mut out = String::new();
    for change in changes {
        let mut crd = widgets();
        change(&mut crd);
        for it in writes::check_create(crd_kind(), &prepare_for_create(crd)) {
            out += &format!("{it}\n");
        }
    }
    expect_test::expect![[r#"
        spec.group: Invalid value: "example": should be a domain with at least one dot
        metadata.name: Invalid value: "widgets.example.com": must be spec.names.plural+"."+spec.group
        spec.scope: Unsupported value: "Bogus": supported values: "Cluster", "Namespaced"
        spec.versions: Invalid value: [{"name":"v1","schema":{"openAPIV3Schema":{"type":"object"}},"served":true,"storage":false}]: must have exactly one version marked as storage version
        status.storedVersions: Invalid value: []: must have at least one stored version
        spec.versions[0].schema.openAPIV3Schema: Required value: schemas are required
        spec.names.listKind: Invalid value: "Widget": kind and listKind may not be the same
        spec.subresources.scale.specReplicasPath: Invalid value: "spec.replicas": must be a simple json path starting with .
        spec.subresources.scale.statusReplicasPath: Invalid value: ".spec.x": should be a json path under .status
        spec.additionalPrinterColumns[0].type: Invalid value: "bogus": must be one of boolean,date,integer,number,string
        spec.additionalPrinterColumns[1].name: Required value
        spec.additionalPrinterColumns[1].JSONPath: Invalid value: "a": must be a simple json path starting with .
        spec.selectableFields[0].jsonPath: Invalid value: ".spec.x": is an invalid path: does not refer to a valid field
        spec.versions[0].deprecationWarning: Invalid value: "old": can only be set for deprecated versions
        spec.conversion.webhookClientConfig: Required value: required when strategy is set to Webhook
        spec.conversion.conversionReviewVersions: Required value
        spec.conversion.webhookClientConfig.url: Invalid value: "http": 'https' is the only allowed URL scheme; desired format: https://host[/path]
        spec.conversion.conversionReviewVersions: Invalid value: ["v9"]: must include at least one of v1, v1beta1
        spec.preserveUnknownFields: Invalid value: true: cannot set to true, set x-kubernetes-preserve-unknown-fields to true in spec.versions[*].schema instead
        metadata.annotations[api-approved.kubernetes.io]: Required value: protected groups must have approval annotation "api-approved.kubernetes.io", see https://github.com/kubernetes/enhancements/pull/1111
        spec.versions[1].additionalPrinterColumns[0].type: Required value: must be one of boolean,date,integer,number,string
    "#]].assert_eq(&out);
}

#[test]
fn scope_and_kind_are_immutable_once_established() {
    let kind = crd_kind();
    let mut old = prepare_for_create(widgets());
    let mut new = old.clone();
    new["spec"]["scope"] = json!("Cluster");
    new["spec"]["names"]["kind"] = json!("Gadget");
    assert!(writes::check_update(kind, &new, &old).is_empty());
    old["status"]["conditions"] = json!([{"type": "Established", "status": "True"}]);
    let errors = writes::check_update(kind, &new, &old);
    let fields: Vec<&str> = errors.iter().map(|it| it.path.as_str()).collect();
    assert_eq!(fields, ["spec.scope", "spec.names.kind"]);
}

#[test]
fn stored_version_cannot_be_removed() {
    let kind = crd_kind();
    let old = prepare_for_create(widgets());
    let mut new = old.clone();
    new["spec"]["versions"][0]["name"] = json!("v2");
    writes::prepare_update(kind, &mut new, &old).expect("prepared");
    assert_eq!(new["status"]["storedVersions"], json!(["v1", "v2"]));
    assert_eq!(meta::generation(&new), 2);
    let errors = writes::check_update(kind, &new, &old);
    assert_eq!(errors.len(), 1);
    assert!(
        errors[0]
            .to_string()
            .starts_with("status.storedVersions[0]: Invalid value: \"v1\": missing from")
    );
}

#[test]
fn first_delete_adds_finalizer() {
    let mut object = prepare_for_create(widgets());
    assert!(start_deletion(crd_kind(), &mut object, Timestamp(0)));
    assert_eq!(
        (meta::finalizers(&object), meta::generation(&object)),
        (vec![CLEANUP_FINALIZER], 1)
    );
    assert!(meta::is_terminating(&object) && has_condition(&object, "Terminating"));
    assert!(!start_deletion(crd_kind(), &mut object, Timestamp(0)));
}

fn with_spec_schema(schema: Value) -> Value {
    let mut it = widgets();
    it["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"] = json!({"spec": schema});
    prepare_for_create(it)
}

#[test]
fn drops_zero_values_that_go_omits() {
    let schema = json!({"type": "integer", "nullable": false, "enum": [], "title": "", "minimum": 0, "default": 0});
    let stored = with_spec_schema(schema);
    assert_eq!(
        stored["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"],
        json!({"type": "integer", "minimum": 0, "default": 0})
    );
}

#[test]
fn rejects_invalid_rules_and_patterns_unless_already_stored() {
    let text = json!({"type": "string"});
    let with_rule = |mut schema: Value, rule: Value| {
        schema["x-kubernetes-validations"] = json!([rule]);
        schema
    };
    let list_with_rule =
        |rule: Value| json!({"type": "array", "items": with_rule(text.clone(), rule)});
    let map = json!({"type": "object", "additionalProperties": text});
    for (schema, is_accepted) in [
        (list_with_rule(json!({"rule": "isURL(self)"})), true),
        (list_with_rule(json!({"rule": "self != ''", "messageExpression": "'not ' + self"})), true),
        (with_rule(map, json!({"rule": "self.all(k, k.matches('^[a-z]+$'))"})), true),
        (list_with_rule(json!({"rule": "url(self).getHost() != ''"})), false),
        (with_rule(text.clone(), json!({"rule": "cel.bind(a, self, a != '')"})), false),
        (json!({"type": "string", "pattern": "a**"}), false),
    ] {
        let object = with_spec_schema(schema.clone());
        let errors = writes::check_create(crd_kind(), &object);
        assert_eq!(errors.is_empty(), is_accepted, "{schema}: {errors:?}");
        assert!(writes::check_update(crd_kind(), &object, &object).is_empty(), "{schema}");
    }
}

#[test]
fn warns_once_about_unknown_formats() {
    let with_format = |format: &str| {
        let mut it = widgets();
        it["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"] = json!({"a": {"type": "string", "format": "date-time"}, "b": {"type": "string", "format": format}});
        it
    };
    assert_eq!(warnings(&with_format("bogus"), None), ["unrecognized format \"bogus\""]);
    assert!(warnings(&with_format("bogus"), Some(&with_format("bogus"))).is_empty());
    assert!(warnings(&with_format("uuid"), None).is_empty());
    assert_eq!(warnings(&with_format("int64"), None).len(), 1, "an integer format on a string");
}
