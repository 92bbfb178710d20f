//! The extenders of a configuration.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kactor_quantity::duration;
use serde::Deserialize;

use super::{ReadFile, SECONDS_MAX};
use crate::arguments::Fault;
use crate::extender::Extender;

const TIMEOUT: Duration = Duration::from_secs(5);
const TIMEOUT_MAX: Duration = Duration::from_secs(SECONDS_MAX.unsigned_abs());

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct ExtenderSaid {
    url_prefix: String,
    filter_verb: String,
    preempt_verb: String,
    prioritize_verb: String,
    weight: i64,
    bind_verb: String,
    #[serde(rename = "enableHTTPS")]
    enable_https: bool,
    tls_config: TlsSaid,
    http_timeout: String,
    node_cache_capable: bool,
    managed_resources: Vec<ResourceSaid>,
    ignorable: bool,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct TlsSaid {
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
struct ResourceSaid {
    name: String,
    #[serde(default)]
    ignored_by_scheduler: bool,
}

/// The extenders, and the resources whose room they look after alone.
pub(super) fn read(
    said: Vec<ExtenderSaid>,
    file: ReadFile<'_>,
) -> Result<(Vec<Arc<Extender>>, BTreeSet<String>), Fault> {
    let n_binders = said.iter().filter(|it| !it.bind_verb.is_empty()).count();
    if n_binders > 1 {
        return Err(Fault::new("extenders", "only one extender can implement bind"));
    }
    let (mut managed, mut ignored) = (BTreeSet::new(), BTreeSet::new());
    let mut extenders = Vec::new();
    for (at, it) in said.into_iter().enumerate() {
        let place = format!("extenders[{at}]");
        for (at, resource) in it.managed_resources.iter().enumerate() {
            let (name, place) =
                (resource.name.clone(), format!("{place}.managedResources[{at}].name"));
            if !name.contains('/') || name.contains("kubernetes.io/") {
                let why = format!("{name:?} is an invalid extended resource name");
                return Err(Fault::new(place, why));
            }
            if resource.ignored_by_scheduler {
                ignored.insert(name.clone());
            }
            if !managed.insert(name) {
                return Err(Fault::new(place, "duplicate extender managed resource name"));
            }
        }
        extenders.push(Arc::new(made(it, file).map_err(|it| it.within(&place))?));
    }
    Ok((extenders, ignored))
}

fn made(said: ExtenderSaid, file: ReadFile<'_>) -> Result<Extender, Fault> {
    let url = said.url_prefix.trim_end_matches('/').to_owned();
    let is_secure = url.starts_with("https://");
    if !is_secure && !url.starts_with("http://") {
        let why = format!("{url:?} does not begin with http:// or https://");
        return Err(Fault::new("urlPrefix", why));
    }
    if said.enable_https && !is_secure {
        return Err(Fault::new("enableHTTPS", "wants an urlPrefix that begins with https://"));
    }
    if !said.prioritize_verb.is_empty() && said.weight <= 0 {
        return Err(Fault::new("weight", "must have a positive weight applied to it"));
    }
    let timeout = match said.http_timeout.as_str() {
        "" | "0" => TIMEOUT,
        text => duration::read(text).map(|it| it.min(TIMEOUT_MAX)).ok_or_else(|| {
            Fault::new("httpTimeout", format!("{text:?} is no duration such as 5s or 100ms"))
        })?,
    };
    Ok(Extender {
        ca_bundle: authority(&said.tls_config, file).map_err(|it| it.within("tlsConfig"))?,
        url,
        filter: said.filter_verb,
        prioritize: said.prioritize_verb,
        preempt: said.preempt_verb,
        bind: said.bind_verb,
        weight: said.weight,
        timeout: if timeout.is_zero() { TIMEOUT } else { timeout },
        knows_nodes: said.node_cache_capable,
        is_ignorable: said.ignorable,
        resources: said.managed_resources.into_iter().map(|it| it.name).collect(),
    })
}

/// Who vouches for the extender, in PEM. It is not shown who we are.
fn authority(said: &TlsSaid, file: ReadFile<'_>) -> Result<Vec<u8>, Fault> {
    for (field, is_said) in [
        ("insecure", said.insecure),
        ("serverName", !said.server_name.is_empty()),
        ("certFile", !said.cert_file.is_empty()),
        ("certData", !said.cert_data.is_empty()),
        ("keyFile", !said.key_file.is_empty()),
        ("keyData", !said.key_data.is_empty()),
    ] {
        if is_said {
            return Err(Fault::new(field, "is not supported; caFile and caData are"));
        }
    }
    if !said.ca_data.is_empty() {
        let decoded = STANDARD.decode(&said.ca_data);
        return decoded.map_err(|it| Fault::new("caData", format!("is no base64: {it}")));
    }
    match said.ca_file.as_str() {
        "" => Ok(Vec::new()),
        name => file(name).map(String::into_bytes).map_err(|it| Fault::new("caFile", it)),
    }
}
