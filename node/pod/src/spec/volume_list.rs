//! A pod's `spec.volumes`, stored as JSON text.
//!
//! Volumes are rarely read once the pod runs, and as a JSON tree the service account token volume alone takes 8 kB.

use std::collections::BTreeSet;

use kactor_drivers::interned::Interned;
use kactor_json::Value;
use kactor_mounts::volume_spec::{self, UnsupportedVolumeError, Volume};
use serde::{Deserialize, Deserializer};

use super::{Container, PodSpec};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct VolumeList(Box<[VolumeJson]>);

#[derive(Debug, Clone, PartialEq, Eq)]
struct VolumeJson {
    name: Box<str>,
    /// The service account token's volume differs between pods only in its name.
    unnamed: Interned<UnnamedVolume>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct UnnamedVolume {
    /// The field that holds the volume's source, such as `emptyDir`.
    kind: Box<str>,
    json: Box<str>,
}

impl VolumeJson {
    fn new(mut volume: Value) -> Self {
        let name: Box<str> = volume["name"].as_str().unwrap_or_default().into();
        if let Some(fields) = volume.as_object_mut().filter(|_| !name.is_empty()) {
            fields.remove("name");
        }
        let (kind, json) = (kind_of(&volume).into(), volume.to_string().into());
        Self { name, unnamed: Interned::new(UnnamedVolume { kind, json }) }
    }

    fn to_value(&self) -> Value {
        let mut volume: Value = serde_json::from_str(&self.unnamed.json)
            .expect("the text was printed from a JSON value");
        if !self.name.is_empty() {
            volume["name"] = Value::from(&*self.name);
        }
        volume
    }
}

fn kind_of(volume: &Value) -> &str {
    let mut fields = volume.as_object().into_iter().flatten();
    let source = fields.find(|(_, value)| value.is_object());
    source.map_or("", |(key, _)| key.as_str())
}

impl VolumeList {
    /// The kinds of volumes whose files come from the API server.
    pub const PROJECTED_KINDS: &[&str] = &["configMap", "secret", "downwardAPI", "projected"];

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn find(&self, name: &str) -> Option<Value> {
        self.0.iter().find(|it| *it.name == *name).map(VolumeJson::to_value)
    }

    /// Returns the names of the volumes of these kinds, such as `emptyDir`, without parsing them.
    pub fn names_of(&self, kinds: &[&str]) -> impl Iterator<Item = &str> {
        self.0.iter().filter(|it| kinds.contains(&&*it.unnamed.kind)).map(|it| &*it.name)
    }

    /// Whether the files of every volume come from the API server.
    pub fn are_all_projected(&self) -> bool {
        self.names_of(Self::PROJECTED_KINDS).count() == self.0.len()
    }

    fn to_values(&self) -> Vec<Value> {
        self.0.iter().map(VolumeJson::to_value).collect()
    }

    /// Returns the typed volumes.
    ///
    /// # Errors
    /// Names the first volume that this node does not support.
    pub fn parse(&self) -> Result<Vec<Volume>, UnsupportedVolumeError> {
        volume_spec::parse(&self.to_values())
    }

    /// Returns the volumes that one of the containers mounts, maps as a device, or reads variables from. As for the
    /// kubelet, any other volume is neither looked up nor mounted.
    pub fn used_by<'a>(
        &self,
        containers: impl Iterator<Item = &'a Container>,
    ) -> impl Iterator<Item = Result<Volume, UnsupportedVolumeError>> {
        let mut names = BTreeSet::new();
        for container in containers {
            names.extend(container.volume_mounts.iter().map(|it| it.name.as_str()));
            names.extend(container.volume_devices.iter().map(|it| it.name.as_str()));
            let sources = container.env.iter().filter_map(|it| it.value_from.as_ref());
            names.extend(sources.filter_map(|it| Some(&*it.file_key_ref.as_ref()?.volume_name)));
        }
        let used = self.0.iter().enumerate().filter(move |(_, it)| names.contains(&*it.name));
        used.map(|(index, it)| volume_spec::parse_volume(index, &it.to_value()))
    }
}

impl PodSpec {
    /// Returns the volumes that the node may have set up: those that it supports and that a container uses.
    pub fn used_volumes(&self) -> Vec<Volume> {
        self.volumes.used_by(self.all_containers()).flatten().collect()
    }
}

impl<'de> Deserialize<'de> for VolumeList {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let volumes = Vec::<Value>::deserialize(deserializer)?;
        Ok(Self(volumes.into_iter().map(VolumeJson::new).collect()))
    }
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    #[test]
    fn only_volumes_that_a_container_names_are_used() {
        let mount = |name: &str| json!([{ "name": name, "mountPath": "/v" }]);
        let file = json!({ "volumeName": "env", "path": "p", "key": "K" });
        let mut volumes: Vec<Value> = ["init", "unused", "device", "env", "debug"]
            .map(|name| json!({ "name": name, "emptyDir": {} }))
            .into();
        volumes.push(json!({ "name": "unsupported", "fc": { "lun": 0 } }));
        let pod = json!({ "metadata": {}, "spec": {
            "volumes": volumes,
            "initContainers": [{ "name": "i", "volumeMounts": mount("init") }],
            "containers": [{
                "name": "c",
                "volumeDevices": [{ "name": "device", "devicePath": "/d" }],
                "env": [{ "name": "K", "valueFrom": { "fileKeyRef": file } }],
            }],
            "ephemeralContainers": [{ "name": "e", "volumeMounts": mount("debug") }],
        }});
        let spec = crate::spec::parse(&pod.to_vec()).unwrap().spec;
        let used = spec.volumes.used_by(spec.all_containers()).map(|it| it.unwrap().name);
        assert_eq!(used.collect::<Vec<_>>(), ["init", "device", "env", "debug"]);
    }

    #[test]
    fn returns_the_volumes_that_it_was_read_from() {
        let volumes = [
            json!({ "name": "b", "emptyDir": { "medium": "Memory" } }),
            json!({ "name": "a", "hostPath": { "path": "/\"ü\"" } }),
        ];
        let list: VolumeList = kactor_json::from_value(json!(volumes)).unwrap();
        assert_eq!(list.to_values(), volumes);
        assert_eq!((list.find("a").as_ref(), list.find("c")), (Some(&volumes[1]), None));
        assert_eq!(list.names_of(&["hostPath"]).collect::<Vec<_>>(), ["a"]);
        assert_eq!(list.parse().unwrap(), volume_spec::parse(&volumes).unwrap());
    }
}
