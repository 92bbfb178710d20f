//! Decodes bodies built by hand, field by field, as client-go writes them, and checks that the descriptors cover every
//! kind.

use std::collections::BTreeSet;

use kactor_json::json;
use kactor_objects::registry::registry;
use kactor_schema::{NodeShape, SchemaNode};
use proptest::prelude::*;

use super::decode::ProtobufError;
use super::descriptors::{FieldDescriptor, FieldType, ProtoDescriptor, type_of};
use super::*;

const MAGIC: &[u8] = b"k8s\0";

fn tag(out: &mut Vec<u8>, number: u64, wire_type: u64) {
    put_varint(out, number << 3 | wire_type);
}

fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// Encodes a message with these length-delimited fields.
fn message(fields: &[(u64, &[u8])]) -> Vec<u8> {
    let mut out = Vec::new();
    for (number, bytes) in fields {
        tag(&mut out, *number, 2);
        put_varint(&mut out, bytes.len() as u64);
        out.extend_from_slice(bytes);
    }
    out
}

fn int(number: u64, value: i64) -> Vec<u8> {
    let mut out = Vec::new();
    tag(&mut out, number, 0);
    put_varint(&mut out, value.cast_unsigned());
    out
}

fn envelope(api_version: &str, kind: &str, raw: &[u8]) -> Vec<u8> {
    let type_meta = message(&[(1, api_version.as_bytes()), (2, kind.as_bytes())]);
    [MAGIC, &message(&[(1, &type_meta), (2, raw), (3, b""), (4, b"")])].concat()
}

/// Go writes every string of ObjectMeta, empty or not, and a zero time as an empty message.
fn metadata(name: &str) -> Vec<u8> {
    let texts =
        message(&[(1, name.as_bytes()), (2, b""), (3, b"default"), (4, b""), (5, b""), (6, b"")]);
    let label = message(&[(1, b"app"), (2, b"web")]);
    [texts, int(7, 0), message(&[(8, b""), (11, &label)])].concat()
}

#[test]
fn deployment_decodes_to_equivalent_json() {
    let quantity = message(&[(1, b"64Mi")]);
    let limit = message(&[(1, b"memory"), (2, &quantity)]);
    let port_of_probe = [int(1, 1), int(2, 0), message(&[(3, b"http")])].concat();
    let get = message(&[(1, b"/"), (2, &port_of_probe), (3, b""), (4, b"")]);
    let handler = message(&[(2, &get)]);
    let probe = [message(&[(1, &handler)]), int(2, 0), int(3, 0), int(4, 7)].concat();
    let container = message(&[
        (1, b"app"),
        (2, b"demo"),
        (3, b"run"),
        (3, b"fast"),
        (5, b""),
        (8, &message(&[(1, &limit)])),
        (10, &probe),
        (13, b""),
    ]);
    let pod_spec = [message(&[(2, &container), (3, b"")]), int(11, 0)].concat();
    let template = message(&[(1, &metadata("")), (2, &pod_spec)]);
    let surge = [int(1, 0), int(2, 1), message(&[(3, b"")])].concat();
    let strategy = message(&[(1, b""), (2, &message(&[(2, &surge)]))]);
    let spec =
        [int(1, 0), message(&[(3, &template), (4, &strategy)]), int(5, 0), int(7, 0)].concat();
    let raw = message(&[(1, &metadata("web")), (2, &spec), (3, b"")]);
    let decoded = decode(&envelope("apps/v1", "Deployment", &raw)).unwrap();
    assert_eq!(decoded.warnings, Vec::<String>::new());
    assert_eq!(
        decoded.object,
        json!({
            "apiVersion": "apps/v1",
            "kind": "Deployment",
            "metadata": {"name": "web", "namespace": "default", "creationTimestamp": null, "labels": {"app": "web"}},
            "spec": {
                "replicas": 0, // A pointer field, so this zero was set explicitly.
                "template": {
                    "metadata": {"namespace": "default", "creationTimestamp": null, "labels": {"app": "web"}},
                    "spec": {"containers": [{
                        "name": "app",
                        "image": "demo",
                        "command": ["run", "fast"],
                        "resources": {"limits": {"memory": "64Mi"}},
                        "livenessProbe": {"httpGet": {"path": "/", "port": "http"}, "periodSeconds": 7},
                    }]},
                },
                "strategy": {"rollingUpdate": {"maxSurge": 1}},
            },
            "status": {},
        })
    );
}

