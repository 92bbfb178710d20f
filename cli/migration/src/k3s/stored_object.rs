//! Turns the keys and values that kube-apiserver stores into objects as its API serves them.

use anyhow::{Context, ensure};
use kactor_json::{Value, json};
use kactor_model::{json, meta};
use kactor_protobuf::ProtobufError;

/// Keys under `/registry` that hold no objects, or only short-lived ones.
const SKIPPED: [&str; 5] = ["events", "health", "masterleases", "peerserverleases", "ranges"];
/// Key prefixes that are not the resource's name.
const RENAMED: [(&str, &str); 5] = [
    ("controllers/", "replicationcontrollers"),
    ("ingress/", "ingresses"),
    ("minions/", "nodes"),
    ("services/endpoints/", "endpoints"),
    ("services/specs/", "services"),
];
/// An object stays in the version in which it was last written. The beta versions of these kinds have the field
/// numbers of `v1`.
const UNCHANGED_SINCE_BETA: [&str; 15] = [
    "CSIDriver",
    "CSINode",
    "CSIStorageCapacity",
    "CronJob",
    "FlowSchema",
    "IPAddress",
    "Lease",
    "PodDisruptionBudget",
    "PriorityClass",
    "PriorityLevelConfiguration",
    "RuntimeClass",
    "ServiceCIDR",
    "ValidatingAdmissionPolicy",
    "ValidatingAdmissionPolicyBinding",
    "VolumeAttributesClass",
];

/// The parts of the key `/registry/[GROUP/]RESOURCE/[NAMESPACE/]NAME`.
pub(super) struct ObjectKey<'a> {
    /// Only CRDs, APIServices and custom resources have their group in the key.
    group: Option<&'a str>,
    pub resource: &'a str,
    name: &'a str,
}

pub(super) enum StoredValue {
    Object {
        group: String,
        object: Value,
    },
    /// Protobuf of an API version that kactor does not have.
    UnknownVersion(String),
}

impl<'a> ObjectKey<'a> {
    /// Returns `None` for a key that is not imported, such as kine's own and k3s' bootstrap data.
    pub(super) fn parse(key: &'a str) -> Option<Self> {
        let path = key.strip_prefix("/registry/")?;
        let (first, rest) = path.split_once('/')?;
        let name = rest.rsplit('/').next()?;
        if first.contains('.') {
            return Some(Self { group: Some(first), resource: rest.split('/').next()?, name });
        }
        let resource = RENAMED.iter().find(|it| path.starts_with(it.0)).map_or(first, |it| it.1);
        (!SKIPPED.contains(&first)).then_some(Self { group: None, resource, name })
    }

    pub(super) fn decode(&self, value: &[u8]) -> anyhow::Result<StoredValue> {
        let mut object = match decode_protobuf(value) {
            Ok(object) => object,
            Err(ProtobufError::MissingMagic) => {
                kactor_json::parse(value).context("it is neither protobuf nor JSON")?
            }
            Err(ProtobufError::UnknownKind { api_version, .. }) if api_version.contains('/') => {
                return Ok(StoredValue::UnknownVersion(api_version));
            }
            Err(error) => return Err(error.into()),
        };
        ensure!(
            meta::name(&object) == self.name && !meta::kind(&object).is_empty(),
            "it does not hold the object that its key names"
        );
        match meta::api_version(&object) {
            "apiextensions.k8s.io/v1beta1" => convert_definition(&mut object),
            "apiregistration.k8s.io/v1beta1" => {
                object["apiVersion"] = "apiregistration.k8s.io/v1".into()
            }
            _ => {}
        }
        let own_group = meta::api_version(&object).split_once('/').map_or("", |it| it.0);
        let group = self.group.unwrap_or(own_group).to_owned();
        Ok(StoredValue::Object { group, object })
    }
}

fn decode_protobuf(value: &[u8]) -> Result<Value, ProtobufError> {
    let decoded = match kactor_protobuf::decode(value) {
        Err(ProtobufError::UnknownKind { api_version, kind })
            if UNCHANGED_SINCE_BETA.contains(&kind.as_str())
                && api_version.contains("/v1beta")
                && api_version.len() < 100 =>
        {
            // In protobuf the last value of a field counts, so appending `typeMeta.apiVersion` replaces it.
            let stable = format!("{}/v1", api_version.split('/').next().unwrap_or_default());
            let len = stable.len() as u8;
            let header = [0x0a, len + 2, 0x0a, len];
            kactor_protobuf::decode(&[value, &header[..], stable.as_bytes()].concat())
        }
        other => other,
    };
    decoded.map(|it| it.object)
}

/// kube-apiserver still stores CRDs as `v1beta1`, which has what all versions share at the top of the spec.
fn convert_definition(object: &mut Value) {
    object["apiVersion"] = "apiextensions.k8s.io/v1".into();
    let spec = &mut object["spec"];
    if let Some(name) = json::remove(spec, "version") {
        json::default_if_missing(
            spec,
            "versions",
            json!([{"name": name, "served": true, "storage": true}]),
        );
    }
    for (shared, own) in [
        ("validation", "schema"),
        ("subresources", "subresources"),
        ("additionalPrinterColumns", "additionalPrinterColumns"),
        ("selectableFields", "selectableFields"),
    ] {
        let Some(value) = json::remove(spec, shared) else { continue };
        json::each_mut(spec, "versions")
            .for_each(|it| json::default_if_missing(it, own, value.clone()));
    }
    for version in json::each_mut(spec, "versions") {
        for column in json::each_mut(version, "additionalPrinterColumns") {
            if let Some(path) = json::remove(column, "JSONPath") {
                column["jsonPath"] = path;
            }
        }
    }
    let review_versions = json::remove(spec, "conversion.conversionReviewVersions");
    if let Some(client) = json::remove(spec, "conversion.webhookClientConfig") {
        json::set(spec, "conversion.webhook.clientConfig", client);
        let review_versions = review_versions.unwrap_or_else(|| json!(["v1beta1"]));
        json::set(spec, "conversion.webhook.conversionReviewVersions", review_versions);
    }
    if spec["preserveUnknownFields"] == false {
        json::remove(spec, "preserveUnknownFields");
    }
}
