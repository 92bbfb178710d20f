//! Translates `kubeadmConfigPatches` into flags of `kactor up`.
//!
//! The arguments of Kubernetes' components get the same answers as in k3s' configuration, from its tables.

use kactor_json::Value;
use kactor_local::spec::NodeRole;
use kactor_migration::k3s_config::{Translation, Verdict};
use kactor_model::json::list;
use kactor_text::config_file::{ConfigFile, DocumentEntry, EntryValue};

use super::findings::{Findings, UpFlags};

const UNKNOWN: &str = "kactor has no such setting; remove it if you can do without it";
const KUBELET: &str = "kubelet-arg";
/// Each component's field in a ClusterConfiguration, and its key in k3s' tables.
const COMPONENTS: [(&str, &str); 3] = [
    ("apiServer", "kube-apiserver-arg"),
    ("controllerManager", "kube-controller-manager-arg"),
    ("scheduler", "kube-scheduler-arg"),
];
/// Arguments of the control plane that workers need too.
const FLAGS_OF_ALL_HOSTS: [&str; 3] = ["pod-cidr", "service-cidr", "cluster-domain"];
/// The fields of a KubeletConfiguration whose flag is not their name with hyphens.
const KUBELET_FLAGS: [(&str, &str); 9] = [
    ("clusterDNS", "cluster-dns"),
    ("eventRecordQPS", "event-qps"),
    ("imageGCHighThresholdPercent", "image-gc-high-threshold"),
    ("imageGCLowThresholdPercent", "image-gc-low-threshold"),
    ("kubeAPIBurst", "kube-api-burst"),
    ("kubeAPIQPS", "kube-api-qps"),
    ("podPidsLimit", "pod-max-pids"),
    ("registryPullQPS", "registry-qps"),
    ("reservedSystemCPUs", "reserved-cpus"),
];

/// kubeadm initializes the cluster on the first node, and reads other documents on those that join.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NodePlace {
    First,
    Joining,
}

#[derive(Debug, Default)]
pub struct PatchedFlags {
    pub all_hosts: UpFlags,
    pub control_hosts: UpFlags,
    /// Those of the node whose patches are being applied.
    pub node: UpFlags,
}

impl PatchedFlags {
    pub fn for_role(&self, role: NodeRole) -> Vec<String> {
        let mut flags = self.all_hosts.clone();
        if role == NodeRole::ControlPlane {
            flags.merge(&self.control_hosts);
        }
        flags.merge(&self.node);
        flags.to_arguments()
    }
}

/// `owner` is the node's field with a dot, or empty for the patches of the whole cluster.
pub fn apply(
    patches: &[String],
    owner: &str,
    place: NodePlace,
    flags: &mut PatchedFlags,
    findings: &mut Findings,
) {
    for (index, text) in patches.iter().enumerate() {
        let field = format!("{owner}kubeadmConfigPatches[{index}]");
        let document: Value = match serde_saphyr::from_str(text) {
            Ok(document) => document,
            Err(error) => {
                findings.refuse(&field, error);
                continue;
            }
        };
        let kind = document["kind"].as_str().unwrap_or_default();
        let mut patch =
            Patch { flags: &mut *flags, findings: &mut *findings, target: Target::Node };
        let apply_field: fn(&mut Patch<'_>, &str, &str, &Value) = match (kind, place) {
            ("ClusterConfiguration", NodePlace::First) => {
                patch.target = Target::ControlPlane;
                |patch, field, key, value| patch.cluster_field(field, key, value)
            }
            ("InitConfiguration", NodePlace::First) | ("JoinConfiguration", NodePlace::Joining) => {
                |patch, field, key, value| patch.registration_field(field, key, value)
            }
            ("KubeletConfiguration", NodePlace::Joining) if owner.is_empty() => continue,
            ("KubeletConfiguration", _) => {
                // Nodes that join get the first one's from the cluster.
                if place == NodePlace::First {
                    patch.target = Target::AllHosts;
                }
                |patch, field, key, value| patch.kubelet_field(field, key, value)
            }
            ("KubeProxyConfiguration", _) => {
                |patch, field, key, value| patch.proxy_field(field, key, value)
            }
            ("ClusterConfiguration" | "InitConfiguration" | "JoinConfiguration", _) => {
                if !owner.is_empty() {
                    findings.warn(&field, format!("as in kind, this node reads no {kind}"));
                }
                continue;
            }
            _ => {
                findings.refuse(&field, format!("kubeadm has no document of the kind {kind:?}"));
                continue;
            }
        };
        for (key, value) in entries(&document) {
            if !["kind", "apiVersion", "metadata"].contains(&key) {
                apply_field(&mut patch, &format!("{field}.{key}"), key, value);
            }
        }
    }
}

