//! Pod spec defaults. `default_spec` applies to both templates and pods; `default_pod` adds the defaults that apply
//! only to pods.

use kactor_json::{Map, Value, json};

use crate::json;
use crate::kinds::persistent_volume_claim;
use crate::kinds::pod::{image_reference, ratcheted_defaults};
use crate::kinds::quantities::canonicalize_quantities;
use crate::quantity;

pub(super) const CONTAINER_LISTS: [&str; 3] =
    ["initContainers", "containers", "ephemeralContainers"];
const DEFAULT_FILE_MODE: i64 = 0o644;
const DEFAULT_TOKEN_EXPIRATION_SECONDS: i64 = 3600;

pub(super) fn default_pod(pod: &mut Value) {
    if let Some(status) = json::find_mut(pod, "status") {
        sync_pod_ips(status);
    }
    let Some(spec_value) = json::find_mut(pod, "spec") else {
        return;
    };
    default_spec(spec_value);
    for list in ["containers", "initContainers"] {
        for container in json::each_mut(spec_value, list) {
            default_requests_from_limits(container);
        }
    }
    if json::get(spec_value, "enableServiceLinks").is_null() {
        json::set(spec_value, "enableServiceLinks", true);
    }
    // A negative grace period becomes one second, but only in pods; a template keeps the value as written.
    if let Some(..0) = json::integer(spec_value, "terminationGracePeriodSeconds") {
        json::set(spec_value, "terminationGracePeriodSeconds", 1);
    }
    if json::is_true(spec_value, "hostNetwork") {
        for list in ["containers", "initContainers"] {
            json::each_mut(spec_value, list).for_each(default_host_ports);
        }
    }
}

/// Keeps `podIP` and `podIPs` in sync. If they disagree, `podIP` wins, because older clients know only that field.
fn sync_pod_ips(status: &mut Value) {
    let first = json::list(status, "podIPs").first().map_or("", |it| json::text(it, "ip"));
    match (json::text(status, "podIP").to_owned(), first.to_owned()) {
        (ip, first) if ip == first => {}
        (ip, first) if ip.is_empty() => json::set(status, "podIP", first),
        (ip, _) => json::set(status, "podIPs", json!([{"ip": ip}])),
    }
}

/// Applies defaults to the spec of a pod or a template.
pub fn default_spec(spec: &mut Value) {
    default_stored_spec(spec);
    ratcheted_defaults::apply(spec);
}

/// Like `default_spec`, but without the defaults that older kactor releases did not write (`ratcheted_defaults`). Used
/// for a copy of a stored template, which must stay equal to that template.
pub(crate) fn default_stored_spec(spec: &mut Value) {
    json::default_if_empty(spec, "dnsPolicy", "ClusterFirst");
    json::default_if_empty(spec, "restartPolicy", "Always");
    json::default_if_empty(spec, "schedulerName", "default-scheduler");
    json::default_if_empty(spec, "terminationGracePeriodSeconds", 30);
    json::default_if_empty(spec, "securityContext", json!({}));
    sync_service_account_alias(spec);
    for list in CONTAINER_LISTS {
        for it in json::each_mut(spec, list) {
            default_container(it);
        }
    }
    for it in json::each_mut(spec, "volumes") {
        default_volume(it);
    }
    for list in ["overhead", "resources.requests", "resources.limits"] {
        if let Some(list) = json::find_mut(spec, list) {
            canonicalize_quantities(list);
        }
    }
}

/// `serviceAccount` is the deprecated alias of `serviceAccountName`; both are kept equal.
fn sync_service_account_alias(spec: &mut Value) {
    let name = match json::text(spec, "serviceAccountName") {
        "" => json::text(spec, "serviceAccount"),
        name => name,
    };
    if !name.is_empty() {
        let name = name.to_owned();
        json::set(spec, "serviceAccountName", name.as_str());
        json::set(spec, "serviceAccount", name);
    }
}

fn default_container(container: &mut Value) {
    default_pull_policy(container, "imagePullPolicy", "image");
    json::default_if_empty(container, "terminationMessagePath", "/dev/termination-log");
    json::default_if_empty(container, "terminationMessagePolicy", "File");
    json::default_if_empty(container, "resources", json!({}));
    for port in json::each_mut(container, "ports") {
        json::default_if_empty(port, "protocol", "TCP");
    }
    for list in ["resources.requests", "resources.limits"] {
        if let Some(list) = json::find_mut(container, list) {
            canonicalize_quantities(list);
        }
    }
    for it in ["livenessProbe", "readinessProbe", "startupProbe"] {
        if let Some(it) = json::find_mut(container, it) {
            default_probe(it);
        }
    }
    for it in ["lifecycle.postStart.httpGet", "lifecycle.preStop.httpGet"] {
        if let Some(it) = json::find_mut(container, it) {
            default_http_get(it);
        }
    }
    for variable in json::each_mut(container, "env") {
        if let Some(it) = json::find_mut(variable, "valueFrom.fieldRef") {
            json::default_if_empty(it, "apiVersion", "v1");
        }
        if let Some(it) = json::find_mut(variable, "valueFrom.resourceFieldRef") {
            default_resource_field_ref(it);
        }
    }
}

