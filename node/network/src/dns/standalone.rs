//! A cluster DNS server that runs in a separate process from the node's network. It gets its zone as a `ZoneSnapshot`
//! and `ZoneChange`s, and uses sockets that can be handed over to another process.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, TcpListener, UdpSocket};
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;

use kactor_json::Value;
use kactor_runtime::env::Env;
use nix::sys::socket::{
    AddressFamily, Backlog, SockFlag, SockType, SockaddrIn, bind, listen, setsockopt, socket,
    sockopt,
};
use parking_lot::Mutex;
use serde_json::value::RawValue;

use super::failed_lookups::FailedLookups;
use super::source_objects::{ZoneChange, ZoneObjectKind, ZoneSettings, ZoneSnapshot};
use super::zone::{ClusterDomainError, DNS_INDEX, DnsZone};
use super::{DNS_PORT, DnsListenError, DnsServer, DnsSockets, LISTEN_PORT};
use crate::cache::NetworkCache;
use crate::cidr::Cidr;

#[derive(Debug, thiserror::Error)]
pub enum ZoneSettingsError {
    #[error("invalid Service CIDR {cidr:?}")]
    ServiceCidr { cidr: String },
    #[error("invalid cluster domain {domain:?}: {reason}")]
    Domain { domain: String, reason: ClusterDomainError },
}

/// A DNS server's state, and the objects that it was built from.
pub struct StandaloneDns {
    server: DnsServer,
    address: Ipv4Addr,
    zone: ZoneSnapshot,
}

impl StandaloneDns {
    pub fn new(
        env: &Env,
        zone: ZoneSnapshot,
        failed_lookups: Arc<Mutex<FailedLookups>>,
    ) -> Result<Self, ZoneSettingsError> {
        let ZoneSettings { domain, service_cidr, service_cidr6 } = &zone.settings;
        let invalid_cidr = |cidr: &String| ZoneSettingsError::ServiceCidr { cidr: cidr.clone() };
        let parse_cidr = |text: &String| text.parse::<Cidr>().map_err(|_| invalid_cidr(text));
        let cidr = parse_cidr(service_cidr)?;
        let cidr6 = service_cidr6.as_ref().map(parse_cidr).transpose()?;
        let address = *listen_address(&zone.settings)?.ip();
        let dns_zone = DnsZone::new(domain, cidr)
            .map_err(|reason| ZoneSettingsError::Domain { domain: domain.clone(), reason })?;
        let server = DnsServer {
            env: env.clone(),
            zone: Arc::new(dns_zone.with_ipv6(cidr6)),
            cache: Arc::new(Mutex::new(build_cache(&zone))),
            resolvers: Arc::default(),
            own_address: SocketAddr::from((address, DNS_PORT)),
            upstreams: Arc::default(),
            failed_lookups,
        };
        let dns = Self { server, address, zone };
        dns.reload_resolv_conf();
        Ok(dns)
    }

    /// The server shares this value's state, so it sees later changes.
    pub fn server(&self) -> &DnsServer {
        &self.server
    }

    pub fn zone(&self) -> &ZoneSnapshot {
        &self.zone
    }

    pub fn listen_address(&self) -> SocketAddrV4 {
        SocketAddrV4::new(self.address, LISTEN_PORT)
    }

    /// Replaces all objects at once.
    ///
    /// # Panics
    /// Panics if the zone's settings differ from the current settings, because such a change needs a new server.
    pub fn replace(&mut self, zone: ZoneSnapshot) {
        assert_eq!(zone.settings, self.zone.settings);
        let mut cache = build_cache(&zone);
        std::mem::swap(&mut *self.server.cache(), &mut cache);
        self.zone = zone;
    }

    pub fn apply_changes(&mut self, changes: Vec<ZoneChange>) {
        for change in changes {
            put(&mut self.server.cache(), change.kind, &change.key, change.object.as_deref());
            self.zone.apply_change(change);
        }
    }

    /// Call it periodically, since DHCP and VPN clients rewrite the host's `resolv.conf`.
    pub fn reload_resolv_conf(&self) {
        self.server.reload_host_resolvers();
    }
}

/// The address on which the server of such a zone listens.
pub fn listen_address(settings: &ZoneSettings) -> Result<SocketAddrV4, ZoneSettingsError> {
    let cidr = &settings.service_cidr;
    let address = cidr.parse::<Cidr>().ok().and_then(|it| it.ipv4_address_at(DNS_INDEX));
    let address = address.ok_or_else(|| ZoneSettingsError::ServiceCidr { cidr: cidr.clone() })?;
    Ok(SocketAddrV4::new(address, LISTEN_PORT))
}