#[test]
fn decodes_special_types() {
    let data = message(&[(1, b"k"), (2, b"\x00\xff")]);
    let secret = message(&[(1, &metadata("s")), (2, &data), (3, b"Opaque")]);
    let object = decode(&envelope("v1", "Secret", &secret)).unwrap().object;
    assert_eq!(object["data"], json!({"k": "AP8="}));

    for (seconds, expected) in [
        (86_400, "1970-01-02T00:00:00.000005Z"),
        (2 - 62_135_596_800, "0001-01-01T00:00:02.000005Z"), // Go's zero time plus two seconds.
    ] {
        let time = [int(1, seconds), int(2, 5_000)].concat();
        let lease = message(&[(1, &metadata("l")), (2, &message(&[(1, b"me"), (3, &time)]))]);
        let object = decode(&envelope("coordination.k8s.io/v1", "Lease", &lease)).unwrap().object;
        assert_eq!(object["spec"]["acquireTime"], expected);
    }

    let options = [int(1, 0), message(&[(4, b"Foreground"), (5, b"All")])].concat();
    let object = decode(&envelope("apps/v1", "DeleteOptions", &options)).unwrap().object;
    assert_eq!(object["gracePeriodSeconds"], 0);
    assert_eq!(
        (&object["propagationPolicy"], &object["dryRun"]),
        (&json!("Foreground"), &json!(["All"]))
    );

    let extra = message(&[(1, b"scopes"), (2, &message(&[(1, b"a"), (1, b"b")]))]);
    let review = message(&[(1, b""), (2, &message(&[(3, b"jane"), (5, &extra)]))]);
    let object = decode(&envelope("authorization.k8s.io/v1", "SubjectAccessReview", &review))
        .unwrap()
        .object;
    assert_eq!(object["spec"]["extra"], json!({"scopes": ["a", "b"]}));
}

/// The apiextensions client prefers protobuf too.
#[test]
fn decodes_crd_schema_with_union_fields() {
    let mut bounds = Vec::new();
    for (number, value) in [(9, 10.0_f64), (11, 0.5)] {
        tag(&mut bounds, number, 1);
        bounds.extend_from_slice(&value.to_le_bytes());
    }
    let number = [message(&[(1, b""), (5, b"number")]), bounds].concat();
    let any = message(&[(5, b"object"), (30, &int(1, 1))]);
    let schema_or_true = [int(1, 1), message(&[(2, &number)])].concat();
    let map =
        message(&[(5, b"object"), (8, &message(&[(1, b"{\"a\":1}")])), (30, &schema_or_true)]);
    let list = message(&[(5, b"array"), (24, &message(&[(1, &number)]))]);
    let entry = |name: &[u8], schema: &[u8]| message(&[(1, name), (2, schema)]);
    let properties = [entry(b"any", &any), entry(b"list", &list), entry(b"map", &map)];
    let schema = message(&[(29, &properties[0]), (29, &properties[1]), (29, &properties[2])]);
    let version = message(&[(1, b"v1"), (4, &message(&[(1, &schema)]))]);
    let raw = message(&[(1, &metadata("a")), (2, &message(&[(1, b"b.c"), (7, &version)]))]);
    let body = envelope("apiextensions.k8s.io/v1", "CustomResourceDefinition", &raw);
    let number = json!({"type": "number", "maximum": 10, "minimum": 0.5});
    assert_eq!(
        decode(&body).unwrap().object["spec"]["versions"][0]["schema"]["openAPIV3Schema"],
        json!({"properties": {
            "any": {"type": "object", "additionalProperties": true},
            "list": {"type": "array", "items": number},
            "map": {"type": "object", "default": {"a": 1}, "additionalProperties": number},
        }})
    );
}

