//! Tests that reads served directly from the stored JSON bytes give the same results as reads of parsed objects.

use bytes::Bytes;
use kactor_json::{Value, json};
use kactor_objects::registry::{Kind, registry};
use kactor_objects::{json, meta, table};
use kactor_protocol::ids::{Revision, Uid};
use kactor_protocol::store::{self, Key};
use kactor_protocol::time::Timestamp;
use kactor_store::{DerivedData, StoredObject};
use proptest::prelude::*;
use proptest::sample::{select, subsequence};

use super::fixture::{ApiFixture, config_map, event_summary, item_names, pod};
use crate::body_layout::pod_node_name;
use crate::representation::to_json_bytes;
use crate::selection::Selection;
use crate::table_rows::RowPrinter;
use crate::{IncludeObject, Operation, PatchType, Resource, ResponseFormat, User};

const NOW: Timestamp = Timestamp::from_seconds(1_800_000_000);

/// Returns Kubernetes' sample of the kind, in which every field is set.
pub(super) fn sample(kind: &Kind) -> Option<Value> {
    let group = if kind.group.is_empty() { "core" } else { kind.group };
    let dir = concat!(env!("CARGO_MANIFEST_DIR"), "/../../wire/objects/testdata");
    let text = std::fs::read(format!("{dir}/{group}.{}.{}.json", kind.version, kind.kind)).ok()?;
    Some(serde_json::from_slice(&text).unwrap())
}

fn pod_kind() -> &'static Kind {
    registry().by_resource("", "v1", "pods").unwrap()
}

/// Returns the object as it is stored, and as it is served.
fn store(kind: &Kind, mut object: Value) -> (StoredObject, Value) {
    json::remove(&mut object, "metadata.resourceVersion");
    let body = Bytes::from(to_json_bytes(&object));
    meta::set_resource_version(&mut object, Revision(7));
    let stored = StoredObject {
        key: Key::new(kind.group, kind.resource, "ns", "name").unwrap(),
        value: store::StoreValue { storage_version: 1, flags: 0, uid: Uid::from("u"), body },
        created: Revision(7),
        modified: Revision(7),
        expires_at: None,
        derived: DerivedData::default(),
    };
    (stored, object)
}

fn assert_same_rows(kind: &Kind, object: Value) {
    let (stored, object) = store(kind, object);
    // The second list may use what the first one has kept.
    for now in [NOW, Timestamp(NOW.0 + 86_400_000)] {
        let row = RowPrinter::new(kind, now).row(&stored, &stored.value.body).unwrap();
        for include in [IncludeObject::None, IncludeObject::Metadata, IncludeObject::Object] {
            let mut text = Vec::new();
            row.append_to(&mut text, include);
            let expected = table::row(kind, &object, include, now);
            assert_eq!(kactor_json::parse(&text).unwrap(), expected, "{}", kind.kind);
        }
    }
}

/// Returns whether the object is selected, after checking that its text and its parsed value agree.
fn is_selected(kind: &Kind, object: Value, labels: &str, fields: &str) -> bool {
    let (stored, object) = store(kind, object);
    let resource = Resource::new(kind.group, kind.version, kind.resource);
    let selection = Selection::new(kind, &resource, Some(labels), Some(fields)).unwrap();
    let expected = selection.matches(&object);
    let actual = selection.matches_body(&stored, &stored.value.body);
    assert_eq!(actual, Some(expected), "{} with {labels:?} and {fields:?}", kind.kind);
    expected
}

#[test]
fn rows_and_field_selectors_agree_for_all_kinds() {
    let samples: Vec<_> = registry().iter().filter_map(|it| Some((it, sample(it)?))).collect();
    assert!(samples.len() > 50, "only {} samples were found", samples.len());
    for (kind, object) in samples {
        assert_same_rows(kind, object.clone());
        for field in kind.selectable_fields {
            let mut object = object.clone();
            json::set(&mut object, field.paths[0], "x");
            assert!(is_selected(kind, object.clone(), "", &format!("{}=x", field.label)));
            assert!(!is_selected(kind, object, "", &format!("{}!=x", field.label)));
        }
    }
}