struct Patch<'a> {
    flags: &'a mut PatchedFlags,
    findings: &'a mut Findings,
    target: Target,
}

/// The hosts that get a patch's flags.
#[derive(Clone, Copy)]
enum Target {
    Node,
    AllHosts,
    ControlPlane,
}

impl Patch<'_> {
    fn cluster_field(&mut self, field: &str, key: &str, value: &Value) {
        if !value.is_object() {
            return self.findings.refuse(field, UNKNOWN);
        }
        let component = COMPONENTS.iter().find(|(name, _)| *name == key).map(|(_, table)| *table);
        for (name, value) in entries(value) {
            let field = &format!("{field}.{name}");
            match (key, name, component) {
                (_, "extraArgs", Some(table)) => self.arguments(field, table, value),
                (_, "extraVolumes", Some(_)) => self.volumes(field, value),
                ("apiServer", "certSANs", _) => self.set(field, "tls-san", &to_text(value, '=')),
                ("networking", "podSubnet", _) => self.set(field, "pod-cidr", &to_text(value, '=')),
                ("networking", "serviceSubnet", _) => {
                    self.set(field, "service-cidr", &to_text(value, '='))
                }
                ("networking", "dnsDomain", _) => {
                    self.set(field, "cluster-domain", &to_text(value, '='))
                }
                ("etcd", "local", _) => self.findings.warn(field, "kactor has its own store"),
                _ => self.findings.refuse(field, UNKNOWN),
            }
        }
    }

    /// The control plane is in no pod, so it sees the node's files at their own paths.
    fn volumes(&mut self, field: &str, volumes: &Value) {
        if volumes.as_array().into_iter().flatten().any(|it| it["hostPath"] != it["mountPath"]) {
            self.findings.refuse(field, "mountPath must be the same as hostPath");
        }
    }

    fn registration_field(&mut self, field: &str, key: &str, value: &Value) {
        if key != "nodeRegistration" || !value.is_object() {
            return self.findings.refuse(field, UNKNOWN);
        }
        for (name, inner) in entries(value) {
            let field = &format!("{field}.{name}");
            match name {
                "kubeletExtraArgs" => self.arguments(field, KUBELET, inner),
                "taints" => {
                    let taint = |it: &Value| {
                        let [key, value, effect] =
                            ["key", "value", "effect"].map(|name| to_text(&it[name], '='));
                        format!("{key}={value}:{effect}")
                    };
                    let taints = Vec::from_iter(list(value, "taints").iter().map(taint));
                    self.set(field, "node-taint", &taints.join(","));
                }
                "ignorePreflightErrors" => self.findings.warn(field, "kubeadm does not run"),
                _ => self.findings.refuse(field, UNKNOWN),
            }
        }
    }

    fn kubelet_field(&mut self, field: &str, key: &str, value: &Value) {
        let has_only = |name: &str| entries(value).all(|(key, _)| key == name);
        match key {
            "memorySwap" if has_only("swapBehavior") => {
                self.set(field, "swap-behavior", &to_text(&value["swapBehavior"], '='));
            }
            "syncFrequency" => {
                if !["1m", "1m0s", "60s"].iter().any(|it| value.as_str() == Some(it)) {
                    self.findings.refuse(
                        field,
                        "nodes always refresh mounted ConfigMaps and Secrets once a minute",
                    );
                }
            }
            _ => {
                let renamed = KUBELET_FLAGS.iter().find(|(name, _)| *name == key);
                let name =
                    renamed.map_or_else(|| with_hyphens(key), |(_, flag)| (*flag).to_owned());
                let separator =
                    if matches!(key, "evictionHard" | "evictionSoft") { '<' } else { '=' };
                self.argument(field, KUBELET, &name, &to_text(value, separator));
            }
        }
    }

    fn proxy_field(&mut self, field: &str, key: &str, _: &Value) {
        match key {
            "mode" | "metricsBindAddress" | "conntrack" | "ipvs" | "iptables" => {
                self.findings.warn(field, "kactor proxies Services itself, with nftables");
            }
            _ => self.findings.refuse(field, UNKNOWN),
        }
    }

    /// kubeadm's v1beta3 has a map, and v1beta4 a list of names and values.
    fn arguments(&mut self, field: &str, table: &str, arguments: &Value) {
        if !(arguments.is_array() || arguments.is_object() || arguments.is_null()) {
            return self.findings.refuse(field, "expected a map, or a list of names and values");
        }
        let listed = arguments.as_array().into_iter().flatten();
        let listed = listed.map(|it| (it["name"].as_str().unwrap_or_default(), &it["value"]));
        for (name, value) in entries(arguments).chain(listed) {
            self.argument(&format!("{field}.{name}"), table, name, &to_text(value, '='));
        }
    }

    fn argument(&mut self, field: &str, table: &str, name: &str, value: &str) {
        let switches = value.split(',').filter(|it| !it.is_empty());
        let switches = switches.map(|it| it.trim().split_once('=').unwrap_or((it, "true")));
        match name {
            "feature-gates" => {
                switches.for_each(|(name, value)| self.findings.check_gate(field, name, value))
            }
            "runtime-config" => {
                switches.for_each(|(name, value)| self.findings.check_api(field, name, value))
            }
            "hostname-override" => self.findings.refuse(field, "nodes are named after the cluster"),
            _ => match verdict(table, name, value) {
                Verdict::Refused(advice) => self.findings.refuse(field, advice),
                Verdict::NotNeeded(reason) => self.findings.warn(field, reason),
                verdict => verdict
                    .settings()
                    .into_iter()
                    .for_each(|(flag, value)| self.set(field, flag, value)),
            },
        }
    }

    fn set(&mut self, field: &str, flag: &'static str, value: &str) {
        if !value.is_empty() && !self.findings.check_flag(field, flag, value) {
            return;
        }
        let flags = match self.target {
            Target::Node => &mut self.flags.node,
            Target::ControlPlane if !FLAGS_OF_ALL_HOSTS.contains(&flag) => {
                &mut self.flags.control_hosts
            }
            Target::ControlPlane | Target::AllHosts => &mut self.flags.all_hosts,
        };
        flags.set(flag, value);
    }
}

