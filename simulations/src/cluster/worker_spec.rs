//! The size, zones and labels of simulated workers: the key `workers` of a scenario, and the flag `--workers`.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use kactor_agent::node_options::{NodeLabel, NodeOptions};
use kactor_model::resources;
use kactor_objects::well_known::ZONE_LABEL;
use serde::{Deserialize, Serialize};

const CPUS_MAX: u32 = 1024;
const MEMORY_BYTES_MIN: i64 = 128 << 20;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct WorkerSpec {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpu: Option<u32>,
    /// A quantity such as `16Gi`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pods: Option<u32>,
    /// The workers are assigned to these zones in turn.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub zones: Option<Vec<String>>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
}

impl WorkerSpec {
    pub const DEFAULT_CPUS: u32 = 4;
    pub const DEFAULT_MEMORY_GIB: u32 = 8;
    /// A node's pod CIDR has 254 addresses.
    pub const PODS_MAX: u32 = 250;

    /// # Errors
    /// Names the invalid key.
    pub fn validate(&self) -> Result<(), String> {
        for (key, value, max) in [("cpu", self.cpu, CPUS_MAX), ("pods", self.pods, Self::PODS_MAX)]
        {
            if value.is_some_and(|it| !(1..=max).contains(&it)) {
                return Err(format!("{key} must be between 1 and {max}"));
            }
        }
        if self.memory.is_some() && self.given_memory_bytes().is_none() {
            return Err("memory must be a quantity of at least 128Mi, such as 16Gi".to_owned());
        }
        let n_zones = self.zones.as_ref().map_or(0, Vec::len);
        (0..n_zones.max(1)).try_for_each(|it| self.labels_of(it).map(drop))
    }

    /// Takes what this does not set from `other`.
    #[must_use]
    pub fn or(self, other: Self) -> Self {
        Self {
            cpu: self.cpu.or(other.cpu),
            memory: self.memory.or(other.memory),
            pods: self.pods.or(other.pods),
            zones: self.zones.or(other.zones),
            labels: other.labels.into_iter().chain(self.labels).collect(),
        }
    }

    pub(super) fn cpus(&self) -> u32 {
        self.cpu.unwrap_or(Self::DEFAULT_CPUS)
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        self.given_memory_bytes().unwrap_or(u64::from(Self::DEFAULT_MEMORY_GIB) << 30)
    }

    /// `index` counts the workers from 0.
    pub(super) fn node_options(&self, index: usize) -> NodeOptions {
        let defaults = NodeOptions::default();
        let labels = self.labels_of(index).expect("the labels were validated");
        NodeOptions { labels, pods_max: self.pods.unwrap_or(defaults.pods_max), ..defaults }
    }

    fn given_memory_bytes(&self) -> Option<u64> {
        let bytes = resources::parse(self.memory.as_ref()?, 1)?;
        (bytes >= MEMORY_BYTES_MIN).then_some(bytes.unsigned_abs())
    }

    fn labels_of(&self, index: usize) -> Result<Vec<NodeLabel>, String> {
        let zone = self.zones.as_ref().and_then(|it| it.iter().cycle().nth(index));
        let labels = self.labels.iter().map(|(key, value)| format!("{key}={value}"));
        let texts = zone.map(|it| format!("{ZONE_LABEL}={it}")).into_iter().chain(labels);
        texts.map(|it| it.parse().map_err(|cause| format!("label {it}: {cause}"))).collect()
    }
}

/// Parses the value of `workers`, with or without its braces.
impl FromStr for WorkerSpec {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let yaml = if text.starts_with('{') { text.to_owned() } else { format!("{{{text}}}") };
        let spec: Self = serde_saphyr::from_str(&yaml).map_err(|cause| {
            let cause = cause.to_string();
            let cause = cause.lines().next().unwrap_or_default();
            format!("{cause}; expected a value like 'cpu: 8, memory: 32Gi, zones: [a, b]'")
        })?;
        spec.validate().map(|()| spec)
    }
}

impl fmt::Display for WorkerSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut parts = vec![format!("cpu: {}", self.cpus())];
        parts.extend(self.memory.iter().map(|it| format!("memory: {it}")));
        parts.extend(self.pods.iter().map(|it| format!("pods: {it}")));
        parts.extend(self.zones.iter().map(|it| format!("zones: [{}]", it.join(", "))));
        if !self.labels.is_empty() {
            parts.push(format!("labels: {:?}", self.labels));
        }
        write!(f, "{{{}}}", parts.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trips_through_text() {
        let text = "cpu: 8, memory: 32Gi, pods: 20, zones: [a, b], labels: {disk: ssd}";
        let spec: WorkerSpec = text.parse().unwrap();
        assert_eq!((spec.cpus(), spec.memory_bytes()), (8, 32 << 30));
        assert_eq!(spec.node_options(0), spec.node_options(2));
        assert_ne!(spec.node_options(0), spec.node_options(1));
        assert_eq!(spec.to_string().parse(), Ok(spec));
    }

    #[test]
    fn names_invalid_keys() {
        for (text, cause) in [
            ("cpu=8", "expected a value like"),
            ("cpu: 0", "cpu must be between"),
            ("pods: 300", "pods must be between"),
            ("memory: 16GB", "memory must be"),
            ("memory: 16m", "memory must be"),
            ("zones: [a, 'b c']", "zone=b c"),
            ("labels: {kubernetes.io/os: windows}", "sets this label itself"),
        ] {
            let error = text.parse::<WorkerSpec>().unwrap_err();
            assert!(error.contains(cause), "{text}: {error}");
        }
    }
}
