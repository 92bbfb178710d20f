//! Warnings for Services, with the messages of upstream's pkg/api/service/warnings.go.

use kactor_json::Value;

use crate::field_error::FieldPath;
use crate::ip_warnings;
use crate::json;
use crate::meta;

pub(super) const TOPOLOGY_HINTS: &str = "service.kubernetes.io/topology-aware-hints";
pub(super) const TOPOLOGY_MODE: &str = "service.kubernetes.io/topology-mode";

pub(super) fn for_service(service: &Value, _: Option<&Value>) -> Vec<String> {
    let (spec, path) = (json::get(service, "spec"), FieldPath::new("spec"));
    let mut warnings = Vec::new();
    if meta::annotation(service, TOPOLOGY_HINTS).is_some() {
        warnings.push(format!(
            "annotation {TOPOLOGY_HINTS} is deprecated, please use {TOPOLOGY_MODE} instead"
        ));
    }
    let list_warnings = |field: &str,
                         check: fn(&FieldPath, &str) -> Option<String>|
     -> Vec<String> {
        let values = json::list(spec, field).iter().filter_map(Value::as_str).enumerate();
        values.filter_map(|(index, it)| check(&path.child(field).index(index), it.trim())).collect()
    };
    warnings.extend(list_warnings("clusterIPs", ip_warnings::for_ip));
    let is_external_name = json::text(spec, "type") == "ExternalName";
    let is_headless = json::text(spec, "clusterIP") == "None";
    let has_external_ips = !json::list(spec, "externalIPs").is_empty();
    let load_balancer_ip = json::text(spec, "loadBalancerIP");
    let mut warn_if =
        |condition: bool, message: &str| warnings.extend(condition.then(|| message.to_owned()));
    if is_headless {
        warn_if(
            !load_balancer_ip.is_empty(),
            "spec.loadBalancerIP is ignored for headless services",
        );
        warn_if(has_external_ips, "spec.externalIPs is ignored for headless services");
        let has_affinity = json::text(spec, "sessionAffinity") != "None";
        warn_if(has_affinity, "spec.SessionAffinity is ignored for headless services");
    }
    warn_if(
        has_external_ips && !is_headless && !is_external_name,
        "spec.externalIPs is deprecated and may no longer be implemented in some clusters",
    );
    warn_if(
        has_external_ips && is_external_name,
        "spec.externalIPs is ignored when spec.type is \"ExternalName\"",
    );
    warn_if(
        !json::text(spec, "externalName").is_empty() && !is_external_name,
        "spec.externalName is ignored when spec.type is not \"ExternalName\"",
    );
    warn_if(
        json::text(spec, "trafficDistribution") == "PreferClose",
        "spec.trafficDistribution: \"PreferClose\" is deprecated; use \"PreferSameZone\"",
    );
    warnings.extend(list_warnings("externalIPs", ip_warnings::for_ip));
    warnings.extend(ip_warnings::for_ip(&path.child("loadBalancerIP"), load_balancer_ip));
    warnings.extend(list_warnings("loadBalancerSourceRanges", ip_warnings::for_cidr));
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;
    use kactor_json::json;

    #[test]
    fn warns_about_fields_ignored_by_type() {
        let mut out = String::new();
        for spec in [
            json!({"type": "ClusterIP", "clusterIP": "10.96.0.1", "sessionAffinity": "ClientIP"}),
            json!({"type": "ClusterIP", "clusterIP": "None", "sessionAffinity": "None"}),
            json!({"type": "ClusterIP", "clusterIP": "None", "sessionAffinity": "ClientIP", "externalIPs": ["1.2.3.4"]}),
            json!({"type": "ClusterIP", "externalName": "a.b", "externalIPs": ["FD00::1"]}),
            json!({"type": "LoadBalancer", "loadBalancerSourceRanges": ["10.1.2.3/8"]}),
        ] {
            out += &format!("{spec}\n");
            let service = json!({"spec": spec});
            for_service(&service, None).iter().for_each(|it| out += &format!("  {it}\n"));
        }
        expect_test::expect![[r#"
            {"clusterIP":"10.96.0.1","sessionAffinity":"ClientIP","type":"ClusterIP"}
            {"clusterIP":"None","sessionAffinity":"None","type":"ClusterIP"}
            {"clusterIP":"None","externalIPs":["1.2.3.4"],"sessionAffinity":"ClientIP","type":"ClusterIP"}
              spec.externalIPs is ignored for headless services
              spec.SessionAffinity is ignored for headless services
            {"externalIPs":["FD00::1"],"externalName":"a.b","type":"ClusterIP"}
              spec.externalIPs is deprecated and may no longer be implemented in some clusters
              spec.externalName is ignored when spec.type is not "ExternalName"
              spec.externalIPs[0]: IPv6 address "FD00::1" should be in RFC 5952 canonical format ("fd00::1")
            {"loadBalancerSourceRanges":["10.1.2.3/8"],"type":"LoadBalancer"}
              spec.loadBalancerSourceRanges[0]: CIDR value "10.1.2.3/8" is ambiguous in this context (should be "10.0.0.0/8" or "10.1.2.3/32"?)
        "#]].assert_eq(&out);
    }
}
