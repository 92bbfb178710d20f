//! The fields of kind's configuration file. As in kind, an unknown one is an error.

use std::collections::BTreeMap;
use std::num::NonZeroU16;
use std::path::PathBuf;

use kactor_local::spec::NodeRole;
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer};

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct KindFile {
    #[serde(rename = "kind")]
    _kind: IgnoredAny,
    #[serde(rename = "apiVersion")]
    _api_version: IgnoredAny,
    pub name: Option<String>,
    #[serde(deserialize_with = "or_default")]
    pub nodes: Vec<KindNode>,
    #[serde(deserialize_with = "or_default")]
    pub networking: Networking,
    #[serde(deserialize_with = "or_default")]
    pub feature_gates: BTreeMap<String, bool>,
    #[serde(deserialize_with = "or_default")]
    pub runtime_config: BTreeMap<String, String>,
    #[serde(deserialize_with = "or_default")]
    pub kubeadm_config_patches: Vec<String>,
    #[serde(rename = "kubeadmConfigPatchesJSON6902", deserialize_with = "or_default")]
    pub json_patches: Vec<IgnoredAny>,
    #[serde(deserialize_with = "or_default")]
    pub containerd_config_patches: Vec<String>,
    #[serde(rename = "containerdConfigPatchesJSON6902", deserialize_with = "or_default")]
    pub containerd_json_patches: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct KindNode {
    pub role: NodeRole,
    pub image: Option<String>,
    #[serde(deserialize_with = "or_default")]
    pub labels: BTreeMap<String, String>,
    #[serde(deserialize_with = "or_default")]
    pub extra_mounts: Vec<KindMount>,
    #[serde(deserialize_with = "or_default")]
    pub extra_port_mappings: Vec<PortMapping>,
    #[serde(deserialize_with = "or_default")]
    pub kubeadm_config_patches: Vec<String>,
    #[serde(rename = "kubeadmConfigPatchesJSON6902", deserialize_with = "or_default")]
    pub json_patches: Vec<IgnoredAny>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Networking {
    pub ip_family: String,
    pub api_server_port: i32,
    pub api_server_address: String,
    pub pod_subnet: String,
    pub service_subnet: String,
    #[serde(rename = "disableDefaultCNI")]
    pub disable_default_cni: bool,
    pub kube_proxy_mode: String,
    pub dns_search: Option<Vec<String>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct KindMount {
    pub container_path: PathBuf,
    pub host_path: PathBuf,
    #[serde(default)]
    pub read_only: bool,
    #[serde(default)]
    pub selinux_relabel: bool,
    #[serde(default)]
    pub propagation: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct PortMapping {
    pub container_port: NonZeroU16,
    #[serde(default)]
    pub host_port: i32,
    #[serde(default)]
    pub listen_address: String,
    #[serde(default)]
    pub protocol: String,
}

/// Templates leave a key without a value when its list is empty.
fn or_default<'a, D: Deserializer<'a>, T: Deserialize<'a> + Default>(
    from: D,
) -> Result<T, D::Error> {
    Option::deserialize(from).map(Option::unwrap_or_default)
}