fn default_host_ports(container: &mut Value) {
    for port in json::each_mut(container, "ports") {
        if json::integer(port, "hostPort").unwrap_or(0) == 0 {
            let number = json::get(port, "containerPort").clone();
            json::set(port, "hostPort", number);
        }
    }
}

fn default_probe(probe: &mut Value) {
    for (field, value) in [
        ("timeoutSeconds", 1),
        ("periodSeconds", 10),
        ("successThreshold", 1),
        ("failureThreshold", 3),
    ] {
        if json::integer(probe, field).unwrap_or(0) == 0 {
            json::set(probe, field, value);
        }
    }
    if let Some(it) = json::find_mut(probe, "httpGet") {
        default_http_get(it);
    }
    if let Some(it) = json::find_mut(probe, "grpc")
        && json::get(it, "service").is_null()
    {
        json::set(it, "service", "");
    }
}

fn default_http_get(action: &mut Value) {
    json::default_if_empty(action, "path", "/");
    json::default_if_empty(action, "scheme", "HTTP");
}

fn default_resource_field_ref(field: &mut Value) {
    let divisor = json::get(field, "divisor");
    if divisor.is_null() {
        json::set(field, "divisor", "0");
    } else if let Ok(it) = quantity::from_json(divisor) {
        json::set(field, "divisor", it.to_string());
    }
}

fn default_volume(volume: &mut Value) {
    let has_source = json::entries(volume, "").any(|(key, _)| key != "name");
    if !has_source {
        json::set(volume, "emptyDir", json!({}));
    }
    for source in ["secret", "configMap", "downwardAPI", "projected"] {
        if let Some(it) = json::find_mut(volume, source)
            && json::get(it, "defaultMode").is_null()
        {
            json::set(it, "defaultMode", DEFAULT_FILE_MODE);
        }
    }
    if let Some(it) = json::find_mut(volume, "hostPath")
        && json::get(it, "type").is_null()
    {
        json::set(it, "type", "");
    }
    if let Some(it) = json::find_mut(volume, "emptyDir.sizeLimit") {
        canonicalize(it);
    }
    if let Some(it) = json::find_mut(volume, "downwardAPI") {
        default_downward_api_items(it);
    }
    if let Some(it) = json::find_mut(volume, "ephemeral.volumeClaimTemplate.spec") {
        persistent_volume_claim::default_spec(it);
    }
    for source in json::each_mut(volume, "projected.sources") {
        if let Some(it) = json::find_mut(source, "serviceAccountToken") {
            json::default_if_empty(it, "expirationSeconds", DEFAULT_TOKEN_EXPIRATION_SECONDS);
        }
        if let Some(it) = json::find_mut(source, "downwardAPI") {
            default_downward_api_items(it);
        }
    }
    if let Some(it) = json::find_mut(volume, "image") {
        default_pull_policy(it, "pullPolicy", "reference");
    }
}

fn default_downward_api_items(source: &mut Value) {
    for item in json::each_mut(source, "items") {
        if let Some(it) = json::find_mut(item, "fieldRef") {
            json::default_if_empty(it, "apiVersion", "v1");
        }
        if let Some(it) = json::find_mut(item, "resourceFieldRef") {
            default_resource_field_ref(it);
        }
    }
}

/// Defaults a missing request to the limit. Only for pods; templates stay as written.
fn default_requests_from_limits(container: &mut Value) {
    let limits: Map = match json::get(container, "resources.limits") {
        Value::Object(it) => it.clone(),
        _ => return,
    };
    let requests = json::ensure_object(json::entry_mut(container, "resources.requests"));
    for (name, limit) in limits {
        requests.get_or_insert(&name, limit);
    }
    if requests.is_empty() {
        json::remove(container, "resources.requests");
    }
}

fn canonicalize(value: &mut Value) {
    if let Ok(quantity) = quantity::from_json(value) {
        *value = json!(quantity.to_string());
    }
}

fn default_pull_policy(parent: &mut Value, field: &str, image_field: &str) {
    if json::text(parent, field).is_empty() {
        let is_latest = image_reference::is_latest(json::text(parent, image_field));
        json::set(parent, field, if is_latest { "Always" } else { "IfNotPresent" });
    }
}
