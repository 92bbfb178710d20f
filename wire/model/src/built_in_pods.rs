//! The identities of cluster DNS and the Ingress proxy. Other clusters run them as pods, so NetworkPolicies select them
//! by a namespace and labels.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use kactor_json::{Value, json};
use kactor_protocol::policies::{
    CLUSTER_DNS_ADDRESS, INGRESS_PROXY_ADDRESS, NamedPort, ProxySource,
};

use crate::well_known::{CONTROL_PLANE_LABEL, INGRESS_NODE_LABEL, NAMESPACE_NAME_LABEL};
use crate::{Labels, names};

/// The namespace of cluster DNS. Its annotations set the identity of the proxy.
pub const SYSTEM_NAMESPACE: &str = "kube-system";
pub const PROXY_NAMESPACE_ANNOTATION: &str = "kactor.dev/ingress-namespace";
pub const PROXY_LABELS_ANNOTATION: &str = "kactor.dev/ingress-labels";
/// A kactor host whose Node has one of these labels may run the proxy.
pub const PROXY_NODE_LABELS: [&str; 2] = [CONTROL_PLANE_LABEL, INGRESS_NODE_LABEL];

const PROXY_NAMESPACE_DEFAULT: &str = "ingress-nginx";
const PROXY_LABELS_DEFAULT: &str = "app.kubernetes.io/name=ingress-nginx,\
    app.kubernetes.io/instance=ingress-nginx,app.kubernetes.io/part-of=ingress-nginx,\
    app.kubernetes.io/component=controller";

/// A part of kactor that policies treat as a pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BuiltInPod {
    pub namespace: String,
    pub labels: Labels,
    pub ports: Vec<NamedPort>,
    /// Represents it in the peer groups that nodes receive.
    pub placeholder: IpAddr,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ProxyIdentityError {
    #[error("the annotation {} of kube-system is not a namespace name", PROXY_NAMESPACE_ANNOTATION)]
    Namespace,
    #[error("the annotation {} of kube-system is not a list of KEY=VALUE", PROXY_LABELS_ANNOTATION)]
    Labels,
}

impl BuiltInPod {
    /// The label and the ports are those of CoreDNS's Deployment.
    pub fn cluster_dns() -> Self {
        let port = |name: &str, protocol: &str| NamedPort {
            name: name.to_owned(),
            protocol: protocol.to_owned(),
            port: 53,
        };
        Self {
            namespace: SYSTEM_NAMESPACE.to_owned(),
            labels: [("k8s-app".to_owned(), "kube-dns".to_owned())].into(),
            ports: vec![port("dns", "UDP"), port("dns-tcp", "TCP")],
            placeholder: CLUSTER_DNS_ADDRESS,
        }
    }

    /// `annotation` reads `SYSTEM_NAMESPACE`. After an error, no selector may match the proxy.
    pub fn ingress_proxy<'a>(
        annotation: impl Fn(&'static str) -> Option<&'a str>,
    ) -> Result<Self, ProxyIdentityError> {
        let namespace = annotation(PROXY_NAMESPACE_ANNOTATION).unwrap_or(PROXY_NAMESPACE_DEFAULT);
        if !names::dns1123_label(namespace).is_empty() {
            return Err(ProxyIdentityError::Namespace);
        }
        let parse = |entry: &str| {
            let (key, value) = entry.split_once('=')?;
            (names::qualified_name(key).is_empty() && names::label_value(value).is_empty())
                .then(|| (key.to_owned(), value.to_owned()))
        };
        let text = annotation(PROXY_LABELS_ANNOTATION).unwrap_or(PROXY_LABELS_DEFAULT);
        let labels: Option<Labels> =
            text.split(',').map(str::trim).filter(|it| !it.is_empty()).map(parse).collect();
        Ok(Self {
            namespace: namespace.to_owned(),
            labels: labels.ok_or(ProxyIdentityError::Labels)?,
            ports: Vec::new(),
            placeholder: INGRESS_PROXY_ADDRESS,
        })
    }

