//! Parses the `extenders` section of the scheduler configuration.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kactor_quantity::duration;
use serde::Deserialize;

use super::{BACKOFF_SECONDS_MAX, ReadFile};
use crate::extender_api::Extender;
use crate::plugin::arguments::ConfigFieldError;

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);
const TIMEOUT_MAX: Duration = Duration::from_secs(BACKOFF_SECONDS_MAX.unsigned_abs());

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct RawExtender {
    url_prefix: String,
    filter_verb: String,
    preempt_verb: String,
    prioritize_verb: String,
    weight: i64,
    bind_verb: String,
    #[serde(rename = "enableHTTPS")]
    enable_https: bool,
    tls_config: RawTlsConfig,
    http_timeout: String,
    node_cache_capable: bool,
    managed_resources: Vec<RawManagedResource>,
    ignorable: bool,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct RawTlsConfig {
    insecure: bool,
    server_name: String,
    cert_file: String,
    key_file: String,
    ca_file: String,
    cert_data: String,
    key_data: String,
    ca_data: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct RawManagedResource {
    name: String,
    #[serde(default)]
    ignored_by_scheduler: bool,
}

/// Returns the extenders, and the managed resources with `ignoredByScheduler` set.
pub(super) fn parse(
    raw: Vec<RawExtender>,
    read_file: ReadFile<'_>,
) -> Result<(Vec<Arc<Extender>>, BTreeSet<String>), ConfigFieldError> {
    let n_binders = raw.iter().filter(|it| !it.bind_verb.is_empty()).count();
    if n_binders > 1 {
        return Err(ConfigFieldError::new("extenders", "only one extender can implement bind"));
    }
    let (mut managed, mut ignored) = (BTreeSet::new(), BTreeSet::new());
    let mut extenders = Vec::new();
    for (index, it) in raw.into_iter().enumerate() {
        let path = format!("extenders[{index}]");
        for (index, resource) in it.managed_resources.iter().enumerate() {
            let (name, path) =
                (resource.name.clone(), format!("{path}.managedResources[{index}].name"));
            if !name.contains('/') || name.contains("kubernetes.io/") {
                let message = format!("{name:?} is an invalid extended resource name");
                return Err(ConfigFieldError::new(path, message));
            }
            if resource.ignored_by_scheduler {
                ignored.insert(name.clone());
            }
            if !managed.insert(name) {
                return Err(ConfigFieldError::new(
                    path,
                    "duplicate extender managed resource name",
                ));
            }
        }
        extenders.push(Arc::new(build_extender(it, read_file).map_err(|it| it.within(&path))?));
    }
    Ok((extenders, ignored))
}

fn build_extender(raw: RawExtender, read_file: ReadFile<'_>) -> Result<Extender, ConfigFieldError> {
    let url = raw.url_prefix.trim_end_matches('/').to_owned();
    let is_secure = url.starts_with("https://");
    if !is_secure && !url.starts_with("http://") {
        let message = format!("{url:?} does not start with http:// or https://");
        return Err(ConfigFieldError::new("urlPrefix", message));
    }
    if raw.enable_https && !is_secure {
        return Err(ConfigFieldError::new(
            "enableHTTPS",
            "requires a urlPrefix that starts with https://",
        ));
    }
    if !raw.prioritize_verb.is_empty() && raw.weight <= 0 {
        return Err(ConfigFieldError::new("weight", "must have a positive weight applied to it"));
    }
    let timeout = match raw.http_timeout.as_str() {
        "" | "0" => DEFAULT_TIMEOUT,
        text => duration::parse(text).map(|it| it.min(TIMEOUT_MAX)).ok_or_else(|| {
            ConfigFieldError::new(
                "httpTimeout",
                format!("invalid duration {text:?}: expected a value such as 5s or 100ms"),
            )
        })?,
    };
    Ok(Extender {
        ca_bundle: read_ca_bundle(&raw.tls_config, read_file)
            .map_err(|it| it.within("tlsConfig"))?,
        url,
        filter: raw.filter_verb,
        prioritize: raw.prioritize_verb,
        preempt: raw.preempt_verb,
        bind: raw.bind_verb,
        weight: raw.weight,
        timeout: if timeout.is_zero() { DEFAULT_TIMEOUT } else { timeout },
        knows_nodes: raw.node_cache_capable,
        is_ignorable: raw.ignorable,
        resources: raw.managed_resources.into_iter().map(|it| it.name).collect(),
    })
}

/// Returns the extender's CA bundle as PEM. Client certificates are not supported.
fn read_ca_bundle(
    raw: &RawTlsConfig,
    read_file: ReadFile<'_>,
) -> Result<Vec<u8>, ConfigFieldError> {
    for (field, is_set) in [
        ("insecure", raw.insecure),
        ("serverName", !raw.server_name.is_empty()),
        ("certFile", !raw.cert_file.is_empty()),
        ("certData", !raw.cert_data.is_empty()),
        ("keyFile", !raw.key_file.is_empty()),
        ("keyData", !raw.key_data.is_empty()),
    ] {
        if is_set {
            return Err(ConfigFieldError::new(
                field,
                "is not supported; only caFile and caData are supported",
            ));
        }
    }
    if !raw.ca_data.is_empty() {
        let decoded = STANDARD.decode(&raw.ca_data);
        return decoded
            .map_err(|it| ConfigFieldError::new("caData", format!("invalid base64: {it}")));
    }
    match raw.ca_file.as_str() {
        "" => Ok(Vec::new()),
        name => read_file(name)
            .map(String::into_bytes)
            .map_err(|it| ConfigFieldError::new("caFile", it)),
    }
}