#[test]
fn reports_decode_errors_and_unknown_fields() {
    assert_eq!(decode(b"{}"), Err(ProtobufError::MissingMagic));
    assert!(matches!(
        decode(&envelope("acme.com/v1", "Thing", b"")),
        Err(ProtobufError::UnknownKind { .. })
    ));
    assert!(matches!(
        decode(&envelope("v1", "Pod", b"\x0a\xff")),
        Err(ProtobufError::Malformed(_))
    ));
    let newer = message(&[(1, &metadata("c")), (99, b"?")]);
    let decoded = decode(&envelope("v1", "ConfigMap", &newer)).unwrap();
    assert_eq!(decoded.warnings, ["unknown field 99 of k8s.io/api/core/v1.ConfigMap"]);
    let much_newer = message(&[(99, &b"?"[..]); 1000]);
    assert_eq!(decode(&envelope("v1", "ConfigMap", &much_newer)).unwrap().warnings.len(), 64);
}

#[test]
fn every_field_of_every_kind_has_descriptor() {
    let mut seen = BTreeSet::new();
    for kind in registry().iter() {
        let (api_version, name) = (kind.api_version(), kind.kind);
        let message_type =
            type_of(&api_version, name).unwrap_or_else(|| panic!("{api_version} {name}"));
        if let Some(schema) = kind.schema() {
            assert_descriptor_covers_schema(schema.root(), message_type, &mut seen);
        }
        for sub in kind.subresources {
            let version = [sub.group, sub.version].join("/");
            assert!(supports(version.trim_start_matches('/'), sub.kind), "{version} {}", sub.kind);
        }
    }
    assert!(seen.len() > 100, "{}", seen.len());
}

/// A JSON field without a descriptor would be missing from protobuf responses.
fn assert_descriptor_covers_schema(
    node: SchemaNode<'_>,
    message_type: &'static ProtoDescriptor,
    seen: &mut BTreeSet<&'static str>,
) {
    let fields = match node.shape() {
        NodeShape::List(it) => {
            return assert_descriptor_covers_schema(it.items, message_type, seen);
        }
        NodeShape::Map(it) => return assert_descriptor_covers_schema(it, message_type, seen),
        NodeShape::Scalar(_) => return,
        NodeShape::Struct(fields) => fields,
    };
    if !seen.insert(&message_type.name) {
        return;
    }
    for field in fields.fields() {
        match find_field(message_type, field.name()).map(|it| it.field_type) {
            Some(FieldType::Message(inner)) => {
                assert_descriptor_covers_schema(field.node(), inner.get(), seen)
            }
            Some(_) => {}
            // These are in the envelope.
            None if matches!(field.name(), "apiVersion" | "kind") => {}
            None => panic!("{} has no number for {}", message_type.name, field.name()),
        }
    }
}

fn find_field(
    message_type: &'static ProtoDescriptor,
    name: &str,
) -> Option<&'static FieldDescriptor> {
    message_type.fields.iter().find_map(|it| match it.field_type {
        FieldType::Message(inner) if it.inline => find_field(inner.get(), name),
        _ => (it.json_name == name).then_some(it),
    })
}

proptest! {
    #[test]
    fn arbitrary_body_does_not_panic(raw in proptest::collection::vec(any::<u8>(), 0..200), kind in 0_usize..3) {
        let (api_version, kind) = [("v1", "Pod"), ("apps/v1", "Deployment"), ("v1", "DeleteOptions")][kind];
        fuzz::check_decode(&envelope(api_version, kind, &raw));
        fuzz::check_decode(&[MAGIC, &raw].concat());
    }

    #[test]
    fn encode_and_decode_round_trip(
        labels in proptest::collection::btree_map("[a-z]{1,5}", "\\PC{0,5}", 1..4),
        data in proptest::collection::btree_map("[a-z]{1,5}", "\\PC{0,200}", 1..4),
    ) {
        let metadata = json!({"name": "a", "creationTimestamp": null, "labels": labels});
        let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data});
        prop_assert_eq!(decode(&encode(&map).unwrap()).unwrap().object, map);
    }
}
