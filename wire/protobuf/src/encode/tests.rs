//! Compares the encoder with JSON and protobuf samples (testdata/NOTICE), and tests cases that no sample covers.

use std::collections::BTreeMap;
use std::io::Read;

use bytes::Bytes;
use kactor_json::{JsonIndex, Value, json};
use proptest::prelude::*;
use proptest::sample::Index;
use serde::Deserialize;

use super::*;
use crate::descriptors::{TYPES, type_of};
use crate::list_encoder::ListEncoder;
use crate::{ListWriter, decode, encode, encode_watch_frame};

#[derive(Deserialize)]
struct Sample {
    json: Value,
    /// Base64.
    pb: String,
}

fn samples() -> BTreeMap<String, Sample> {
    let packed = include_bytes!("../../testdata/samples.json.deflate");
    let mut text = Vec::new();
    flate2::read::DeflateDecoder::new(&packed[..]).read_to_end(&mut text).unwrap();
    serde_json::from_slice(&text).unwrap()
}

/// Replaces the value that `path` leads to. Each step picks a child, and the path ends early at a leaf.
fn replace(value: &mut Value, path: &[Index], replacement: Value) {
    let child = match (path.first(), &mut *value) {
        (Some(step), Value::Array(it)) if !it.is_empty() => Some(step.get_mut(it)),
        (Some(step), Value::Object(it)) if !it.is_empty() => {
            let position = step.index(it.len());
            it.values_mut().nth(position)
        }
        _ => None,
    };
    match child {
        Some(child) => replace(child, &path[1..], replacement),
        None => *value = replacement,
    }
}

fn assert_list_equals_single_items(message_type: &'static ProtoDescriptor, items: &[&Value]) {
    let (mut encoder, mut index) = (ListEncoder::new(message_type), JsonIndex::default());
    for item in items {
        let text = Bytes::from(format!("{item},{{}}]"));
        let len = index.load(text.clone()).unwrap();
        let (mut actual, mut expected) = (Vec::new(), Vec::new());
        assert_eq!(
            encoder.put_item(&mut actual, 2, &text).map(|len| (len, actual)),
            put_indexed(&mut expected, 2, message_type, &index).map(|()| (len, expected)),
            "{item}"
        );
    }
}

#[test]
fn list_item_keeps_nothing_of_earlier_items() {
    for Sample { json, .. } in samples().values() {
        let text = |field: &str| json[field].as_str().unwrap();
        let message_type = type_of(text("apiVersion"), text("kind")).unwrap();
        assert_list_equals_single_items(message_type, &[json, &json!({"spec": {}}), json]);
    }
    let pod = |n: usize| {
        let volume = |nth: usize| match nth % 3 {
            0 => json!({"name": n.to_string(), "configMap": {"name": nth.to_string()}}),
            _ => json!({"emptyDir": {}}),
        };
        json!({"spec": {"priority": n, "volumes": (0..n).map(volume).collect::<Value>()}})
    };
    let pods = [1, 12, 1, 0, 11].map(pod);
    assert_list_equals_single_items(type_of("v1", "Pod").unwrap(), &pods.each_ref());
}

#[test]
fn list_items_that_differ_in_strings_equal_single_items() {
    let pod = |texts: &[String; 4]| {
        let [name, uid, volume, path] = texts;
        let mounts = vec![json!({"mountPath": "/".repeat(117), "name": volume}); 10];
        json!({
            "metadata": {"generateName": uid, "name": name, "uid": uid},
            "spec": {
                "containers": [{"name": "a", "volumeMounts": mounts}],
                "volumes": [{"hostPath": {"path": path}, "name": volume}],
            },
        })
    };
    // An escape is as long in JSON as two letters, but shorter in protobuf.
    let text = prop_oneof![6 => "[ab]{2}", 1 => "[a\"\\\\é]{0,2}"];
    proptest!(ProptestConfig::with_cases(32), |(texts in prop::array::uniform12(prop::array::uniform4(text)))| {
        assert_list_equals_single_items(type_of("v1", "Pod").unwrap(), &texts.each_ref().map(pod).each_ref());
    });
}

