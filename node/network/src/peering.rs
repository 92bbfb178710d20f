//! What Nodes tell each other in annotations when some of them are not kactor hosts: flannel's leases, and the address
//! at which a host serves DNS to the others.
//!
//! No IO. flannel programs its routes from four annotations on each Node (pkg/subnet/kube in flannel-io/flannel). A
//! kactor host that reads and writes them is, to flannel, one more node.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use kactor_json::Value;
use kactor_model::hosts::is_kactor_version;
use kactor_model::well_known::{
    CONTROL_PLANE_LABEL, DNS_ENDPOINT_ANNOTATION, FLANNEL_ANNOTATIONS, PATH_FALLBACKS_ANNOTATION,
    PATH_KEY_ANNOTATION, PATH_RESULTS_ANNOTATION, POD_PATH_ANNOTATION, ROUTE_SOURCES_ANNOTATION,
};
use kactor_tunnel::PublicKey;
use serde::Deserialize;

use crate::nat::{NAT_ANNOTATION, Nat};
use crate::paths::PathKind;

const VNI_MAX: u32 = (1 << 24) - 1;

/// Values by annotation key.
pub type PeeringAnnotations = BTreeMap<&'static str, String>;

/// How flannel carries pod traffic. All nodes of a cluster use the same backend.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FlannelBackend {
    Vxlan { vni: u32 },
    HostGateway,
}

/// Where flannel expects the traffic for one node's pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FlannelLease {
    pub backend: FlannelBackend,
    pub public_ip: Ipv4Addr,
    /// The MAC address of the VXLAN device. Unused with `host-gw`.
    pub mac: [u8; 6],
}

/// A lease that kactor cannot use. The text continues a sentence about the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FlannelLeaseError {
    #[error("uses a flannel backend other than vxlan and host-gw")]
    UnsupportedBackend,
    #[error("has invalid flannel annotations")]
    Invalid,
}

#[derive(Deserialize)]
struct VxlanData {
    /// Older versions of flannel leave it out.
    #[serde(rename = "VNI")]
    vni: Option<u32>,
    #[serde(rename = "VtepMAC")]
    mac: String,
}

/// The part of a Node that decides how its pods are reached.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodePeering {
    pub is_kactor_host: bool,
    /// The `creationTimestamp`, which sorts as text. `None` for a kactor host.
    pub created_at: Option<String>,
    /// Those of `annotation_keys` that the Node has.
    pub annotations: PeeringAnnotations,
    /// `None` if the node does not run flannel.
    pub flannel: Option<Result<FlannelLease, FlannelLeaseError>>,
    pub nat: Nat,
    /// Whether the node is on a control host, and so relays the pod traffic of hosts behind NAT.
    pub is_relay: bool,
    /// Set if the host answers probes.
    pub path_key: Option<PublicKey>,
    pub pinned_path: Option<PathKind>,
    pub has_invalid_pin: bool,
    /// Known only of this host's own Node.
    pub path_fallbacks: Option<String>,
    /// Likewise.
    pub path_results: Option<String>,
    /// Likewise.
    pub route_sources: Option<String>,
    /// The control plane has lost contact with the node.
    pub is_down: bool,
}

pub fn annotation_keys() -> impl Iterator<Item = &'static str> {
    FLANNEL_ANNOTATIONS.into_iter().chain([DNS_ENDPOINT_ANNOTATION])
}

impl NodePeering {
    /// The control plane leaves the version out of its summary of a kactor host.
    pub fn read(node: &Value) -> Self {
        let version = node["status"]["nodeInfo"]["kubeletVersion"].as_str();
        let read = |key: &'static str| {
            Some((key, node["metadata"]["annotations"].get(key)?.as_str()?.to_owned()))
        };
        let annotations: PeeringAnnotations = annotation_keys().filter_map(read).collect();
        let [managed, backend, data, public_ip] =
            FLANNEL_ANNOTATIONS.map(|it| annotations.get(it).map_or("", String::as_str));
        let flannel = (managed == "true").then(|| FlannelLease::parse(backend, data, public_ip));
        let is_kactor_host = version.is_none_or(is_kactor_version);
        let created_at = node["metadata"]["creationTimestamp"].as_str().filter(|_| !is_kactor_host);
        let created_at = created_at.map(str::to_owned);
        let nat =
            node["metadata"]["annotations"][NAT_ANNOTATION].as_str().filter(|_| is_kactor_host);
        let nat: Nat = nat.and_then(|it| it.parse().ok()).unwrap_or_default();
        let is_control_host = node["metadata"]["labels"].get(CONTROL_PLANE_LABEL).is_some();
        let is_relay = is_kactor_host && is_control_host && nat != Nat::Outbound;
        let of_host = |key: &'static str| {
            node["metadata"]["annotations"][key].as_str().filter(|_| is_kactor_host)
        };
        let pin = of_host(POD_PATH_ANNOTATION).map(PathKind::parse);
        let mut conditions = node["status"]["conditions"].as_array().into_iter().flatten();
        Self {
            is_kactor_host,
            created_at,
            annotations,
            flannel,
            nat,
            is_relay,
            path_key: of_host(PATH_KEY_ANNOTATION).and_then(PublicKey::parse),
            pinned_path: pin.flatten(),
            has_invalid_pin: pin == Some(None),
            path_fallbacks: of_host(PATH_FALLBACKS_ANNOTATION).map(str::to_owned),
            path_results: of_host(PATH_RESULTS_ANNOTATION).map(str::to_owned),
            route_sources: of_host(ROUTE_SOURCES_ANNOTATION).map(str::to_owned),
            is_down: conditions.any(|it| it["type"] == "Ready" && it["status"] == "Unknown"),
        }
    }
}

