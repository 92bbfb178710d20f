//! Creates the objects that every cluster needs: namespaces, system PriorityClasses, local APIServices, the default API
//! Priority and Fairness configuration, default roles and bindings, `extension-apiserver-authentication`, and the
//! `kubernetes` Service.
//!
//! Bootstrap runs at every start, as the API's own user and through the normal pipeline. It is idempotent: existing
//! objects are kept, and what a newer release adds to a role or binding is merged in unless
//! `rbac.authorization.kubernetes.io/autoupdate` is "false". The roles are Kubernetes' own (data/NOTICE).
//! Aggregated roles are stored with their rules filled in, as Kubernetes' controller does, so that `admin` shows what
//! it grants.

use std::fmt::Display;

use futures::future::{BoxFuture, try_join_all};
use kactor_json::{Value, json};
use kactor_model::well_known::{CRON_TIME_ZONE_ANNOTATION, HOST_TIME_ZONE, SERVICE_NAME_LABEL};
use kactor_objects::kinds::api_service;
use kactor_objects::kinds::priority_class::SYSTEM_CLASSES;
use kactor_objects::status::{Status, StatusReason};
use kactor_objects::{json, meta};
use kactor_protocol::ids::TraceId;
use kactor_protocol::time::Deadline;
use kactor_rules::rbac::{RbacPolicy, RoleRef};

use crate::api::{Api, Endpoint};
use crate::client_cas;
use crate::flow_control::defaults as flow_control;
use crate::request::{Body, Caller, Operation, Options, Request, Resource, Response, User};

mod ingress_class;
mod service_addresses;
mod storage_class;

/// The default roles and bindings of Kubernetes, and those of controllers that only kactor has.
const ROLES: &[&str] = &[
    include_str!("../data/cluster-roles.json"),
    include_str!("../data/controller-roles.json"),
    include_str!("../data/namespace-roles.json"),
    include_str!("../data/kactor-roles.yaml"),
    include_str!("../data/local-provisioner-role.yaml"),
];
const BINDINGS: &[&str] = &[
    include_str!("../data/cluster-role-bindings.json"),
    include_str!("../data/controller-role-bindings.json"),
    include_str!("../data/namespace-role-bindings.json"),
    include_str!("../data/kactor-role-bindings.yaml"),
    include_str!("../data/local-provisioner-role-binding.yaml"),
];
pub const NAMESPACES: &[&str] = &["default", "kube-system", "kube-public", "kube-node-lease"];
const AUTOUPDATE: &str = "rbac.authorization.kubernetes.io/autoupdate";
/// Number of objects written concurrently, so that they share one fsync of the Raft log.
const CONCURRENT_WRITES_MAX: usize = 32;

impl Api {
    /// Calls `bootstrap_with_endpoints` for a cluster in which this is the only control host.
    pub async fn bootstrap(&self, deadline: Deadline) -> Result<(), Status> {
        self.bootstrap_with_endpoints(&[self.config().endpoint], deadline).await
    }

