//! The ConfigMaps, Secrets and tokens that a pod references: their names, and their contents once fetched.
//!
//! The names are collected without I/O. The pod actor then fetches exactly those as the node, which the Node authorizer
//! allows only for objects of its own pods.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kactor_json::Value;
use kactor_mounts::content::{ProjectionResolver, TokenOwner};
use kactor_mounts::volume_spec::{DownwardFile, Projection, Volume, VolumeSource};

use crate::downward::{self, NodeValues};
use crate::environment::EnvResolver;
use crate::spec::{Container, FileKeyRef, Pod};

/// A service account token that a projected volume requests.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct TokenSpec {
    pub audience: Option<String>,
    pub expiration_seconds: u64,
}

/// The objects and tokens to fetch.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RequiredObjects {
    pub config_maps: BTreeSet<String>,
    pub secrets: BTreeSet<String>,
    pub tokens: BTreeSet<TokenSpec>,
}

/// Returns everything that the pod's volumes reference.
pub fn required_by_volumes(volumes: &[Volume]) -> RequiredObjects {
    let mut required = RequiredObjects::default();
    for volume in volumes {
        let VolumeSource::Projected { sources, .. } = &volume.source else { continue };
        for source in sources {
            match source {
                Projection::ConfigMap { name, .. } => {
                    required.config_maps.insert(name.clone());
                }
                Projection::Secret { name, .. } => {
                    required.secrets.insert(name.clone());
                }
                Projection::ServiceAccountToken { audience, expiration_seconds, .. } => {
                    let (audience, expiration_seconds) = (audience.clone(), *expiration_seconds);
                    required.tokens.insert(TokenSpec { audience, expiration_seconds });
                }
                Projection::DownwardApi { .. }
                | Projection::TrustBundle(_)
                | Projection::PodCertificate(_) => {}
            }
        }
    }
    required
}

/// Whether a volume exposes the pod's mutable metadata: its labels or annotations.
pub fn exposes_mutable_metadata(volumes: &[Volume]) -> bool {
    let is_mutable = |item: &DownwardFile| {
        let path = item.field_ref.as_ref().map_or("", |it| it.field_path.as_str());
        path.starts_with("metadata.labels") || path.starts_with("metadata.annotations")
    };
    volumes.iter().any(|volume| match &volume.source {
        VolumeSource::Projected { sources, .. } => sources.iter().any(|it| match it {
            Projection::DownwardApi { items } => items.iter().any(is_mutable),
            _ => false,
        }),
        _ => false,
    })
}

/// Returns everything that a container's environment references.
pub fn required_by_env(container: &Container) -> RequiredObjects {
    let mut required = RequiredObjects::default();
    for source in &container.env_from {
        required.config_maps.extend(source.config_map_ref.iter().map(|it| it.name.clone()));
        required.secrets.extend(source.secret_ref.iter().map(|it| it.name.clone()));
    }
    for source in container.env.iter().filter_map(|it| it.value_from.as_ref()) {
        required.config_maps.extend(source.config_map_key_ref.iter().map(|it| it.name.clone()));
        required.secrets.extend(source.secret_key_ref.iter().map(|it| it.name.clone()));
    }
    required
}

pub type ObjectData = BTreeMap<String, Vec<u8>>;

/// The data that a pod references, once it is fetched: API objects, tokens and `fileKeyRef` values.
#[derive(Debug, Clone, Default)]
pub struct FetchedObjects {
    pub config_maps: BTreeMap<String, ObjectData>,
    pub secrets: BTreeMap<String, ObjectData>,
    pub tokens: BTreeMap<TokenSpec, String>,
    pub file_keys: BTreeMap<FileKeyRef, String>,
}

/// `data` (text) and `binaryData` (base64) of a ConfigMap.
pub fn config_map_entries(object: &Value) -> ObjectData {
    let mut entries = base64_entries(&object["binaryData"]);
    for (key, value) in object["data"].as_object().into_iter().flatten() {
        entries.insert(key.to_string(), value.as_str().unwrap_or_default().as_bytes().to_vec());
    }
    entries
}

/// `data` (base64) of a Secret.
pub fn secret_entries(object: &Value) -> ObjectData {
    base64_entries(&object["data"])
}

/// The API server has validated the encoding. An entry that fails to decode becomes empty rather than missing.
fn base64_entries(map: &Value) -> ObjectData {
    let entries = map.as_object().into_iter().flatten();
    let decode = |it: &Value| STANDARD.decode(it.as_str().unwrap_or_default()).unwrap_or_default();
    entries.map(|(key, value)| (key.to_string(), decode(value))).collect()
}

/// Fetched objects and the downward API of one pod.
pub struct PodReferences<'a> {
    pub pod: &'a Pod,
    pub node: &'a NodeValues,
    pub fetched: &'a FetchedObjects,
}

impl EnvResolver for PodReferences<'_> {
    fn config_map(&self, name: &str) -> Option<&ObjectData> {
        self.fetched.config_maps.get(name)
    }

    fn secret(&self, name: &str) -> Option<&ObjectData> {
        self.fetched.secrets.get(name)
    }

    fn file_key(&self, key: &FileKeyRef) -> Option<String> {
        self.fetched.file_keys.get(key).cloned()
    }

    fn field(&self, pod: &Pod, path: &str) -> Option<String> {
        downward::field(pod, self.node, path)
    }

    fn resource(
        &self,
        pod: &Pod,
        container: &str,
        resource: &str,
        divisor: &str,
    ) -> Option<String> {
        downward::resource(pod, self.node, container, resource, divisor)
    }
}