fn build_cache(zone: &ZoneSnapshot) -> NetworkCache {
    let is_dual_stack = zone.settings.service_cidr6.is_some();
    let mut cache =
        if is_dual_stack { NetworkCache::dual_stack() } else { NetworkCache::default() };
    for kind in ZoneObjectKind::ALL {
        for (key, object) in zone.objects.get(&kind).into_iter().flatten() {
            put(&mut cache, kind, key, Some(object));
        }
        cache.finish_relist(kind.watch_kind());
    }
    cache
}

fn put(cache: &mut NetworkCache, kind: ZoneObjectKind, key: &str, object: Option<&RawValue>) {
    let (namespace, name) = key.split_once('/').unwrap_or(("", key));
    let object: Option<Value> = object.and_then(|it| serde_json::from_str(it.get()).ok());
    let name = (namespace.to_owned(), name.to_owned());
    if let Err(error) = cache.apply_change(kind.watch_kind(), name, object.as_ref()) {
        let reason = error.to_string();
        tracing::warn!(?kind, reason, "ignoring an object that failed to parse");
    }
}

/// The server's sockets, independent of any event loop.
#[derive(Debug)]
pub struct SharedDnsSockets {
    pub udp: UdpSocket,
    pub tcp: TcpListener,
}

impl SharedDnsSockets {
    /// Binds even if the host does not have the address yet, as after a reboot.
    pub fn bind(address: SocketAddrV4) -> Result<Self, DnsListenError> {
        let open = |kind: SockType| -> nix::Result<OwnedFd> {
            let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
            let fd = socket(AddressFamily::Inet, kind, flags, None)?;
            setsockopt(&fd, sockopt::IpFreebind, &true)?;
            // For UDP, this option would let two servers share the port.
            setsockopt(&fd, sockopt::ReuseAddr, &(kind == SockType::Stream))?;
            bind(fd.as_raw_fd(), &SockaddrIn::from(address))?;
            if kind == SockType::Stream {
                listen(&fd, Backlog::MAXCONN)?;
            }
            Ok(fd)
        };
        let open = |kind| {
            open(kind).map_err(|it| DnsListenError { address: address.into(), source: it.into() })
        };
        Ok(Self { udp: open(SockType::Datagram)?.into(), tcp: open(SockType::Stream)?.into() })
    }

    pub fn try_clone(&self) -> io::Result<Self> {
        Ok(Self { udp: self.udp.try_clone()?, tcp: self.tcp.try_clone()? })
    }

