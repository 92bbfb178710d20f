//! The pods that the EndpointSlices of every namespace may name, because the administrator says so.
//!
//! Knative, for example, points the Service of an idle revision at one activator in its own namespace.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use kactor_cache::{ClusterCache, Object, ObjectChange, json};

use crate::annotations::values::{ExpectedFormat, Parsed};

/// An entry of the setting `shared-backends`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    namespace: String,
    /// `None` opens all pods of the namespace, on all ports.
    service: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct SharedBackends {
    entries: BTreeSet<Entry>,
    pods: BTreeSet<IpAddr>,
    endpoints: BTreeSet<SocketAddr>,
}

impl SharedBackends {
    pub fn parse(value: &str) -> Parsed<Self> {
        let is_name = |it: &str| {
            !it.is_empty() && it.bytes().all(|it| matches!(it, b'a'..=b'z' | b'0'..=b'9' | b'-'))
        };
        let entry = |text: &str| {
            let (namespace, service) =
                text.split_once('/').map_or((text, None), |it| (it.0, Some(it.1)));
            (is_name(namespace) && service.is_none_or(is_name))
                .then(|| Entry {
                    namespace: namespace.to_owned(),
                    service: service.map(str::to_owned),
                })
                .ok_or(ExpectedFormat("a list of NAMESPACE or NAMESPACE/SERVICE"))
        };
        let texts = value.split([',', '\n']).map(str::trim).filter(|it| !it.is_empty());
        Ok(Self { entries: texts.map(entry).collect::<Parsed<_>>()?, ..Self::default() })
    }

    /// Looks up the addresses of the entries.
    pub fn resolve(&mut self, cache: &ClusterCache) {
        for Entry { namespace, service } in &self.entries {
            // A host-network pod would open its node, and the address of a finished pod may be another's by now.
            let pods = cache.pods().in_namespace(namespace);
            let pods = pods.filter(|it| !it.is_terminal() && !it.spec.is_host_network);
            let addresses: BTreeSet<IpAddr> =
                pods.flat_map(|it| &it.ips).filter_map(|it| it.parse().ok()).collect();
            let Some(service) = service else {
                self.pods.extend(addresses);
                continue;
            };
            for slice in cache.endpoint_slices().referring_to(namespace, service) {
                let ports = json::list(&slice.ports, "").iter();
                let ports = ports.filter_map(|it| u16::try_from(json::int(it, "/port")?).ok());
                let listed = slice.endpoints.iter();
                let listed = listed.filter_map(|it| it["addresses"][0].as_str()?.parse().ok());
                // The Service's owner cannot open anything but its own pods.
                for address in listed.filter(|it| addresses.contains(it)) {
                    self.endpoints.extend(ports.clone().map(|it| SocketAddr::new(address, it)));
                }
            }
        }
    }

    pub fn contains(&self, target: SocketAddr) -> bool {
        self.pods.contains(&target.ip()) || self.endpoints.contains(&target)
    }

    /// Whether the change can alter the result of `resolve`.
    pub fn is_affected_by(&self, changed: &ObjectChange) -> bool {
        let mut entries = self.entries.iter().filter(|it| it.namespace == changed.key.namespace());
        entries.any(|entry| {
            changed.states().any(|it| match it {
                Object::Pod(_) => true,
                Object::EndpointSlice(slice) => {
                    entry.service.is_some() && slice.service() == entry.service.as_deref()
                }
                _ => false,
            })
        })
    }
}