impl ProjectionResolver for PodReferences<'_> {
    fn config_map(&self, name: &str) -> Option<&ObjectData> {
        self.fetched.config_maps.get(name)
    }

    fn secret(&self, name: &str) -> Option<&ObjectData> {
        self.fetched.secrets.get(name)
    }

    fn downward(&self, file: &DownwardFile) -> Option<String> {
        if let Some(field) = &file.field_ref {
            return downward::field(self.pod, self.node, &field.field_path);
        }
        let it = file.resource_field_ref.as_ref()?;
        let divisor = match &it.divisor {
            Some(Value::String(text)) => text.to_string(),
            Some(other) => other.to_string(),
            None => "1".to_owned(),
        };
        let container = it.container_name.as_deref()?;
        downward::resource(self.pod, self.node, container, &it.resource, &divisor)
    }

    fn token(&self, audience: Option<&str>, expiration_seconds: u64) -> Option<String> {
        let spec = TokenSpec { audience: audience.map(str::to_owned), expiration_seconds };
        self.fetched.tokens.get(&spec).cloned()
    }

    fn token_owner(&self) -> TokenOwner {
        TokenOwner { user: common_user(self.pod), group: self.pod.spec.security_context.fs_group }
    }
}

/// Returns the UID that all containers run as, if the spec sets one. An image's default user is not known here.
fn common_user(pod: &Pod) -> Option<u32> {
    let pod_user = pod.spec.security_context.run_as_user;
    let containers = pod.spec.init_containers.iter().chain(&pod.spec.containers);
    let mut users = containers.map(|it| it.security_context.run_as_user.or(pod_user));
    let first = users.next()??;
    users.all(|it| it == Some(first)).then_some(first)
}

#[cfg(test)]
mod tests {
    use super::*;
    use kactor_json::json;

    #[test]
    fn collects_each_reference_once() {
        let pod = crate::spec::parse(
            br#"{"metadata":{"uid":"u"},"spec":{"containers":[{"name":"a","envFrom":[{"secretRef":{"name":"s1"}}],
            "env":[{"name":"X","valueFrom":{"configMapKeyRef":{"name":"c1","key":"k"}}},{"name":"Y","valueFrom":{"secretKeyRef":{"name":"s1","key":"k"}}}]}],
            "volumes":[{"name":"v","configMap":{"name":"c2"}},{"name":"t","projected":{"sources":[{"serviceAccountToken":{"path":"t"}}]}}]}}"#,
        )
        .unwrap();
        let env = required_by_env(&pod.spec.containers[0]);
        assert_eq!(env.config_maps.into_iter().collect::<Vec<_>>(), ["c1"]);
        assert_eq!(env.secrets.into_iter().collect::<Vec<_>>(), ["s1"]);
        let volumes = required_by_volumes(&pod.spec.volumes.parse().unwrap());
        assert_eq!(volumes.config_maps.into_iter().collect::<Vec<_>>(), ["c2"]);
        assert_eq!(volumes.tokens.len(), 1);
    }

    #[test]
    fn detects_volumes_exposing_labels_or_annotations() {
        let downward =
            |path: &str| json!({ "items": [{ "path": "f", "fieldRef": { "fieldPath": path } }] });
        for (volume, expected) in [
            (json!({ "downwardAPI": downward("metadata.labels") }), true),
            (json!({ "downwardAPI": downward("metadata.annotations['a']") }), true),
            (
                json!({ "projected": { "sources": [{ "downwardAPI": downward("metadata.labels") }] } }),
                true,
            ),
            (json!({ "downwardAPI": downward("metadata.name") }), false),
            (json!({ "emptyDir": {} }), false),
        ] {
            let mut volume = volume;
            volume["name"] = json!("v");
            let volumes = kactor_mounts::volume_spec::parse(&[volume]).unwrap();
            assert_eq!(exposes_mutable_metadata(&volumes), expected, "{volumes:?}");
        }
    }

    #[test]
    fn common_user_requires_same_uid_in_all_containers() {
        let container_with = |user: &Value| json!({ "name": "c", "securityContext": user });
        let (unset, user_1, user_2) = (json!({}), json!({"runAsUser": 1}), json!({"runAsUser": 2}));
        for (pod, containers, expected) in [
            (&unset, [&unset, &unset], None),
            (&user_1, [&unset, &unset], Some(1)),
            (&user_1, [&unset, &user_2], None),
            (&user_1, [&user_2, &user_2], Some(2)),
            (&unset, [&user_1, &unset], None),
            (&unset, [&unset, &user_1], None),
        ] {
            let [first, second] = containers.map(container_with);
            let pod = json!({ "metadata": { "uid": "u" }, "spec": {
                "securityContext": pod, "initContainers": [first], "containers": [second],
            } });
            let pod = crate::spec::parse(pod.to_string().as_bytes()).unwrap();
            assert_eq!(common_user(&pod), expected, "{containers:?}");
        }
    }

    #[test]
    fn decodes_text_and_base64_data() {
        let entries =
            config_map_entries(&json!({ "data": { "a": "x" }, "binaryData": { "b": "AAE=" } }));
        assert_eq!((entries["a"].as_slice(), entries["b"].as_slice()), (&b"x"[..], &[0_u8, 1][..]));
        assert_eq!(secret_entries(&json!({ "data": { "p": "cHc=" } }))["p"], b"pw");
    }
}