fn verdict(table: &str, name: &str, value: &str) -> Verdict {
    let value = EntryValue::Scalar(format!("{name}={value}"));
    let file = ConfigFile::from_command_line(vec![DocumentEntry {
        key: table.to_owned(),
        line: 0,
        value,
    }]);
    Translation::of_k3s_files(&[file])
        .answers
        .pop()
        .map_or(Verdict::Refused(UNKNOWN), |it| it.verdict)
}

fn entries(value: &Value) -> impl Iterator<Item = (&str, &Value)> {
    value.as_object().into_iter().flatten().map(|(key, value)| (key.as_str(), value))
}

/// Writes a field as the value of a flag. `separator` stands between the keys and the values of a map.
fn to_text(value: &Value, separator: char) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.to_string(),
        Value::Bool(_) | Value::Number(_) => value.to_string(),
        Value::Array(items) => {
            Vec::from_iter(items.iter().map(|it| to_text(it, separator))).join(",")
        }
        Value::Object(_) => {
            let entry = |(key, value)| format!("{key}{separator}{}", to_text(value, separator));
            Vec::from_iter(entries(value).map(entry)).join(",")
        }
    }
}

fn with_hyphens(camel_case: &str) -> String {
    let letter = |it: char| {
        it.is_ascii_uppercase().then_some('-').into_iter().chain([it.to_ascii_lowercase()])
    };
    camel_case.chars().flat_map(letter).collect()
}