/// An object with any subset of these members.
fn any_object(members: Vec<(&'static str, BoxedStrategy<Value>)>) -> BoxedStrategy<Value> {
    let optional = |(name, value): (&'static str, BoxedStrategy<Value>)| {
        prop::option::weighted(0.7, value.prop_map(move |it| (name, it)))
    };
    let members: Vec<_> = members.into_iter().map(optional).collect();
    members.prop_map(|it| it.into_iter().flatten().collect()).boxed()
}

fn any_list(item: BoxedStrategy<Value>) -> BoxedStrategy<Value> {
    prop::collection::vec(item, 0..3).prop_map(Value::from).boxed()
}

fn one_of(values: Value) -> BoxedStrategy<Value> {
    select(values.as_array().unwrap().clone()).boxed()
}

/// Pods in every state that the printer distinguishes.
fn any_pod() -> impl Strategy<Value = Value> {
    let (name, flag) = (|| one_of(json!(["a", "b"])), || one_of(json!([true, false])));
    let time = || one_of(json!(["2026-01-01T00:00:00Z", null]));
    let state = || {
        one_of(json!([
            {"running": {}},
            {"waiting": {"reason": "CrashLoopBackOff"}},
            {"terminated": {"exitCode": 0, "reason": "Completed"}},
            {"terminated": {"exitCode": 1, "signal": 9, "finishedAt": "2026-01-02T00:00:00Z"}},
        ]))
    };
    let statuses = || {
        any_list(any_object(vec![
            ("name", name()),
            ("ready", flag()),
            ("started", flag()),
            ("restartCount", one_of(json!([0, 3]))),
            ("state", state()),
            ("lastState", state()),
        ]))
    };
    let container =
        || any_object(vec![("name", name()), ("restartPolicy", one_of(json!(["Always"])))]);
    let condition = any_object(vec![
        ("type", one_of(json!(["Ready", "Initialized", "PodScheduled"]))),
        ("status", one_of(json!(["True", "False"]))),
        ("reason", one_of(json!(["SchedulingGated", "Other"]))),
    ]);
    let metadata = any_object(vec![
        ("name", name()),
        ("annotations", one_of(json!([{"labels": "\"labels\":{\"app\":\"a\"}"}]))),
        ("creationTimestamp", time()),
        ("deletionTimestamp", time()),
        (
            "labels",
            any_object(vec![("app", name()), ("tier", one_of(json!(["", "a", "\\", null])))]),
        ),
        ("managedFields", one_of(json!([[{"fieldsV1": {"spec": {"nodeName": "b"}}}]]))),
    ]);
    let spec = any_object(vec![
        ("containers", any_list(container())),
        ("hostNetwork", flag()),
        ("initContainers", any_list(container())),
        ("nodeName", one_of(json!(["a", "b", "", null]))),
        ("readinessGates", one_of(json!([[{"conditionType": "Ready"}]]))),
    ]);
    let status = any_object(vec![
        ("conditions", any_list(condition)),
        ("containerStatuses", statuses()),
        ("initContainerStatuses", statuses()),
        ("nominatedNodeName", name()),
        ("phase", one_of(json!(["Pending", "Running", "Succeeded", "Failed"]))),
        ("podIP", one_of(json!(["10.0.0.1"]))),
        ("podIPs", one_of(json!([[], [{"ip": "10.0.0.2"}]]))),
        ("reason", one_of(json!(["", "NodeLost"]))),
    ]);
    (metadata, spec, status).prop_map(|(metadata, spec, status)| {
        json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec, "status": status})
    })
}

