//! Builds the CNI capability arguments (`runtimeConfig`) of a pod: port mappings, bandwidth, DNS and IPs.
//!
//! No IO. See "Dynamic Plugin specific fields" in CONVENTIONS.md of containernetworking/cni.

use kactor_interfaces::{NetworkAnnotationError, PodNetworkRequest, PortMapping};
use kactor_json::{Map, Value, json};

pub const PORT_MAPPINGS: &str = "portMappings";
/// Kubernetes specifies only rates, but the bandwidth plugin also requires a burst.
const BURST_BITS: u64 = u32::MAX as u64;

/// Returns the arguments by capability, omitting those that the pod does not need.
pub fn build(request: &PodNetworkRequest) -> Result<Map, NetworkAnnotationError> {
    let mut out = Map::new();
    let ports: Vec<Value> = request.ports.iter().map(port_mapping).collect();
    if !ports.is_empty() {
        out.insert(PORT_MAPPINGS.to_owned(), Value::Array(ports));
    }
    let rates = request.bandwidth()?;
    let mut bandwidth = Map::new();
    for (direction, rate) in [("ingress", rates.ingress), ("egress", rates.egress)] {
        if let Some(rate) = rate {
            bandwidth.insert(format!("{direction}Rate"), Value::from(rate));
            bandwidth.insert(format!("{direction}Burst"), Value::from(BURST_BITS));
        }
    }
    if !bandwidth.is_empty() {
        out.insert("bandwidth", Value::Object(bandwidth));
    }
    let resolver = &request.resolver;
    if !resolver.nameservers.is_empty() {
        let dns = json!({
            "servers": resolver.nameservers, "searches": resolver.searches, "options": resolver.options,
        });
        out.insert("dns".to_owned(), dns);
    }
    let addresses = request.requested_addresses()?;
    if !addresses.is_empty() {
        out.insert("ips", Value::from(addresses));
    }
    Ok(out)
}

fn port_mapping(port: &PortMapping) -> Value {
    let protocol = if port.protocol.is_empty() { "TCP" } else { &port.protocol };
    let mut out = json!({
        "hostPort": port.host_port,
        "containerPort": port.container_port,
        "protocol": protocol.to_lowercase(),
    });
    if let Some(address) = port.host_address.filter(|it| !it.is_unspecified()) {
        out["hostIP"] = Value::from(address.to_string());
    }
    out
}

#[cfg(test)]
mod tests {
    use kactor_pod::pod_files::ResolvConf;

    use super::*;

    #[test]
    fn builds_args_by_capability() {
        assert_eq!(build(&PodNetworkRequest::default()), Ok(Map::new()));
        let port = |address: Option<&str>, protocol: &str| PortMapping {
            host_address: address.map(|it| it.parse().unwrap()),
            host_port: 8080,
            container_port: 80,
            protocol: protocol.to_owned(),
        };
        let request = PodNetworkRequest {
            ports: vec![port(None, ""), port(Some("192.0.2.1"), "UDP"), port(Some("0.0.0.0"), "")],
            resolver: ResolvConf {
                nameservers: vec!["10.96.0.10".to_owned()],
                searches: vec!["svc.cluster.local".to_owned()],
                options: vec!["ndots:5".to_owned()],
            },
            egress_bandwidth: Some("1M".to_owned()),
            addresses: Some("10.1.2.3/24".to_owned()),
            ..PodNetworkRequest::default()
        };
        let default_mapping = json!({ "hostPort": 8080, "containerPort": 80, "protocol": "tcp" });
        let expected = json!({
            "portMappings": [
                default_mapping,
                { "hostPort": 8080, "containerPort": 80, "protocol": "udp", "hostIP": "192.0.2.1" },
                default_mapping,
            ],
            "bandwidth": { "egressRate": 1_000_000, "egressBurst": 4_294_967_295_u64 },
            "dns": {
                "servers": ["10.96.0.10"], "searches": ["svc.cluster.local"], "options": ["ndots:5"],
            },
            "ips": ["10.1.2.3/24"],
        });
        assert_eq!(build(&request).map(Value::Object), Ok(expected));
        assert!(
            build(&PodNetworkRequest { egress_bandwidth: Some("1".to_owned()), ..request })
                .is_err()
        );
    }
}
