//! Turns an object into the key and the value that kube-apiserver stores.

use aes::cipher::{KeyInit, KeyIvInit, StreamCipher};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use kactor_json::{Value, json};
use kactor_objects::{json, meta, registry};
use kactor_runtime::env::Env;

use crate::inventory::ObjectId;

/// The built-in groups that are stored like custom resources: as JSON, with the group in the key.
const JSON_GROUPS: [&str; 2] = ["apiextensions.k8s.io", "apiregistration.k8s.io"];
/// The resources whose key prefix is not their name.
const RENAMED: [(&str, &str); 5] = [
    ("endpoints", "services/endpoints"),
    ("ingresses", "ingress"),
    ("nodes", "minions"),
    ("replicationcontrollers", "controllers"),
    ("services", "services/specs"),
];
/// What Go escapes in JSON, and kactor does not.
const GO_ESCAPES: [char; 5] = ['<', '>', '&', '\u{2028}', '\u{2029}'];
/// From this minor version on, Go's JSON has no `"creationTimestamp": null`.
const OMITS_NULL_TIMESTAMP: u32 = 34;
const KEY_NAME: &str = "exported";

pub(super) struct ObjectEncoder {
    env: Env,
    minor_version: u32,
    secrets_key: [u8; 32],
}

impl ObjectEncoder {
    pub(super) fn new(env: &Env, minor_version: u32) -> Self {
        let mut secrets_key = [0_u8; 32];
        env.entropy.fill(&mut secrets_key);
        Self { env: env.clone(), minor_version, secrets_key }
    }

    /// The EncryptionConfiguration with which kube-apiserver reads the Secrets.
    pub(super) fn encryption_config(&self) -> String {
        let secret = STANDARD.encode(self.secrets_key);
        format!(
            "apiVersion: apiserver.config.k8s.io/v1\nkind: EncryptionConfiguration\nresources:\n\
             - resources: [secrets]\n  providers:\n  - secretbox:\n      \
             keys: [{{name: {KEY_NAME}, secret: \"{secret}\"}}]\n"
        )
    }

    pub(super) fn encode(
        &self,
        id: &ObjectId,
        mut object: Value,
    ) -> anyhow::Result<(String, Vec<u8>)> {
        meta::remove_resource_version(&mut object);
        let name = meta::full_name(&object);
        let kind = registry().by_group_resource(&id.group, &id.resource);
        let storage = kind.and_then(|it| it.storage_info());
        if let Some(storage) = storage {
            json::set(&mut object, "apiVersion", storage.api_version);
            json::set(&mut object, "kind", storage.kind);
        }
        if storage.is_none() || JSON_GROUPS.contains(&id.group.as_str()) {
            let key = format!("/registry/{}/{}/{name}", id.group, id.resource);
            return Ok((key, object.to_string().into_bytes()));
        }
        let renamed = RENAMED.iter().find(|it| it.0 == id.resource);
        let key = format!("/registry/{}/{name}", renamed.map_or(id.resource.as_str(), |it| it.1));
        let value = match id.resource.as_str() {
            "secrets" => self.encrypt(&kactor_protobuf::encode(&object)?)?,
            "controllerrevisions" => self.encode_revision(object)?.to_vec(),
            _ if kactor_protobuf::supports(meta::api_version(&object), meta::kind(&object)) => {
                kactor_protobuf::encode(&object)?.to_vec()
            }
            // kube-apiserver reads JSON for any kind.
            _ => object.to_string().into_bytes(),
        };
        Ok((key, value))
    }

    /// The controllers of DaemonSets and StatefulSets compare a revision's data with Go's JSON of the template, byte
    /// for byte, and replace all pods if they differ.
    fn encode_revision(&self, mut revision: Value) -> anyhow::Result<Bytes> {
        // Operators use ControllerRevisions for data of their own.
        let owners = json::list(&revision, "metadata.ownerReferences");
        let has_built_in_owner = owners.iter().any(|it| it["apiVersion"] == "apps/v1");
        let template = json::get(&revision, "data.spec.template").clone();
        if has_built_in_owner && template.is_object() {
            // Protobuf adds and drops empty fields as Go's types do.
            let holder = json!({"apiVersion": "v1", "kind": "PodTemplate", "template": template});
            let holder = kactor_protobuf::decode(&kactor_protobuf::encode(&holder)?)?.object;
            let mut template = holder["template"].clone();
            self.align_timestamp(&mut template);
            for volume in json::each_mut(&mut template, "spec.volumes") {
                if let Some(claim) = json::find_mut(volume, "ephemeral.volumeClaimTemplate") {
                    self.align_timestamp(claim);
                }
            }
            template["$patch"] = "replace".into();
            json::set(&mut revision, "data.spec.template", template);
        }
        let mut text = revision.to_string();
        for special in GO_ESCAPES {
            text = text.replace(special, &format!("\\u{:04x}", u32::from(special)));
        }
        Ok(kactor_protobuf::encode_text(Bytes::from(text))?)
    }