proptest! {
    #[test]
    fn pod_rows_from_stored_text_match_parsed_object(pod in any_pod()) {
        assert_same_rows(pod_kind(), pod);
    }

    #[test]
    fn pod_selectors_on_stored_text_match_parsed_object(
        pod in any_pod(),
        labels in subsequence(vec!["app=a", "app!=b", "tier", "!tier", "tier in (a,)", "tier notin (a)"], 0..3),
        fields in subsequence(vec![
            "spec.nodeName=a", "spec.nodeName=", "spec.nodeName!=b", "spec.host=b", "status.phase!=Running",
            "spec.hostNetwork=false", "metadata.name=a",
        ], 0..3),
    ) {
        let node = pod_node_name(&store(pod_kind(), pod.clone()).0);
        prop_assert_eq!(node.as_deref(), json::opt_text(&pod, "spec.nodeName"));
        is_selected(pod_kind(), pod, &labels.join(","), &fields.join(","));
    }
}

#[tokio::test]
async fn pages_of_a_nodes_pods_are_read_at_one_revision() {
    let fixture = ApiFixture::new().await;
    for (name, node) in [("a", "n1"), ("b", "n2"), ("c", "n1"), ("d", "n1"), ("e", "n2")] {
        let mut body = pod(name);
        body["spec"]["nodeName"] = json!(node);
        fixture.create("pods", body).await.unwrap();
    }
    let resource = Resource::new("", "v1", "pods");
    let mut request = fixture.request(&User::api_server(), Operation::List, resource, None);
    request.options.field_selector = Some("spec.nodeName=n1".into());
    request.options.limit = 2;
    let first = fixture.send(request.clone()).await.unwrap();
    assert_eq!(item_names(&first), ["a", "c"]);
    fixture.delete("pods/d", json!({"gracePeriodSeconds": 0})).await.unwrap();
    assert_eq!(fixture.send(request.clone()).await.unwrap()["metadata"].get("continue"), None);
    request.options.continue_token = first["metadata"]["continue"].as_str().map(str::to_owned);
    assert_eq!(item_names(&fixture.send(request).await.unwrap()), ["d"]);
}

#[tokio::test]
async fn watchers_share_an_event_only_if_type_and_format_are_equal() {
    let fixture = ApiFixture::new().await;
    let mut body = config_map("a");
    body["metadata"]["labels"] = json!({"app": "old"});
    fixture.create("configmaps", body).await.unwrap();
    let mut watches = Vec::new();
    for (labels, format) in [
        ("", ResponseFormat::Object),
        ("app", ResponseFormat::Object),
        ("app=old", ResponseFormat::Object),
        ("", ResponseFormat::Metadata),
    ] {
        let mut request = fixture.watch_request("configmaps");
        (request.label_selector, request.format) = (Some(labels.into()), format);
        let mut watch = fixture.api.watch(request).await.unwrap();
        watch.next().await.unwrap();
        // Polling past the initial event subscribes the watch to live changes.
        assert!(futures::FutureExt::now_or_never(watch.next()).is_none());
        watches.push(watch);
    }
    let patch = json!({"metadata": {"labels": {"app": "new"}}});
    let patched = fixture.patch("configmaps/a", PatchType::Merge, patch).await.unwrap();
    let mut events = Vec::new();
    for watch in &mut watches {
        events.push(watch.next().await.unwrap());
    }
    let summaries: Vec<String> = events.iter().map(event_summary).collect();
    assert_eq!(summaries, ["MODIFIED a", "MODIFIED a", "DELETED a", "MODIFIED a"]);
    assert_eq!(events[0].line().as_ptr(), events[1].line().as_ptr());
    let frame_of =
        |nth: u8| events[usize::from(nth)].protobuf_frame(|_| Some(vec![nth].into())).cloned();
    assert_eq!([0, 1, 2, 3].map(|nth| frame_of(nth).unwrap()[0]), [0, 0, 2, 3]);
    let object = |nth: usize| kactor_json::parse(&events[nth].object).unwrap();
    assert_eq!(object(0), patched);
    assert_eq!(object(2)["metadata"]["labels"]["app"], "old");
    assert_eq!(object(3), table::partial_object_metadata(&patched, "meta.k8s.io/v1"));
}