    /// Registers the sockets with the calling executor's event loop.
    pub fn register(self) -> io::Result<DnsSockets> {
        Ok(DnsSockets {
            udp: tokio::net::UdpSocket::from_std(self.udp)?,
            tcp: tokio::net::TcpListener::from_std(self.tcp)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use hickory_proto::rr::{Name, RecordType};
    use kactor_json::json;
    use kactor_protocol::node::{NAMESERVERS_ANNOTATION, NodeWatchKind};
    use kactor_runtime::env::HostRuntime;

    use super::*;
    use crate::dns::source_objects::{ZoneTracker, ZoneUpdate};
    use crate::dns::zone::ZoneLookup;

    /// Parses one of Kubernetes' samples, in which every field is set, with valid values for its placeholders.
    fn full_sample(text: &str, cluster_ip: &str) -> Value {
        let values = [
            ("clusterIPValue", cluster_ip),
            ("clusterIPsValue", cluster_ip),
            ("externalIPsValue", "192.0.2.2"),
            ("ipValue", "192.0.2.3"),
            ("addressesValue", "10.244.0.4"),
            ("addressTypeValue", "IPv4"),
            ("protocolValue", "UDP"),
            ("hostnameValue", "host"),
            ("nameValue", "sql"),
            ("labelsKey", "kubernetes.io/service-name"),
            ("labelsValue", "headless"),
        ];
        values
            .iter()
            .fold(text.to_owned(), |text, (old, new)| text.replace(old, new))
            .parse()
            .unwrap()
    }

    fn objects() -> Vec<(NodeWatchKind, &'static str, Value)> {
        let ports = json!([{"name": "sql", "protocol": "UDP", "port": 5432, "targetPort": 1}]);
        let slice = |service: &str| {
            json!({
                "metadata": {"labels": {"kubernetes.io/service-name": service, "a": "b"}},
                "addressType": "IPv4", "ports": ports,
                "endpoints": [
                    {"addresses": ["10.244.0.2"], "hostname": "db-0", "nodeName": "n"},
                    {"addresses": ["10.244.0.3"], "conditions": {"ready": false}},
                ],
            })
        };
        let annotations = json!({NAMESERVERS_ANNOTATION: r#"{"corp.example": ["192.0.2.1:53"]}"#});
        let full_service = include_str!("../../../../wire/objects/testdata/core.v1.Service.json");
        let full_slice = include_str!(
            "../../../../wire/objects/testdata/discovery.k8s.io.v1.EndpointSlice.json"
        );
        let services = [
            ("shop/full", full_sample(full_service, "10.96.0.8")),
            ("shop/headless", full_sample(full_service, "None")),
            ("shop/web", json!({"spec": {"clusterIPs": ["10.96.0.7", "fd00::7"], "ports": ports}})),
            ("shop/db", json!({"spec": {"clusterIP": "None", "ports": ports}})),
            ("shop/all", json!({"spec": {"clusterIP": "None", "publishNotReadyAddresses": true}})),
            ("shop/far", json!({"spec": {"type": "ExternalName", "externalName": "example.com"}})),
            ("kube-system/kube-dns", json!({"metadata": {"annotations": annotations}})),
        ];
        let services = services.into_iter().map(|(key, it)| (NodeWatchKind::Services, key, it));
        let slices = [
            ("shop/db-1", slice("db")),
            ("shop/all-1", slice("all")),
            ("shop/headless-1", full_sample(full_slice, "")),
        ];
        services.chain(slices.map(|(key, it)| (NodeWatchKind::EndpointSlices, key, it))).collect()
    }

    #[test]
    fn saved_zone_gives_the_same_answers_as_the_full_objects() {
        let mut tracker = ZoneTracker::new(ZoneSettings {
            domain: "cluster.local".to_owned(),
            service_cidr: "10.96.0.0/16".to_owned(),
            service_cidr6: Some("fd00::/112".to_owned()),
        });
        let mut full = NetworkCache::dual_stack();
        for (watch_kind, key, object) in objects() {
            tracker.apply_change(watch_kind, key.to_owned(), Some(&object));
            let (namespace, name) = key.split_once('/').unwrap();
            full.apply_change(watch_kind, (namespace.into(), name.into()), Some(&object)).unwrap();
        }
        ZoneObjectKind::ALL.iter().for_each(|it| tracker.finish_relist(it.watch_kind()));
        let Some(ZoneUpdate::Replace(zone)) = tracker.take_update() else { panic!("no zone") };
        let zone = serde_json::from_str(&serde_json::to_string(&zone).unwrap()).unwrap();
        let runtime = HostRuntime::start();
        let mut dns = StandaloneDns::new(runtime.env(), zone, Arc::default()).unwrap();
        let server = dns.server().clone();
        let lookup = |cache: &NetworkCache, name: &str, record_type| {
            let name = Name::from_ascii(format!("{name}.shop.svc.cluster.local.")).unwrap();
            server.zone.lookup(cache, &name, record_type)
        };
        let names = ["web", "db", "db-0.db", "_sql._udp.db", "_sql._udp.web", "all", "far"];
        let samples = ["full", "_sql._udp.full", "headless", "host.headless", "_sql._udp.headless"];
        for name in names.into_iter().chain(samples) {
            for record_type in [RecordType::A, RecordType::AAAA, RecordType::SRV] {
                let expected = lookup(&full, name, record_type);
                assert_ne!(expected, ZoneLookup::NxDomain, "{name}");
                assert_eq!(lookup(&server.cache(), name, record_type), expected, "{name}");
            }
        }
        assert_eq!(server.cache().forwarders(), full.forwarders());
        assert!(server.cache().is_synced());

        tracker.apply_change(NodeWatchKind::Services, "shop/web".to_owned(), None);
        let Some(ZoneUpdate::Changes(changes)) = tracker.take_update() else { panic!("no change") };
        dns.apply_changes(changes);
        assert_eq!(lookup(&server.cache(), "web", RecordType::A), ZoneLookup::NxDomain);
        assert!(!dns.zone().objects[&ZoneObjectKind::Service].contains_key("shop/web"));
    }
}
