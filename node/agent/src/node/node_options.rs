//! What the operator configures about a node: labels, taints, external addresses, capacity and allowed sysctls.
//!
//! Each type parses the syntax of the kubelet's flag, so that an invalid value is rejected before anything starts.

use std::net::IpAddr;
use std::str::FromStr;

use kactor_json::{Value, json};
use kactor_model::names;
use kactor_model::quantity::Quantity;
use kactor_model::well_known::{ARCH_LABEL, HOSTNAME_LABEL, OS_LABEL, REGION_LABEL, ZONE_LABEL};
use kactor_pod::admission::DEFAULT_PODS_MAX;
pub use kactor_pod::admission::sysctls::SysctlPattern;

use super::cloud::CloudOptions;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeOptions {
    pub labels: Vec<NodeLabel>,
    /// Set only at registration, because NodeRestriction forbids a node to change its taints.
    pub taints: Vec<NodeTaint>,
    pub external_ips: Vec<IpAddr>,
    pub pods_max: u32,
    /// The most processes and threads that one pod may have.
    pub pod_pids_max: Option<u32>,
    pub system_reserved: SystemReserved,
    pub unsafe_sysctls: Vec<SysctlPattern>,
    pub cloud: CloudOptions,
}

impl Default for NodeOptions {
    fn default() -> Self {
        Self {
            labels: Vec::new(),
            taints: Vec::new(),
            external_ips: Vec::new(),
            pods_max: DEFAULT_PODS_MAX,
            pod_pids_max: None,
            system_reserved: SystemReserved::default(),
            unsafe_sysctls: Vec::new(),
            cloud: CloudOptions::default(),
        }
    }
}

impl NodeOptions {
    /// Adds the configured labels to a JSON object of labels. Labels that it already has are kept.
    pub fn add_labels(&self, labels: &mut Value) {
        let Some(labels) = labels.as_object_mut() else { return };
        // In reverse, so that the last value of a repeated key wins.
        for NodeLabel { key, value } in self.labels.iter().rev() {
            labels.get_or_insert(key, json!(value));
        }
    }

    /// Returns the CPU that pods can request. As in the kubelet, `--reserved-cpus` overrides the reserved amount.
    pub fn allocatable_cpu_milli(&self, n_cpus: u32, n_reserved_cpus: u32) -> i64 {
        let reserved = match n_reserved_cpus {
            0 => self.system_reserved.cpu_milli,
            n => i64::from(n) * 1000,
        };
        (i64::from(n_cpus) * 1000).saturating_sub(reserved).max(0)
    }
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum NodeOptionError {
    #[error("expected {0}")]
    Syntax(&'static str),
    #[error("invalid key: {0}")]
    Key(String),
    #[error("invalid value: {0}")]
    Value(String),
    #[error(
        "NodeRestriction forbids a node to set this label on itself; set it with `kubectl label node`, or use a \
         key outside kubernetes.io and k8s.io"
    )]
    RestrictedLabel,
    #[error("kactor sets this label itself")]
    BuiltInLabel,
    #[error("cannot reserve {0:?}: expected cpu, memory or ephemeral-storage")]
    UnknownResource(String),
    #[error("invalid amount {0:?}: expected a quantity such as 500m or 1Gi that is not negative")]
    Amount(String),
}

fn validate_key_and_value(key: &str, value: &str) -> Result<(), NodeOptionError> {
    if let Some(problem) = names::qualified_name(key).into_iter().next() {
        return Err(NodeOptionError::Key(problem));
    }
    names::label_value(value)
        .into_iter()
        .next()
        .map_or(Ok(()), |it| Err(NodeOptionError::Value(it)))
}

/// A label that a node may set on itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeLabel {
    key: String,
    value: String,
}

const BUILT_IN_LABELS: [&str; 5] =
    [HOSTNAME_LABEL, OS_LABEL, ARCH_LABEL, "beta.kubernetes.io/os", "beta.kubernetes.io/arch"];
/// The other well-known labels that the NodeRestriction admission plugin allows.
const ALLOWED_WELL_KNOWN_LABELS: [&str; 5] = [
    REGION_LABEL,
    ZONE_LABEL,
    "beta.kubernetes.io/instance-type",
    "failure-domain.beta.kubernetes.io/region",
    "failure-domain.beta.kubernetes.io/zone",
];

/// Whether NodeRestriction would reject the label, and with it the registration of the node.
fn is_restricted(key: &str) -> bool {
    let Some((domain, _)) = key.split_once('/') else { return false };
    let in_domain = |parent: &str| {
        domain.strip_suffix(parent).is_some_and(|it| it.is_empty() || it.ends_with('.'))
    };
    let is_allowed = ALLOWED_WELL_KNOWN_LABELS.contains(&key)
        || in_domain("kubelet.kubernetes.io")
        || in_domain("node.kubernetes.io");
    (in_domain("kubernetes.io") || in_domain("k8s.io")) && !is_allowed
}

impl FromStr for NodeLabel {
    type Err = NodeOptionError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (key, value) = text.split_once('=').ok_or(NodeOptionError::Syntax("KEY=VALUE"))?;
        validate_key_and_value(key, value)?;
        if BUILT_IN_LABELS.contains(&key) {
            return Err(NodeOptionError::BuiltInLabel);
        }
        if is_restricted(key) {
            return Err(NodeOptionError::RestrictedLabel);
        }
        Ok(Self { key: key.to_owned(), value: value.to_owned() })
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeTaint {
    pub key: String,
    value: String,
    pub effect: &'static str,
}

impl NodeTaint {
    pub fn to_json(&self) -> Value {
        let mut taint = json!({ "key": self.key, "effect": self.effect });
        if !self.value.is_empty() {
            taint["value"] = json!(self.value);
        }
        taint
    }
}

impl FromStr for NodeTaint {
    type Err = NodeOptionError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const SYNTAX: NodeOptionError = NodeOptionError::Syntax(
            "KEY=VALUE:EFFECT or KEY:EFFECT, with the effect NoSchedule, PreferNoSchedule or NoExecute",
        );
        let (pair, effect) = text.rsplit_once(':').ok_or(SYNTAX)?;
        let effects = ["NoSchedule", "PreferNoSchedule", "NoExecute"];
        let effect = effects.into_iter().find(|it| *it == effect).ok_or(SYNTAX)?;
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        validate_key_and_value(key, value)?;
        Ok(Self { key: key.to_owned(), value: value.to_owned(), effect })
    }
}

/// Resources for the host's own processes, which pods cannot request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SystemReserved {
    pub cpu_milli: i64,
    pub memory_bytes: u64,
    pub storage_bytes: u64,
}

impl FromStr for SystemReserved {
    type Err = NodeOptionError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut reserved = Self::default();
        for entry in text.split(',').map(str::trim).filter(|it| !it.is_empty()) {
            let syntax = NodeOptionError::Syntax("RESOURCE=AMOUNT, such as cpu=500m,memory=1Gi");
            let (resource, amount) = entry.split_once('=').ok_or(syntax)?;
            let quantity = amount.parse::<Quantity>().ok().filter(|it| !it.is_negative());
            let quantity = quantity.ok_or_else(|| NodeOptionError::Amount(amount.to_owned()))?;
            match resource {
                "cpu" => reserved.cpu_milli = quantity.milli_value(),
                "memory" => reserved.memory_bytes = quantity.value().unsigned_abs(),
                "ephemeral-storage" => reserved.storage_bytes = quantity.value().unsigned_abs(),
                _ => return Err(NodeOptionError::UnknownResource(resource.to_owned())),
            }
        }
        Ok(reserved)
    }
}
