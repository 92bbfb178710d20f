//! The settings for all routes, from the ConfigMap `kube-system/ingress-settings`.
//!
//! They are in the cluster rather than in flags, so that all hosts agree and a change needs no restart.

use kactor_cache::events::{EventSeverity, ObjectEvent};
use kactor_protocol::store::Key;

use super::tenancy::TenancySettings;
use crate::annotations::values::{self, ExpectedFormat, Parsed};
use crate::config::ProxySettings;
use crate::gateway_api::{AllowedPorts, PORTS_SETTING};
use crate::object_data::ReferencedData;
use crate::published_ports::{PUBLISHED_PORTS_CONFIG_MAP, PUBLISHED_PORTS_ENTRY, PublishedPorts};

#[derive(Debug, Default)]
pub(super) struct Settings {
    pub proxy: ProxySettings,
    /// The default of the `ssl-redirect` annotation.
    pub redirects_to_https: Option<bool>,
    pub tenancy: TenancySettings,
    pub problems: Vec<ObjectEvent>,
}

pub(super) fn key() -> Key {
    Key::new("", "configmaps", "kube-system", "ingress-settings").expect("the name is valid")
}

pub(super) fn published_ports_key() -> Key {
    Key::new("", "configmaps", "kube-system", PUBLISHED_PORTS_CONFIG_MAP)
        .expect("the name is valid")
}

pub(super) fn published_ports(data: Option<&ReferencedData>) -> PublishedPorts {
    let entry = data.and_then(|it| it.entries().get(PUBLISHED_PORTS_ENTRY));
    entry.map(|it| PublishedPorts::parse(it)).unwrap_or_default()
}

/// An invalid entry gets a warning, and is ignored unless it is a restriction. By default, forwarding headers and the
/// PROXY protocol are not accepted from any client.
pub(super) fn parse(data: Option<&ReferencedData>) -> Settings {
    let mut settings = Settings::default();
    for (name, value) in data.iter().flat_map(|it| it.entries()) {
        if let Err(expected) = settings.set(name, value.trim()) {
            let effect = TenancySettings::effect_of_invalid(name);
            let message = format!("the entry {name:?} {effect}: {expected}");
            settings.problems.push(ObjectEvent::new(
                &key(),
                EventSeverity::Warning,
                "InvalidSetting",
                message,
            ));
        }
    }
    settings
}

impl Settings {
    fn set(&mut self, name: &str, value: &str) -> Parsed<()> {
        if let Some(result) = self.tenancy.set(name, value) {
            return result;
        }
        let proxy = &mut self.proxy;
        match name {
            "trusted-proxies" => proxy.trusted_proxies = values::networks(value)?,
            "proxy-protocol-peers" => proxy.proxy_protocol_peers = values::networks(value)?,
            "access-log" => proxy.has_access_log = values::boolean(value)?,
            "proxy-body-size" => proxy.body_bytes_max = Some(values::size(value)?),
            "client-timeout" => proxy.client_timeout = Some(values::seconds(value)?),
            "backend-connections" => proxy.backend_connections_max = Some(values::number(value)?),
            "connections-per-client" => {
                proxy.connections_per_client_max = Some(values::number(value)?);
            }
            PORTS_SETTING => drop(AllowedPorts::parse(value)?),
            "ssl-redirect" => self.redirects_to_https = Some(values::boolean(value)?),
            _ => {
                return Err(ExpectedFormat("a key that the manual lists under Ingress, Settings"));
            }
        }
        Ok(())
    }
}