    /// The labels of its namespace while that does not exist.
    pub fn implied_namespace_labels(&self) -> Labels {
        [(NAMESPACE_NAME_LABEL.to_owned(), self.namespace.clone())].into()
    }

    /// Returns the fields of a Pod that policies read.
    pub fn to_pod(&self) -> Value {
        let port = |it: &NamedPort| json!({"name": it.name, "protocol": it.protocol, "containerPort": it.port});
        let ports: Vec<Value> = self.ports.iter().map(port).collect();
        json!({
            "metadata": {"namespace": self.namespace, "labels": self.labels},
            "spec": {"containers": [{"ports": ports}]},
        })
    }
}

/// Splits the value of `ROUTE_SOURCES_ANNOTATION`.
pub fn route_sources(annotation: Option<&str>) -> impl Iterator<Item = &str> {
    const ADDRESSES_MAX: usize = 16;
    annotation.unwrap_or_default().split_terminator(',').take(ADDRESSES_MAX)
}

/// Returns the addresses of a host's proxy in the family of `pod_cidr`.
///
/// The proxy has the network address. No version of kactor gives that to a pod, and unlike the gateway address, nothing
/// is masqueraded to it.
pub fn proxy_source<'a>(
    pod_cidr: &str,
    node_addresses: impl Iterator<Item = &'a str>,
) -> Option<ProxySource> {
    let (address, prefix_len) = pod_cidr.split_once('/')?;
    let prefix_len: u32 = prefix_len.parse().ok()?;
    let [address, gateway] = match address.parse::<IpAddr>().ok()? {
        IpAddr::V4(it) => {
            let network = it.to_bits() & !u32::MAX.checked_shr(prefix_len)?;
            [network, network | 1].map(|it| IpAddr::V4(Ipv4Addr::from_bits(it)))
        }
        IpAddr::V6(it) => {
            let network = it.to_bits() & !u128::MAX.checked_shr(prefix_len)?;
            [network, network | 1].map(|it| IpAddr::V6(Ipv6Addr::from_bits(it)))
        }
    };
    let others = node_addresses.filter_map(|it| it.parse::<IpAddr>().ok());
    let others = others.filter(|it| it.is_ipv4() == address.is_ipv4());
    Some(ProxySource { address, host_addresses: others.chain([gateway]).collect() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_annotation_gives_the_proxy_no_identity() {
        for (namespace, labels, expected) in [
            (None, None, Ok(("ingress-nginx", 4))),
            (Some("edge"), Some("app=traefik, tier="), Ok(("edge", 2))),
            (None, Some(""), Ok(("ingress-nginx", 0))),
            (Some(""), None, Err(ProxyIdentityError::Namespace)),
            (None, Some("app: traefik"), Err(ProxyIdentityError::Labels)),
            (None, Some("app!=traefik"), Err(ProxyIdentityError::Labels)),
        ] {
            let proxy = BuiltInPod::ingress_proxy(|it| {
                if it == PROXY_LABELS_ANNOTATION { labels } else { namespace }
            });
            assert_eq!(
                proxy.map(|it| (it.namespace, it.labels.len())),
                expected.map(|it| (it.0.to_owned(), it.1))
            );
        }
    }

    #[test]
    fn proxy_has_the_network_address() {
        for (cidr, expected) in [
            ("10.244.1.130/25", Some("10.244.1.128 [192.0.2.1, 10.244.1.129]")),
            ("fd00:1::/64", Some("fd00:1:: [2001:db8::1, fd00:1::1]")),
            ("10.244.1.0/32", None),
        ] {
            let source = proxy_source(cidr, ["192.0.2.1", "2001:db8::1"].into_iter());
            let text = source.map(|it| format!("{} {:?}", it.address, it.host_addresses));
            assert_eq!(text.as_deref(), expected);
        }
    }
}
