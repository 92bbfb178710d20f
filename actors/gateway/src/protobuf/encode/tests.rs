//! Compares the encoder with JSON and protobuf samples written by Kubernetes, and tests cases that no sample covers.

use std::collections::BTreeMap;
use std::io::Read;
use std::pin::pin;

use futures::FutureExt;
use futures::executor::block_on;
use serde::Deserialize;
use serde_json::json;

use super::super::{decode, encode, encode_list, encode_watch_frame};
use super::*;

#[derive(Deserialize)]
struct Sample {
    json: Value,
    /// Base64.
    pb: String,
}

#[test]
fn samples_of_all_kinds_match_kubernetes() {
    let packed = include_bytes!("../../../testdata/samples.json.deflate");
    let mut text = Vec::new();
    flate2::read::DeflateDecoder::new(&packed[..]).read_to_end(&mut text).unwrap();
    let samples: BTreeMap<String, Sample> = serde_json::from_slice(&text).unwrap();
    assert_eq!(samples.len(), 88);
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
    let chunks = encode_list(&list, (0..60).map(map));
    let mut chunks = pin!(chunks);
    assert!(chunks.as_mut().now_or_never().is_none(), "it yields before the list is complete");
    let chunks = block_on(chunks).unwrap();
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
        encode_watch_frame("ERROR", &status).unwrap(),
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