/// `ListEncoder` relies on this.
#[test]
fn inlined_fields_are_messages_that_repeat_no_name() {
    fn names(message_type: &'static ProtoDescriptor) -> Vec<&'static str> {
        let names_of = |field: &'static FieldDescriptor| match (field.inline, field.field_type) {
            (false, _) => vec![field.json_name.as_str()],
            (true, FieldType::Message(it)) => names(it.get()),
            (true, _) => panic!("{} inlines {field:?}", message_type.name),
        };
        message_type.fields.iter().flat_map(names_of).collect()
    }
    for message_type in TYPES.iter().filter(|it| it.fields.iter().any(|field| field.inline)) {
        let mut names = names(message_type);
        names.sort_unstable();
        assert!(names.is_sorted_by(|a, b| a < b), "{}: {names:?}", message_type.name);
    }
}

#[test]
fn text_encoder_equals_reference_on_mutated_samples() {
    let samples: Vec<Value> = samples().into_values().map(|it| it.json).collect();
    let replacement = prop_oneof![
        3 => Just(Value::Null),
        3 => "[a\"\\\\\n é=]{0,200}".prop_map(Value::from),
        1 => any::<i64>().prop_map(Value::from),
        2 => prop::sample::select(vec![
            json!(false),
            json!(-1.5),
            json!(u64::MAX),
            json!("AP\r\n8="),
            json!([]),
            json!([null]),
            json!({}),
            json!({"\"": "x".repeat(20_000), "a": null}),
        ]),
    ];
    let edits =
        prop::collection::vec((prop::collection::vec(any::<Index>(), 2..9), replacement), 1..3);
    proptest!(|(sample in any::<Index>(), edits in edits)| {
        let mut object = sample.get(&samples).clone();
        let text = |field: &str| object[field].as_str().unwrap();
        let message_type = type_of(text("apiVersion"), text("kind")).unwrap();
        for (path, replacement) in edits {
            replace(&mut object, &path, replacement);
        }
        assert_list_equals_single_items(message_type, &[&object, sample.get(&samples), &object]);
        let mut index = JsonIndex::default();
        index.load(Bytes::from(object.to_string())).unwrap();
        let (mut actual, mut expected) = (Vec::new(), Vec::new());
        prop_assert_eq!(
            put_message(&mut actual, message_type, index.root().unwrap()).map(|()| actual),
            reference::put_message(&mut expected, message_type, object.as_object().unwrap()).map(|()| expected)
        );
    });
}

#[test]
fn samples_of_all_kinds_match_kubernetes() {
    let samples = samples();
    assert!(samples.len() >= 88, "only {} samples were found", samples.len());
    for (name, Sample { json, pb }) in samples {
        let pb = STANDARD.decode(pb).unwrap();
        let decoded = decode(&pb).unwrap();
        assert_eq!((&decoded.object, decoded.warnings.len()), (&json, 0), "{name}");
        assert!(encode(&json).unwrap() == pb, "{name} differs from Kubernetes' bytes");
    }
}

#[test]
fn missing_non_pointer_fields_are_written_as_zero() {
    let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "a"}});
    let metadata = b"\x0a\x01a\x12\0\x1a\0\x22\0\x2a\0\x32\0\x38\0\x42\0";
    let type_meta = b"\x0a\x02v1\x12\x0eServiceAccount";
    let expected =
        [&b"k8s\0\x0a\x14"[..], type_meta, b"\x12\x13\x0a\x11", metadata, b"\x1a\0\x22\0"].concat();
    assert_eq!(encode(&account).unwrap(), expected);
}

