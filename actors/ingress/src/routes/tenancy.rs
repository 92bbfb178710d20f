//! What separates namespaces: who owns each host, which annotations are off, and where the proxy may connect.
//!
//! It is computed before any route, from the settings and the names in all objects. Building an object's routes then
//! only looks things up here.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use kactor_cache::events::{EventSeverity, ObjectEvent};
use kactor_cache::{ClusterCache, Object, ObjectChange};
use kactor_json::Value;
use kactor_model::json;
use kactor_protocol::store::Key;

use super::shared_backends::SharedBackends;
use super::{RoutingInputs, RoutingObjects, host_claims, ingresses, key_of, namespace};
use crate::annotations::values::{self, ExpectedFormat, Parsed};
use crate::annotations::{AnnotationProblem, AnnotationSwitch, IngressOptions, NGINX_PREFIX};
use crate::host_owners::{ClaimRecords, HostOwners, HostRules, Namespaces, is_record};
use crate::route_table::Route;
use crate::target_policy::{TargetPolicy, resolves_auth_url};
use crate::url_template;

mod changes;

/// On a Service: the namespaces that may name it in `auth-url`.
const AUTH_CLIENTS_ANNOTATION: &str = "kactor.dev/auth-clients";
pub(super) const AUTH_URL: &str = "/metadata/annotations/nginx.ingress.kubernetes.io~1auth-url";

/// The entries of `ingress-settings` that separate namespaces.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct TenancySettings {
    hosts: HostRules,
    switch: AnnotationSwitch,
    targets: TargetPolicy,
    shared_backends: SharedBackends,
    shared_auth_services: BTreeSet<Key>,
    default_certificate: Option<Key>,
}

impl TenancySettings {
    /// Returns `None` for the name of another setting. An invalid restriction fails closed.
    pub fn set(&mut self, name: &str, value: &str) -> Option<Parsed<()>> {
        Some(match name {
            "reserved-hosts" => self.hosts.set_reserved(value),
            "shared-hosts" => self.hosts.set_shared(value),
            "host-release-delay" => values::number(value).map(|it| {
                self.hosts.release_delay = Some(std::time::Duration::from_secs(it.into()));
            }),
            "disabled-annotations" => self.switch.disable_names(value),
            "annotations-risk-level" => self.switch.set_risk_level(value),
            "allowed-backend-networks" => {
                values::networks(value).map(|it| self.targets.allowed = it)
            }
            "denied-backend-networks" if value.is_empty() => Ok(()),
            "denied-backend-networks" => {
                let parsed = values::networks(value);
                let all = || values::networks("0.0.0.0/0,::/0").unwrap_or_default();
                self.targets.internal = parsed.as_ref().map_or_else(|_| all(), Vec::clone);
                parsed.map(drop)
            }
            "shared-backends" => SharedBackends::parse(value).map(|it| self.shared_backends = it),
            "shared-auth-services" => {
                let keys = value.split(',').map(|it| parse_key("services", it));
                keys.collect::<Parsed<BTreeSet<Key>>>().map(|it| self.shared_auth_services = it)
            }
            "default-certificate" => {
                parse_key("secrets", value).map(|it| self.default_certificate = Some(it))
            }
            _ => return None,
        })
    }

    /// Says what happens while the setting is invalid.
    pub fn effect_of_invalid(name: &str) -> &'static str {
        match name {
            "reserved-hosts" => "is invalid, so no namespace can claim a new host",
            "disabled-annotations" => {
                "is invalid, so all annotations of ingress controllers are switched off"
            }
            "annotations-risk-level" => "is invalid, so the level is Low",
            "denied-backend-networks" => {
                "is invalid, so all addresses outside the cluster are denied"
            }
            _ => "is ignored",
        }
    }
}