impl FlannelLease {
    fn parse(backend: &str, data: &str, public_ip: &str) -> Result<Self, FlannelLeaseError> {
        let (backend, mac) = match backend {
            "host-gw" => (FlannelBackend::HostGateway, [0; 6]),
            "vxlan" => parse_vxlan_data(data).ok_or(FlannelLeaseError::Invalid)?,
            _ => return Err(FlannelLeaseError::UnsupportedBackend),
        };
        let public_ip = public_ip.parse().map_err(|_| FlannelLeaseError::Invalid)?;
        Ok(Self { backend, public_ip, mac })
    }

    /// Returns the annotations that flannel would write for this lease.
    pub fn annotations(&self) -> PeeringAnnotations {
        let (backend, data) = match self.backend {
            FlannelBackend::HostGateway => ("host-gw", "null".to_owned()),
            FlannelBackend::Vxlan { vni } => {
                let mac = self.mac.map(|it| format!("{it:02x}")).join(":");
                ("vxlan", format!(r#"{{"VNI":{vni},"VtepMAC":"{mac}"}}"#))
            }
        };
        let values = ["true".to_owned(), backend.to_owned(), data, self.public_ip.to_string()];
        FLANNEL_ANNOTATIONS.into_iter().zip(values).collect()
    }
}

fn parse_vxlan_data(text: &str) -> Option<(FlannelBackend, [u8; 6])> {
    let data: VxlanData = serde_json::from_str(text).ok()?;
    let mac = <[u8; 6]>::try_from(hex::decode(data.mac.replace(':', "")).ok()?).ok()?;
    let vni = data.vni.unwrap_or(1);
    // The kernel would treat a zero or multicast address as a destination for flooding.
    let is_unicast = mac != [0; 6] && mac[0] & 1 == 0;
    (is_unicast && vni <= VNI_MAX).then_some((FlannelBackend::Vxlan { vni }, mac))
}

/// Returns the merge patch for the annotations `keys`, or `None` if they already have the desired values.
pub fn annotation_patch(
    keys: &[&'static str],
    current: &PeeringAnnotations,
    desired: &PeeringAnnotations,
) -> Option<BTreeMap<&'static str, Option<String>>> {
    let changed = keys.iter().copied().filter(|it| current.get(it) != desired.get(it));
    let patch: BTreeMap<_, _> = changed.map(|it| (it, desired.get(it).cloned())).collect();
    (!patch.is_empty()).then_some(patch)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_flannels_leases_and_writes_them_back() {
        let vxlan = r#"{"VNI":7,"VtepMAC":"5a:01:02:03:04:0f"}"#;
        for (backend, data) in [("vxlan", vxlan), ("host-gw", "null")] {
            let written = FlannelLease::parse(backend, data, "192.0.2.9").unwrap().annotations();
            let values = FLANNEL_ANNOTATIONS.map(|it| written[it].as_str());
            assert_eq!(values, ["true", backend, data, "192.0.2.9"]);
        }
        let old = FlannelLease::parse("vxlan", r#"{"VtepMAC":"5a:01:02:03:04:0f"}"#, "192.0.2.9");
        assert_eq!(old.unwrap().backend, FlannelBackend::Vxlan { vni: 1 });
    }

    #[test]
    fn rejects_unusable_leases() {
        use FlannelLeaseError::{Invalid, UnsupportedBackend};
        for (backend, data, public_ip, expected) in [
            ("wireguard", "{}", "192.0.2.9", UnsupportedBackend),
            ("host-gw", "null", "", Invalid),
            ("vxlan", "null", "192.0.2.9", Invalid),
            ("vxlan", r#"{"VtepMAC":"00:00:00:00:00:00"}"#, "192.0.2.9", Invalid),
            ("vxlan", r#"{"VtepMAC":"ff:ff:ff:ff:ff:ff"}"#, "192.0.2.9", Invalid),
            ("vxlan", r#"{"VNI":16777216,"VtepMAC":"5a:01:02:03:04:0f"}"#, "192.0.2.9", Invalid),
        ] {
            assert_eq!(FlannelLease::parse(backend, data, public_ip), Err(expected), "{data}");
        }
    }

    #[test]
    fn patches_only_what_differs() {
        let annotations = |pairs: &[(&'static str, &str)]| -> PeeringAnnotations {
            pairs.iter().map(|it| (it.0, it.1.to_owned())).collect()
        };
        let current = annotations(&[("a", "1"), ("b", "1"), ("other", "1")]);
        let desired = annotations(&[("a", "1"), ("c", "2")]);
        let expected = BTreeMap::from([("b", None), ("c", Some("2".to_owned()))]);
        assert_eq!(annotation_patch(&["a", "b", "c"], &current, &desired), Some(expected));
        assert_eq!(annotation_patch(&["a"], &current, &desired), None);
    }
}