#[test]
fn accepts_alternative_json_representations() {
    let round_trip = |object: &Value| decode(&encode(object).unwrap()).unwrap().object;
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "data": {"k": "AP\n8=\n"}});
    assert_eq!(round_trip(&secret)["data"]["k"], "AP8=");
    let quota = json!({"apiVersion": "v1", "kind": "ResourceQuota", "spec": {"hard": {"pods": 5, "cpu": " 1"}}});
    assert_eq!(round_trip(&quota)["spec"]["hard"], json!({"pods": "5", "cpu": "1"}));
    let lease = json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "spec": {"renewTime": "1970-01-01T02:00:01.000250+02:00"}});
    assert_eq!(round_trip(&lease)["spec"]["renewTime"], "1970-01-01T00:00:01.000250Z");
}

#[test]
fn crd_schema_round_trips_in_every_form() {
    let schema = json!({
        "type": "object",
        "required": ["a"],
        "properties": {
            "a": {"type": "number", "minimum": 0.5, "maximum": 10, "default": 1.5, "enum": [1, null, "x"]},
            "b": {"type": "array", "items": {"type": "string", "maxLength": 0}, "x-kubernetes-list-type": "set"},
            "c": {"type": "object", "additionalProperties": {"type": "string"}},
            "d": {"type": "object", "additionalProperties": true, "x-kubernetes-preserve-unknown-fields": true},
            "e": {"type": "object", "additionalProperties": false, "nullable": true},
            "f": {"items": [{"type": "string"}], "dependencies": {"a": ["b"], "b": {"type": "object"}}},
            "g": {"type": "object", "additionalProperties": {}, "x-kubernetes-validations": [{"rule": "true"}]},
        },
    });
    let version = json!({
        "name": "v1",
        "served": true,
        "storage": false,
        "schema": {"openAPIV3Schema": schema},
        "subresources": {"status": {}},
    });
    let definition = json!({
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "spec": {"versions": [version]},
    });
    let decoded = decode(&encode(&definition).unwrap()).unwrap();
    assert_eq!(decoded.object["spec"]["versions"], json!([version]));
}

#[test]
fn list_is_encoded_in_chunks_that_form_one_message() {
    let map = |n: usize| json!({"data": {"n": n.to_string(), "x": "x".repeat(3000)}});
    let list =
        json!({"apiVersion": "v1", "kind": "ConfigMapList", "metadata": {"resourceVersion": "7"}});
    let mut writer = ListWriter::new(&list).unwrap();
    for n in 0..60 {
        writer.put_item(&Bytes::from(map(n).to_string())).unwrap();
        writer.end_chunk_if_full();
    }
    let chunks = writer.finish();
    assert!(chunks.len() > 4, "the list is never held in one buffer");
    let decoded = decode(&chunks.concat()).unwrap().object;
    assert_eq!(decoded["metadata"], json!({"resourceVersion": "7"}));
    let items = decoded["items"].as_array().unwrap();
    assert_eq!(items.len(), 60);
    assert!(items.iter().enumerate().all(|(n, it)| it["data"] == map(n)["data"]));
}

#[test]
fn watch_frame_has_length_prefix_and_wraps_envelope() {
    let status = json!({"apiVersion": "v1", "kind": "Status", "code": 410});
    let object = encode(&status).unwrap();
    let n_object = u8::try_from(object.len()).unwrap();
    let event = [&b"\x0a\x05ERROR\x12"[..], &[n_object + 2, 0x0a, n_object], &object].concat();
    let n_event = u8::try_from(event.len()).unwrap();
    assert_eq!(
        encode_watch_frame("ERROR", Bytes::from(status.to_string())).unwrap(),
        [&[0, 0, 0, n_event][..], &event].concat()
    );
}

#[test]
fn encode_error_names_field_without_its_value() {
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "spec": {"containers": [{"image": 1}]}});
    let path = "spec.containers.image".to_owned();
    assert_eq!(encode(&pod), Err(EncodeError::TypeMismatch { path }));
    let custom = json!({"apiVersion": "apps.example.com/v1", "kind": "Deployment"});
    assert!(matches!(encode(&custom), Err(EncodeError::UnknownKind { .. })));
}