    fn align_timestamp(&self, template: &mut Value) {
        let metadata = json::ensure_object(&mut template["metadata"]);
        if metadata.get("creationTimestamp").is_some_and(|it| !it.is_null()) {
            return;
        }
        metadata.remove("creationTimestamp");
        if self.minor_version < OMITS_NULL_TIMESTAMP {
            metadata.insert("creationTimestamp", Value::Null);
        }
    }

    /// NaCl's secretbox: the start of the XSalsa20 key stream is the key of a Poly1305 tag.
    fn encrypt(&self, plaintext: &[u8]) -> anyhow::Result<Vec<u8>> {
        let (mut nonce, mut tag_key) = ([0_u8; 24], [0_u8; 32]);
        self.env.entropy.fill(&mut nonce);
        let invalid = |_| anyhow::anyhow!("invalid key length");
        let mut cipher =
            salsa20::XSalsa20::new_from_slices(&self.secrets_key, &nonce).map_err(invalid)?;
        cipher.apply_keystream(&mut tag_key);
        let mut sealed = plaintext.to_vec();
        cipher.apply_keystream(&mut sealed);
        let tag = poly1305::Poly1305::new_from_slice(&tag_key).map_err(invalid)?;
        let tag = tag.compute_unpadded(&sealed);
        let prefix = format!("k8s:enc:secretbox:v1:{KEY_NAME}:");
        Ok([prefix.as_bytes(), &nonce[..], &tag[..], &sealed[..]].concat())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uses_the_keys_and_encodings_of_kube_apiserver() {
        let encoder = ObjectEncoder::new(&Env::host(), 34);
        for (group, resource, namespace, key, start) in [
            ("", "nodes", "", "minions/x", "k8s\0"),
            ("", "services", "a", "services/specs/a/x", "k8s\0"),
            ("", "secrets", "a", "secrets/a/x", "k8s:enc:secretbox:v1:exported:"),
            ("networking.k8s.io", "ingresses", "a", "ingress/a/x", "k8s\0"),
            (
                "apiregistration.k8s.io",
                "apiservices",
                "",
                "apiregistration.k8s.io/apiservices/x",
                "{",
            ),
            ("example.com", "services", "a", "example.com/services/a/x", "{"),
        ] {
            let object = json!({"metadata": {"name": "x", "namespace": namespace}});
            let id = ObjectId::new(group, resource, namespace, "x");
            let stored = encoder.encode(&id, object).unwrap();
            assert_eq!(stored.0, format!("/registry/{key}"));
            assert!(stored.1.starts_with(start.as_bytes()), "{key}");
        }
    }

    #[test]
    fn revision_data_is_the_json_that_go_writes() {
        let spec = json!({"hostNetwork": false, "containers": [{"name": "c", "args": ["a>b"]}]});
        let revision = json!({
            "metadata": {"name": "x", "ownerReferences": [{"apiVersion": "apps/v1"}]},
            "data": {"spec": {"template": {"$patch": "replace", "spec": spec}}},
        });
        let id = ObjectId::new("apps", "controllerrevisions", "", "x");
        let spec = r#"{"containers":[{"args":["a\u003eb"],"name":"c","resources":{}}]}"#;
        for (minor_version, metadata) in [(33, r#"{"creationTimestamp":null}"#), (34, "{}")] {
            let encoder = ObjectEncoder::new(&Env::host(), minor_version);
            let (_, value) = encoder.encode(&id, revision.clone()).unwrap();
            let expected = format!(r#"{{"$patch":"replace","metadata":{metadata},"spec":{spec}}}"#);
            let value = String::from_utf8_lossy(&value);
            assert!(value.contains(&expected), "{value}");
        }
    }
}