    /// Creates missing objects and updates outdated ones. The API is served at `endpoints`. Call it when this host is
    /// the leader, before `/readyz` returns 200. The `kubernetes` Service is created last, so its presence means that
    /// bootstrap is complete.
    pub fn bootstrap_with_endpoints<'a>(
        &'a self,
        endpoints: &'a [Endpoint],
        deadline: Deadline,
    ) -> BoxFuture<'a, Result<(), Status>> {
        // Boxing compiles the future once, here, instead of in each calling crate.
        Box::pin(self.ensure_default_objects(endpoints, deadline))
    }

    async fn ensure_default_objects(
        &self,
        endpoints: &[Endpoint],
        deadline: Deadline,
    ) -> Result<(), Status> {
        let namespaces = NAMESPACES.iter().copied().map(namespace);
        let base_objects = namespaces.chain(SYSTEM_CLASSES.iter().map(priority_class));
        let versions = self.built_in_versions();
        let api_services =
            versions.iter().map(|(group, version)| api_service::local_api_service(group, version));
        let flow_objects = flow_control::default_objects();
        self.ensure_objects(
            base_objects.chain(api_services).chain(flow_objects).collect(),
            deadline,
        )
        .await?;
        let mut roles = parse_object_lists(ROLES)?;
        fill_aggregated_rules(&mut roles);
        roles.extend(self.client_cas().as_ref().map(client_cas::config_map));
        self.ensure_objects(roles, deadline).await?;
        self.ensure_objects(parse_object_lists(BINDINGS)?, deadline).await?;
        if !self.is_envtest() {
            self.create_storage_classes(deadline).await?;
        }
        self.repair_ip_addresses(deadline).await?;
        self.publish_endpoints(endpoints, deadline).await
    }

    /// Sets the endpoints of the `kubernetes` Service. All use this host's API port.
    pub fn publish_endpoints(
        &self,
        endpoints: &[Endpoint],
        deadline: Deadline,
    ) -> BoxFuture<'_, Result<(), Status>> {
        Box::pin(self.ensure_objects(self.kubernetes_service(endpoints), deadline))
    }

    async fn ensure_objects(&self, objects: Vec<Value>, deadline: Deadline) -> Result<(), Status> {
        for chunk in objects.chunks(CONCURRENT_WRITES_MAX) {
            try_join_all(chunk.iter().map(|it| self.ensure_object(it, deadline))).await?;
        }
        Ok(())
    }

    async fn ensure_object(&self, desired: &Value, deadline: Deadline) -> Result<(), Status> {
        let resource = resource_of(desired)?;
        let named = resource.clone().named(meta::name(desired));
        let existing =
            match self.request_as_api_server(Operation::Get, &named, None, deadline).await {
                Ok(it) => it.object.to_json(),
                Err(status) if status.reason == StatusReason::NotFound => {
                    return match self
                        .request_as_api_server(
                            Operation::Create,
                            &resource,
                            Some(desired.clone()),
                            deadline,
                        )
                        .await
                    {
                        Err(status) if status.reason == StatusReason::AlreadyExists => Ok(()),
                        outcome => outcome.map(drop),
                    };
                }
                Err(status) => return Err(status),
            };
        let Some(repaired) = repair(&existing, desired) else {
            return Ok(());
        };
        self.request_as_api_server(Operation::Update, &named, Some(repaired), deadline)
            .await
            .map(drop)
    }

    async fn request_as_api_server(
        &self,
        operation: Operation,
        resource: &Resource,
        body: Option<Value>,
        deadline: Deadline,
    ) -> Result<Response, Status> {
        self.handle(Request {
            caller: Caller::internal(User::api_server(), "kactor-api", TraceId::NONE),
            resource: resource.clone(),
            operation,
            options: Options::default(),
            body: body.map(Body::Json),
            deadline,
        })
        .await
    }

    /// Returns the `kubernetes` Service with its EndpointSlice and Endpoints.
    fn kubernetes_service(&self, endpoints: &[Endpoint]) -> Vec<Value> {
        let local_endpoint = self.config().endpoint;
        let labels = json!({"component": "apiserver", "provider": "kubernetes"});
        let service = json!({
                "apiVersion": "v1", "kind": "Service",
                "metadata": {"name": "kubernetes", "namespace": "default", "labels": labels},
                "spec": {
                    "type": "ClusterIP",
                    "clusterIP": self.config().service_range.first().to_string(),
                    "ports": [{"name": "https", "port": 443, "protocol": "TCP", "targetPort": local_endpoint.port}],
                },
        });
        // Validation rejects loopback endpoints, and a host on loopback has no pods that could reach it anyway.
        // Endpoints with another port or IP family are skipped too, because an EndpointSlice has only one of each.
        let is_published = |it: &&Endpoint| {
            !it.address.is_loopback()
                && it.port == local_endpoint.port
                && it.address.is_ipv4() == local_endpoint.address.is_ipv4()
        };
        let mut addresses: Vec<String> =
            endpoints.iter().filter(is_published).map(|it| it.address.to_string()).collect();
        addresses.sort();
        addresses.dedup();
        if addresses.is_empty() {
            return vec![service];
        }
        let address_type = if local_endpoint.address.is_ipv4() { "IPv4" } else { "IPv6" };
        let ready = |it: &String| json!({"addresses": [it], "conditions": {"ready": true}});
        let ip = |it: &String| json!({ "ip": it });
        vec![
            service,
            json!({
                "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
                "metadata": {"name": "kubernetes", "namespace": "default",
                             "labels": {SERVICE_NAME_LABEL: "kubernetes"}},
                "addressType": address_type,
                "endpoints": addresses.iter().map(ready).collect::<Vec<_>>(),
                "ports": [{"name": "https", "port": local_endpoint.port, "protocol": "TCP"}],
            }),
            json!({
                "apiVersion": "v1", "kind": "Endpoints",
                "metadata": {"name": "kubernetes", "namespace": "default",
                             "labels": {"endpointslice.kubernetes.io/skip-mirror": "true"}},
                "subsets": [{
                    "addresses": addresses.iter().map(ip).collect::<Vec<_>>(),
                    "ports": [{"name": "https", "port": local_endpoint.port, "protocol": "TCP"}],
                }],
            }),
        ]
    }
}