fn parse_key(resource: &str, text: &str) -> Parsed<Key> {
    let parts = text.trim().split_once('/').filter(|it| !it.0.is_empty() && !it.1.is_empty());
    let key = parts.and_then(|(namespace, name)| Key::new("", resource, namespace, name).ok());
    key.ok_or(ExpectedFormat("NAMESPACE/NAME"))
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Tenancy {
    pub owners: HostOwners,
    pub records: ClaimRecords,
    pub switch: AnnotationSwitch,
    pub targets: TargetPolicy,
    pub(super) shared_backends: SharedBackends,
    pub default_certificate: Option<Key>,
    /// The Services that every namespace may name in `auth-url`, because the administrator says so.
    shared_auth_services: BTreeSet<Key>,
    /// The Services in `auth-url`s that are public anyway: see `public_auth_services`.
    public_auth_services: BTreeSet<Key>,
}

impl Tenancy {
    pub(super) fn new(inputs: &RoutingInputs<'_>, settings: TenancySettings) -> Self {
        let TenancySettings {
            hosts,
            switch,
            mut targets,
            mut shared_backends,
            shared_auth_services,
            default_certificate,
        } = settings;
        let records = ClaimRecords::read(inputs.cache, inputs.objects.was_unclaimed);
        let claims = host_claims::collect(inputs.cache, inputs.objects, &switch);
        targets.add_cluster(inputs.cache, [inputs.ports.http, inputs.ports.https]);
        shared_backends.resolve(inputs.cache);
        Self {
            owners: HostOwners::new(hosts, &records, &claims),
            records,
            switch,
            targets,
            shared_backends,
            default_certificate,
            shared_auth_services,
            public_auth_services: public_auth_services(inputs.cache, inputs.objects),
        }
    }

    /// Blocks an Ingress that has a switched-off annotation, or that changes the handshake of a host that is only
    /// shared with its namespace.
    pub(super) fn restrict_ingress(
        &self,
        ingress: &Value,
        annotations: &BTreeMap<String, String>,
        options: &mut IngressOptions,
    ) {
        options.problems.extend(self.switch.check(annotations));
        // Even a blocked Ingress would take the hosts that these annotations name, and in the class `nginx` pass its
        // aliases on to the other Ingresses of its host.
        let is_off = |name: &str| self.switch.is_off(&format!("{NGINX_PREFIX}{name}"));
        options.redirects_www = options.redirects_www && !is_off("from-to-www-redirect");
        if !options.aliases.is_empty() && is_off("server-alias") {
            options.aliases.clear();
        }
        if !options.is_passthrough && !options.wants_client_certificates {
            return;
        }
        let rules = json::list(ingress, "/spec/rules").iter();
        let mut hosts = rules
            .map(|it| json::text(it, "/host").to_lowercase())
            .chain(options.aliases.iter().cloned());
        let problem = hosts.find_map(|host| {
            self.owners.claimed_at(&host, namespace(ingress))?;
            let owner = self.owners.sharing_owner(&host, namespace(ingress))?;
            let name = if options.is_passthrough { "ssl-passthrough" } else { "auth-tls-secret" };
            let message = format!(
                "annotation {NGINX_PREFIX}{name} is not allowed for the host {host}, which belongs to the namespace \
                 {owner}"
            );
            Some(AnnotationProblem { is_blocking: true, message })
        });
        options.problems.extend(problem);
    }

    /// Returns the message for an Event if the route's `auth-url` has an IP address that the proxy will refuse.
    pub(super) fn refuse_auth_address(&self, client: &str, route: &Route) -> Option<String> {
        let auth = route.policies.external_auth.as_ref().filter(|_| resolves_auth_url(route))?;
        let url = url_template::sample(&auth.url)?;
        let address: IpAddr = url.host()?.trim_matches(['[', ']']).parse().ok()?;
        let default_port = if url.scheme_str() == Some("https") { 443 } else { 80 };
        let target =
            SocketAddr::new(address.to_canonical(), url.port_u16().unwrap_or(default_port));
        let refusal = self.targets.check(client, target).err()?;
        let is_ingress = self.targets.ingress_addresses.contains(&target);
        (!is_ingress)
            .then(|| format!("requests get 500: the auth-url's address {target} {refusal}"))
    }

    /// Returns the message for an Event if an Ingress of `client` may not name the Service in `auth-url`.
    pub(super) fn refuse_auth_service(
        &self,
        cache: &ClusterCache,
        client: &str,
        service: &Key,
    ) -> Option<String> {
        let (namespace, name) = (service.namespace(), service.name());
        let mut clients = Namespaces::default();
        let listed = cache
            .services()
            .get(service)
            .and_then(|it| it.meta.annotation(AUTH_CLIENTS_ANNOTATION));
        clients.extend(listed.unwrap_or_default());
        let is_open = namespace == client
            || clients.contains(client)
            || self.shared_auth_services.contains(service)
            || (self.public_auth_services.contains(service)
                && !self.targets.egress.contains_key(client));
        (!is_open).then(|| {
            format!(
                "requests get 500: the auth-url names the Service {namespace}/{name}, which is not open to this \
                 namespace; its owner opens it with `kubectl -n {namespace} annotate service {name} \
                 {AUTH_CLIENTS_ANNOTATION}={client}`, an administrator with shared-auth-services in the ConfigMap \
                 kube-system/ingress-settings"
            )
        })
    }

    /// Returns warnings for the namespaces whose hosts do not fit into their record: one on the record, and one on the
    /// newest Ingress with such a host, because tenants cannot read the Events of `kube-system`.
    pub(crate) fn full_record_warnings(&self, objects: &RoutingObjects) -> Vec<ObjectEvent> {
        let mut warnings = Vec::new();
        for (owner, record) in self.records.overflowing(&self.owners) {
            let is_left_out = |host: &str| {
                !self.records.contains(owner, host) && self.owners.claimed_at(host, owner).is_some()
            };
            let mut own =
                objects.list("ingresses").iter().rev().filter(|it| namespace(it) == owner);
            // Hosts beyond the limit of claims are not protected either, so the search may end there.
            let mut n_claims = 0;
            let newest = own.find(|it| {
                let claims = host_claims::of_ingress(it, &self.switch);
                n_claims += claims.len();
                n_claims >= host_claims::CLAIMS_PER_NAMESPACE_MAX
                    || claims.iter().any(|it| is_left_out(&it.host))
            });
            let newest = newest.and_then(|it| key_of("networking.k8s.io", "ingresses", it));
            let message = format!(
                "the namespace {owner} has more hosts than kactor can record, so another namespace can take its \
                 newest ones; use a wildcard, or ask an administrator to list their domain in reserved-hosts"
            );
            warnings.extend(newest.iter().chain([&record]).map(|it| {
                ObjectEvent::new(it, EventSeverity::Warning, "TooManyHosts", message.as_str())
            }));
        }
        warnings
    }

    /// Whether the change can alter a `Tenancy`, or which pods an EndpointSlice may name. Changes of Services,
    /// namespaces and routing objects are not included.
    pub(crate) fn is_affected_by(changed: &ObjectChange) -> bool {
        match (&changed.before, &changed.after) {
            (Some(Object::Node(old)), Some(Object::Node(new))) => {
                (&old.addresses, &old.pod_cidr, &old.pod_cidr6)
                    != (&new.addresses, &new.pod_cidr, &new.pod_cidr6)
            }
            _ => {
                matches!(changed.object(), Some(Object::Node(_) | Object::NetworkPolicy(_)))
                    || is_record(&changed.key)
            }
        }
    }

    /// Whether a pod gained or lost an address, which an EndpointSlice of its namespace may name.
    pub(crate) fn is_pod_address_change(changed: &ObjectChange) -> bool {
        fn addresses(object: Option<&Object>) -> &[String] {
            let pod = object.and_then(Object::as_pod).filter(|it| !it.is_terminal());
            pod.map_or(&[], |it| it.ips.as_slice())
        }
        addresses(changed.before.as_ref()) != addresses(changed.after.as_ref())
    }
}

/// Returns the Services in `auth-url`s that their own namespace publishes with an Ingress, as for a sign-in page, and
/// whose namespace has no NetworkPolicy for incoming traffic. Every pod can reach those already.
fn public_auth_services(cache: &ClusterCache, objects: &RoutingObjects) -> BTreeSet<Key> {
    let service_of = |ingress: &Value| {
        let mut labels = json::opt_text(ingress, AUTH_URL)?.split_once("://")?.1.split('.');
        let (name, owner) = (labels.next()?.to_lowercase(), labels.next()?.to_lowercase());
        Key::new("", "services", &owner, &name).ok().filter(|_| owner != namespace(ingress))
    };
    let is_reachable = |service: &Key| {
        let mut policies = cache.network_policies().in_namespace(service.namespace());
        cache.services().get(service).is_some() && policies.all(|it| it.policy.ingress.is_none())
    };
    let mut named: BTreeSet<Key> =
        objects.list("ingresses").iter().filter_map(service_of).collect();
    named.retain(is_reachable);
    let owners: BTreeSet<&str> = named.iter().map(Key::namespace).collect();
    let mut public = BTreeSet::new();
    if named.is_empty() {
        return public;
    }
    for ingress in ingresses::managed(objects).filter(|it| owners.contains(namespace(it))) {
        let rules = json::list(ingress, "/spec/rules").iter();
        for path in rules.flat_map(|it| json::list(it, "/http/paths")) {
            let name = json::text(path, "/backend/service/name");
            let service = Key::new("", "services", namespace(ingress), name).ok();
            public.extend(service.filter(|it| named.contains(it)));
        }
    }
    public
}
