//! Static records and rewrites that the administrator configured for cluster DNS.
//!
//! No IO. The cluster's DNS controller validates the `kube-dns` ConfigMap and copies it into an annotation of the
//! `kube-dns` Service: `{"hosts": {"nas.example": ["192.0.2.1"]}, "rewrites": {"*.old.example": "*.new.example"}}`.

use std::collections::BTreeMap;
use std::net::IpAddr;

pub use kactor_model::well_known::DNS_RECORDS_ANNOTATION as ANNOTATION;
use serde::{Deserialize, Serialize};

/// Names are in lowercase and have no trailing dot. `*.example` matches one or more labels.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CustomRecords {
    hosts: BTreeMap<String, Vec<IpAddr>>,
    rewrites: BTreeMap<String, String>,
}

pub(super) enum CustomRecord<'a> {
    Addresses(&'a [IpAddr]),
    /// The name to resolve instead.
    Rewrite(String),
}

impl CustomRecords {
    /// Returns the record of the exact name, or else of the longest wildcard whose domain has at least
    /// `domain_labels_min` labels.
    pub(super) fn find(
        &self,
        labels: &[String],
        domain_labels_min: usize,
    ) -> Option<CustomRecord<'_>> {
        // On the wire, a single label may contain a dot. Such a query must not match a configured name.
        if (self.hosts.is_empty() && self.rewrites.is_empty())
            || labels.iter().any(|it| it.contains('.'))
        {
            return None;
        }
        (0..=labels.len().saturating_sub(domain_labels_min)).find_map(|n_matched| {
            let (matched, domain) = labels.split_at(n_matched);
            let wildcard = if matched.is_empty() { "" } else { "*." };
            let pattern = format!("{wildcard}{}", domain.join("."));
            if let Some(addresses) = self.hosts.get(&pattern) {
                return Some(CustomRecord::Addresses(addresses));
            }
            let target = self.rewrites.get(&pattern)?;
            Some(CustomRecord::Rewrite(target.replacen('*', &matched.join("."), 1)))
        })
    }

    /// Returns the names of an address, except wildcards.
    pub(super) fn names_of(&self, address: IpAddr) -> impl Iterator<Item = &str> {
        let hosts = self.hosts.iter().filter(move |it| it.1.contains(&address));
        hosts.map(|it| it.0.as_str()).filter(|it| !it.starts_with('*'))
    }
}