/// An existing namespace is never repaired, so only a new cluster gets the annotation.
fn namespace(name: &str) -> Value {
    let mut namespace =
        json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}});
    if name == "kube-system" {
        namespace["metadata"]["annotations"] = json!({CRON_TIME_ZONE_ANNOTATION: HOST_TIME_ZONE});
    }
    namespace
}

fn priority_class((name, value, description): &(&str, i64, &str)) -> Value {
    json!({
        "apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass",
        "metadata": {"name": name}, "value": value, "description": description,
    })
}

fn resource_of(object: &Value) -> Result<Resource, Status> {
    let (api_version, kind) = (meta::api_version(object), meta::kind(object));
    let registry_entry = kactor_objects::registry()
        .by_api_version(api_version, kind)
        .ok_or_else(|| Status::internal(&format!("{api_version} {kind} is not registered")))?;
    let mut resource =
        Resource::new(registry_entry.group, registry_entry.version, registry_entry.resource);
    if registry_entry.is_namespaced() {
        resource.namespace = Some(meta::namespace(object).to_owned());
    }
    Ok(resource)
}

/// Returns the existing object with the missing parts added, or `None` if it is up to date.
fn repair(existing: &Value, desired: &Value) -> Option<Value> {
    let mut repaired = existing.clone();
    match meta::kind(desired) {
        "ClusterRole" | "Role" | "ClusterRoleBinding" | "RoleBinding" => {
            if meta::annotation(existing, AUTOUPDATE) == Some("false") {
                return None;
            }
            for path in ["metadata.labels", "metadata.annotations"] {
                for (key, value) in json::entries(desired, path) {
                    json::ensure_object(json::entry_mut(&mut repaired, path))
                        .insert(key.to_owned(), value.clone());
                }
            }
            for path in ["rules", "subjects"] {
                add_missing(&mut repaired, desired, path);
            }
            if let Some(rule) = desired.get("aggregationRule") {
                repaired["aggregationRule"] = rule.clone();
            }
        }
        "EndpointSlice" => {
            for path in ["endpoints", "ports"] {
                json::copy(&mut repaired, desired, path);
            }
            // The stored object also has defaulted fields, so compare only the desired fields.
            let is_up_to_date = |path: &str| {
                let (actual, expected) = (json::list(existing, path), json::list(desired, path));
                actual.len() == expected.len()
                    && actual
                        .iter()
                        .zip(expected)
                        .all(|(actual, expected)| is_superset(actual, expected))
            };
            if is_up_to_date("endpoints") && is_up_to_date("ports") {
                return None;
            }
        }
        "Endpoints" => json::copy(&mut repaired, desired, "subsets"),
        "FlowSchema" | "PriorityLevelConfiguration" => flow_control::repair(&mut repaired, desired),
        "ConfigMap" => json::copy(&mut repaired, desired, "data"),
        "Service" => {
            let port = json::list(desired, "spec.ports").first()?.get("targetPort")?.clone();
            json::each_mut(&mut repaired, "spec.ports")
                .take(1)
                .for_each(|it| it["targetPort"] = port.clone());
        }
        _ => return None,
    }
    (repaired != *existing).then_some(repaired)
}

