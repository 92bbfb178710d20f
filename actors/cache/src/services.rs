//! Projections of Service, EndpointSlice and Endpoints.

use std::sync::Arc;

use serde_json::Value;

use crate::json;
use crate::meta::{Labels, Meta};
use crate::selector::Selector;
use crate::table::{Projected, Table};

/// A `targetPort`: a number, or the name of a container port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TargetPort {
    Number(i64),
    Name(String),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServicePort {
    pub name: String,
    pub port: i64,
    pub target: TargetPort,
    pub protocol: String,
    pub app_protocol: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Service {
    pub meta: Arc<Meta>,
    /// `None` if the Service has no selector, so its endpoints are managed externally.
    pub selector: Option<Selector>,
    /// `spec.type`
    pub kind: String,
    pub cluster_ip: String,
    pub ip_families: Vec<String>,
    pub ports: Vec<ServicePort>,
    /// `spec.publishNotReadyAddresses`
    pub publishes_not_ready: bool,
    /// `spec.trafficDistribution`; empty if unset.
    pub traffic_distribution: String,
    /// `spec.loadBalancerClass`; empty selects the built-in load balancer.
    pub load_balancer_class: String,
    /// The requested `spec.loadBalancerIP`; empty if unset.
    pub load_balancer_ip: String,
    /// `spec.externalIPs`
    pub external_ips: Vec<String>,
    /// Whether `externalTrafficPolicy` is `Local`.
    pub is_external_local: bool,
    /// The raw `status.loadBalancer.ingress`, for comparison with the desired value.
    pub ingress: Vec<Value>,
}

impl Service {
    pub fn parse(meta: Arc<Meta>, body: &Value) -> Self {
        let selector: Labels = json::text_map(body, "/spec/selector");
        let is_headless = json::text(body, "/spec/clusterIP") == "None";
        Self {
            meta,
            selector: (!selector.is_empty()).then(|| Selector::from_map(selector)),
            kind: json::opt_text(body, "/spec/type").unwrap_or("ClusterIP").to_owned(),
            cluster_ip: if is_headless { "None" } else { json::text(body, "/spec/clusterIP") }
                .to_owned(),
            ip_families: json::texts(body, "/spec/ipFamilies"),
            ports: json::list(body, "/spec/ports").iter().map(parse_service_port).collect(),
            publishes_not_ready: json::is_true(body, "/spec/publishNotReadyAddresses"),
            traffic_distribution: json::text(body, "/spec/trafficDistribution").to_owned(),
            load_balancer_class: json::text(body, "/spec/loadBalancerClass").to_owned(),
            load_balancer_ip: json::text(body, "/spec/loadBalancerIP").to_owned(),
            external_ips: json::texts(body, "/spec/externalIPs"),
            is_external_local: json::text(body, "/spec/externalTrafficPolicy") == "Local",
            ingress: json::list(body, "/status/loadBalancer/ingress").to_vec(),
        }
    }

    pub fn is_headless(&self) -> bool {
        self.cluster_ip == "None"
    }
}

fn parse_service_port(entry: &Value) -> ServicePort {
    let port = json::int(entry, "/port").unwrap_or(0);
    let target = match entry.get("targetPort") {
        Some(Value::Number(number)) => TargetPort::Number(number.as_i64().unwrap_or(port)),
        Some(Value::String(name)) if !name.is_empty() => TargetPort::Name(name.clone()),
        _ => TargetPort::Number(port),
    };
    // Some clients store an unset `targetPort` as 0.
    let target = if target == TargetPort::Number(0) { TargetPort::Number(port) } else { target };
    ServicePort {
        name: json::text(entry, "/name").to_owned(),
        port,
        target,
        protocol: json::opt_text(entry, "/protocol").unwrap_or("TCP").to_owned(),
        app_protocol: json::opt_text(entry, "/appProtocol").map(str::to_owned),
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndpointSlice {
    pub meta: Arc<Meta>,
    pub address_type: String,
    /// The raw endpoints and ports, for comparison with the desired ones.
    pub endpoints: Vec<Value>,
    pub ports: Value,
}

impl EndpointSlice {
    pub fn parse(meta: Arc<Meta>, body: &Value) -> Self {
        Self {
            meta,
            address_type: json::text(body, "/addressType").to_owned(),
            endpoints: json::list(body, "/endpoints").to_vec(),
            ports: body.get("ports").cloned().unwrap_or_default(),
        }
    }

    /// The name of the Service that the slice belongs to.
    pub fn service(&self) -> Option<&str> {
        let name = self.meta.labels.get("kubernetes.io/service-name").map(String::as_str);
        name.filter(|it| !it.is_empty())
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoints {
    pub meta: Arc<Meta>,
    /// The raw subsets, for comparison with the desired ones.
    pub subsets: Value,
}

impl Endpoints {
    pub fn parse(meta: Arc<Meta>, body: &Value) -> Self {
        Self { meta, subsets: body.get("subsets").cloned().unwrap_or_default() }
    }
}

impl Projected for Service {
    fn meta(&self) -> &Arc<Meta> {
        &self.meta
    }

    /// Every selected pod has all of the selector's label values, so it is enough to index the Service by one of them.
    fn uses(&self) -> Vec<&str> {
        let values = self.selector.iter().flat_map(|it| it.equalities().values());
        values.take(1).map(String::as_str).collect()
    }
}

impl Table<Service> {
    /// Returns the Services that select the pod, sorted by name.
    pub fn selecting<'a>(&'a self, pod: &'a Meta) -> Vec<&'a Arc<Service>> {
        let candidates = pod.labels.values().flat_map(|it| self.referring_to(pod.namespace(), it));
        let mut services: Vec<_> = candidates
            .filter(|it| it.selector.as_ref().is_some_and(|it| it.matches(&pod.labels)))
            .collect();
        services.sort_by_key(|it| it.meta.name());
        services.dedup_by_key(|it| it.meta.name());
        services
    }
}

/// Indexed by Service name, for `Table::referring_to`.
impl Projected for EndpointSlice {
    fn meta(&self) -> &Arc<Meta> {
        &self.meta
    }

    fn uses(&self) -> Vec<&str> {
        self.service().into_iter().collect()
    }
}

impl Projected for Endpoints {
    fn meta(&self) -> &Arc<Meta> {
        &self.meta
    }
}

#[cfg(test)]
mod tests {
    use crate::fixture::{self, key_of};

    #[test]
    fn selecting_returns_each_matching_service_once() {
        let fixture = fixture::parse(
            r#"svc/web .spec.selector={"app":"web"}
            svc/both .spec.selector={"app":"web","tier":"web"}
            svc/other-label .spec.selector={"name":"web"}
            svc/more .spec.selector={"app":"web","zone":"a"}
            svc/none .spec.selector={}
            pod/p .metadata.labels={"app":"web","tier":"web"}"#,
        );
        let cache = fixture.cache();
        let services = cache.services().selecting(cache.meta(&key_of("pod/p")).unwrap());
        assert_eq!(services.iter().map(|it| it.meta.name()).collect::<Vec<_>>(), ["both", "web"]);
    }

    #[test]
    fn empty_service_name_label_means_no_service() {
        for (name, expected) in [("", None), ("web", Some("web"))] {
            let labels = format!(r#"{{"kubernetes.io/service-name":"{name}"}}"#);
            let fixture = fixture::parse(&format!("slice/a .metadata.labels={labels}"));
            let slice = fixture.cache().endpoint_slices().get(&key_of("slice/a")).unwrap();
            assert_eq!(slice.service(), expected);
        }
    }
}
