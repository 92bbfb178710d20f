//! A pod's network settings as CNI plugins need them: its identity, host ports, bandwidth limits, DNS config and
//! requested IPs.

use std::net::{AddrParseError, IpAddr};

use kactor_model::quantity::{Quantity, QuantityError};
use kactor_pod::pod_files::ResolvConf;
use kactor_pod::spec::Pod;

const INGRESS_BANDWIDTH: &str = "kubernetes.io/ingress-bandwidth";
const EGRESS_BANDWIDTH: &str = "kubernetes.io/egress-bandwidth";
/// Annotation with comma-separated IP addresses for the pod. Requires a CNI plugin with the `ips` capability.
pub const POD_IPS_ANNOTATION: &str = "kactor.dev/pod-ips";
/// The range of rates that Kubernetes accepts, in bits per second (k8s.io/kubernetes pkg/util/bandwidth).
const RATE_MIN: i64 = 1_000;
const RATE_MAX: i64 = 1_000_000_000_000_000;

/// The requested network settings of one pod.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PodNetworkRequest {
    pub namespace: String,
    pub name: String,
    pub ports: Vec<PortMapping>,
    pub resolver: ResolvConf,
    /// The raw values of the bandwidth and pod IP annotations.
    pub ingress_bandwidth: Option<String>,
    pub egress_bandwidth: Option<String>,
    pub addresses: Option<String>,
}

/// Bandwidth limits in bits per second.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Bandwidth {
    pub ingress: Option<u64>,
    pub egress: Option<u64>,
}

/// An invalid bandwidth or pod IP annotation.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum NetworkAnnotationError {
    #[error("{annotation} {text:?}: {source}")]
    Rate { annotation: &'static str, text: String, source: QuantityError },
    #[error("{annotation}: resource is unreasonably small (< 1kbit)")]
    RateTooSmall { annotation: &'static str },
    #[error("{annotation}: resource is unreasonably large (> 1Pbit)")]
    RateTooLarge { annotation: &'static str },
    #[error("{POD_IPS_ANNOTATION} {text:?}: {source}")]
    Address { text: String, source: AddrParseError },
}

impl PodNetworkRequest {
    pub fn from_pod(pod: &Pod, ports: Vec<PortMapping>, resolver: ResolvConf) -> Self {
        let annotation = |name: &str| pod.metadata.annotations.get(name).cloned();
        Self {
            namespace: pod.metadata.namespace.clone(),
            name: pod.metadata.name.clone(),
            ports,
            resolver,
            ingress_bandwidth: annotation(INGRESS_BANDWIDTH),
            egress_bandwidth: annotation(EGRESS_BANDWIDTH),
            addresses: annotation(POD_IPS_ANNOTATION),
        }
    }

    pub fn bandwidth(&self) -> Result<Bandwidth, NetworkAnnotationError> {
        let ingress = self
            .ingress_bandwidth
            .as_deref()
            .map(|it| parse_rate(INGRESS_BANDWIDTH, it))
            .transpose()?;
        let egress = self
            .egress_bandwidth
            .as_deref()
            .map(|it| parse_rate(EGRESS_BANDWIDTH, it))
            .transpose()?;
        Ok(Bandwidth { ingress, egress })
    }

    /// Returns the requested addresses, each with its prefix length if one was given.
    pub fn requested_addresses(&self) -> Result<Vec<String>, NetworkAnnotationError> {
        let addresses = self.addresses.iter().flat_map(|it| it.split(',')).map(str::trim);
        addresses
            .map(|it| {
                let address = it.split('/').next().unwrap_or_default();
                let parsed = address.parse::<IpAddr>();
                parsed.map(|_| it.to_owned()).map_err(|source| NetworkAnnotationError::Address {
                    text: it.to_owned(),
                    source,
                })
            })
            .collect()
    }
}

fn parse_rate(annotation: &'static str, text: &str) -> Result<u64, NetworkAnnotationError> {
    let rate = text.parse::<Quantity>().map_err(|source| NetworkAnnotationError::Rate {
        annotation,
        text: text.to_owned(),
        source,
    })?;
    match rate.value() {
        ..RATE_MIN => Err(NetworkAnnotationError::RateTooSmall { annotation }),
        it if it > RATE_MAX => Err(NetworkAnnotationError::RateTooLarge { annotation }),
        it => Ok(it.unsigned_abs()),
    }
}

/// A `hostPort` mapping to a container port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PortMapping {
    pub host_address: Option<IpAddr>,
    pub host_port: u16,
    pub container_port: u16,
    pub protocol: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_rates_and_addresses_and_names_invalid_annotation() {
        let request = |rate: &str, addresses: &str| PodNetworkRequest {
            ingress_bandwidth: Some(rate.to_owned()),
            addresses: Some(addresses.to_owned()),
            ..PodNetworkRequest::default()
        };
        let good = request("10M", "10.1.2.3/24, fd00::7");
        let bandwidth = Bandwidth { ingress: Some(10_000_000), egress: None };
        assert_eq!(good.bandwidth(), Ok(bandwidth));
        assert_eq!(good.requested_addresses().unwrap(), ["10.1.2.3/24", "fd00::7"]);
        assert!(PodNetworkRequest::default().requested_addresses().unwrap().is_empty());
        for (text, expected) in
            [("999", "unreasonably small"), ("2P", "unreasonably large"), ("fast", "\"fast\"")]
        {
            let reason = request(text, "").bandwidth().unwrap_err().to_string();
            assert!(reason.starts_with(INGRESS_BANDWIDTH) && reason.contains(expected), "{reason}");
        }
        let reason =
            request("1M", "10.1.2.3,invalid").requested_addresses().unwrap_err().to_string();
        assert!(reason.starts_with("kactor.dev/pod-ips \"invalid\""), "{reason}");
    }
}