/// Whether `actual` is a superset of `expected`.
fn is_superset(actual: &Value, expected: &Value) -> bool {
    match (actual, expected) {
        (Value::Object(actual), Value::Object(expected)) => expected
            .iter()
            .all(|(key, value)| actual.get(key).is_some_and(|it| is_superset(it, value))),
        _ => actual == expected,
    }
}

fn add_missing(object: &mut Value, desired: &Value, path: &str) {
    let existing = json::list(object, path).to_vec();
    let missing: Vec<Value> = json::list(desired, path)
        .iter()
        .filter(|it| !existing.iter().any(|actual| is_superset(actual, it)))
        .cloned()
        .collect();
    if !missing.is_empty() {
        json::set(object, path, [existing, missing].concat());
    }
}

fn parse_object_lists(files: &[&str]) -> Result<Vec<Value>, Status> {
    let invalid =
        |error: &dyn Display| Status::internal(&format!("failed to parse a default role: {error}"));
    let mut objects = Vec::new();
    for text in files {
        // The large files are JSON, because parsing them as YAML takes as long as the rest of bootstrap.
        let mut list: Value = match text.starts_with('{') {
            true => serde_json::from_str(text).map_err(|it| invalid(&it))?,
            false => crate::yaml::parse_document(text).map_err(|it| invalid(&it))?,
        };
        objects.extend(json::each_mut(&mut list, "items").map(Value::take));
    }
    objects.iter_mut().for_each(json::prune_nulls);
    Ok(objects)
}

/// Fills in the rules of aggregated roles.
fn fill_aggregated_rules(roles: &mut [Value]) {
    let mut policy = RbacPolicy::default();
    for role in roles.iter().filter(|it| meta::kind(it) == "ClusterRole") {
        policy.set("clusterroles", "", meta::name(role), Some(role));
    }
    for role in roles.iter_mut().filter(|it| it.get("aggregationRule").is_some()) {
        let name = RoleRef::ClusterRole(meta::name(role).to_owned());
        let rules = policy.rules_of(&name).unwrap_or_default();
        role["rules"] = rules.iter().map(|it| json!(**it)).collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_all_default_roles_and_bindings() {
        let roles = parse_object_lists(ROLES).unwrap();
        let bindings = parse_object_lists(BINDINGS).unwrap();
        assert!(roles.len() > 70 && bindings.len() > 50, "{} {}", roles.len(), bindings.len());
        let mut roles = roles;
        fill_aggregated_rules(&mut roles);
        let admin = roles.iter().find(|it| meta::name(it) == "admin").unwrap();
        assert!(json::list(admin, "rules").len() > 10);
    }

    #[test]
    fn repair_keeps_user_added_rules() {
        let rule = |verb: &str| json!({"verbs": [verb], "apiGroups": [""], "resources": ["pods"]});
        let desired = json!({"kind": "ClusterRole", "metadata": {"name": "x"}, "rules": [rule("get"), rule("list")]});
        let mut existing = json!({"kind": "ClusterRole", "metadata": {"name": "x"}, "rules": [rule("get"), rule("delete")]});
        let repaired = repair(&existing, &desired).unwrap();
        assert_eq!(repaired["rules"], json!([rule("get"), rule("delete"), rule("list")]));
        assert_eq!(repair(&repaired, &desired), None, "repair is idempotent");
        existing["metadata"]["annotations"] = json!({AUTOUPDATE: "false"});
        assert_eq!(repair(&existing, &desired), None);
    }
}
