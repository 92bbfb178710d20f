//! The settings of the imported cluster, as flags of `kactor up`.

use std::collections::BTreeMap;

use serde::Serialize;

pub const SERVICE_CIDR: &str = "service-cidr";
pub const POD_CIDR: &str = "pod-cidr";
pub const CLUSTER_DOMAIN: &str = "cluster-domain";
pub const CLUSTER_DNS: &str = "cluster-dns";
pub const DISABLE: &str = "disable";
pub const NETWORK: &str = "network";
pub const NODE_PORT_RANGE: &str = "service-node-port-range";
pub const TLS_SAN: &str = "tls-san";
/// A flag whose name ends with one of these words holds a credential.
const CREDENTIAL_SUFFIXES: [&str; 6] =
    ["header", "key", "passphrase", "password", "secret", "token"];

/// Flags of `kactor up`, by their long names without the dashes. A switch has the value `true`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct ClusterSettings {
    flags: BTreeMap<String, Vec<String>>,
}

impl ClusterSettings {
    /// Returns the flag's first value.
    pub fn get(&self, flag: &str) -> Option<&str> {
        self.values(flag).first().map(String::as_str)
    }

    pub fn values(&self, flag: &str) -> &[String] {
        self.flags.get(flag).map(Vec::as_slice).unwrap_or_default()
    }

    /// Replaces the flag's values.
    pub fn set(&mut self, flag: &str, value: &str) {
        self.flags.insert(flag.to_owned(), vec![value.to_owned()]);
    }

    /// Sets the flag unless it has a value.
    pub fn set_default(&mut self, flag: &str, value: &str) {
        if self.get(flag).is_none() {
            self.set(flag, value);
        }
    }

    /// Adds a value to a flag that can be repeated, unless the flag has that value.
    pub fn add(&mut self, flag: &str, value: &str) {
        let values = self.flags.entry(flag.to_owned()).or_default();
        if !values.iter().any(|it| it == value) {
            values.push(value.to_owned());
        }
    }

    /// Returns a copy that can be printed.
    pub fn redacted(&self) -> Self {
        let mut copy = self.clone();
        for flag in self.flags.keys() {
            if flag.rsplit('-').next().is_some_and(|it| CREDENTIAL_SUFFIXES.contains(&it)) {
                copy.set(flag, "<redacted>");
            }
        }
        copy
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, &[String])> {
        self.flags.iter().map(|(flag, values)| (flag.as_str(), values.as_slice()))
    }
}
