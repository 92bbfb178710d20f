//! Finds the certificates that Ingresses and Gateways ask for, and explains the requests that are refused.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use kactor_cache::events::{EventSeverity, ObjectEvent};
use kactor_json::Value;
use kactor_model::names::dns1123_subdomain;
use kactor_model::{json, meta};
use kactor_protocol::store::Key;

const ACME_ANNOTATION: &str = "kactor.dev/acme";
/// The annotation of kube-lego, which many charts have and which cert-manager also reads.
const TLS_ACME_ANNOTATION: &str = "kubernetes.io/tls-acme";
const ISSUER_ANNOTATIONS: [&str; 2] = ["cert-manager.io/cluster-issuer", "cert-manager.io/issuer"];
/// The limit of Let's Encrypt.
const NAMES_MAX: usize = 100;
/// Bounds the size of a stored order.
const NAMES_BYTES_MAX: usize = 4096;
/// Bounds the Events and the work for one object.
const WARNINGS_MAX: usize = 8;

/// The certificate that one Secret should hold.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct CertificateRequest {
    pub names: BTreeSet<String>,
    /// The names that have only `HostAccess::OwnAddress`.
    pub private_names: BTreeSet<String>,
    /// The objects that ask for it. They are all in the Secret's namespace.
    pub objects: BTreeSet<Key>,
    /// The addresses in the status of these objects.
    pub addresses: BTreeSet<IpAddr>,
}

/// Keyed by Secret.
pub(crate) type CertificateRequests = BTreeMap<Key, CertificateRequest>;

/// Where an object may answer the challenges for a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HostAccess {
    /// Its namespace owns the host at the shared addresses.
    Shared,
    /// It is a Gateway with an address of its own.
    OwnAddress,
}

/// The error says why the object may not get a certificate for the host.
type HostCheck<'a> = &'a dyn Fn(&Key, &str) -> Result<HostAccess, String>;

pub(crate) struct RequestCollector<'a> {
    is_enabled: bool,
    has_cert_manager: bool,
    check_host: HostCheck<'a>,
    pub requests: CertificateRequests,
    /// The Secrets that objects ask for, even if the request is refused, each with the first such object.
    pub secrets: BTreeMap<Key, Key>,
    pub problems: Vec<ObjectEvent>,
}

/// A `tls` entry of an Ingress, or an HTTPS listener of a Gateway.
struct TlsEntry<'a> {
    namespace: &'a str,
    secret: &'a str,
    hosts: Vec<&'a str>,
}

/// Whether the object's annotations ask for a certificate.
pub fn asks_for_certificate(object: &Value) -> bool {
    let own = meta::annotation(object, ACME_ANNOTATION);
    own.or(meta::annotation(object, TLS_ACME_ANNOTATION)) == Some("true")
}

fn ingress_entries(ingress: &Value) -> Vec<TlsEntry<'_>> {
    let mut entries = Vec::new();
    // Only the first entry without hosts gets those of the rules; a host has one certificate.
    let mut rules = json::list(ingress, "spec.rules").iter();
    for tls in json::list(ingress, "spec.tls") {
        let mut hosts: Vec<&str> =
            json::list(tls, "hosts").iter().filter_map(Value::as_str).collect();
        if hosts.is_empty() {
            hosts.extend(rules.by_ref().map(|it| json::text(it, "host")));
        }
        let (namespace, secret) = (meta::namespace(ingress), json::text(tls, "secretName"));
        entries.push(TlsEntry { namespace, secret, hosts });
    }
    entries
}

fn gateway_entries(gateway: &Value) -> Vec<TlsEntry<'_>> {
    let mut entries = Vec::new();
    for listener in json::list(gateway, "spec.listeners") {
        // Further references are alternatives for the same name, such as another key type.
        let Some(reference) = json::list(listener, "tls.certificateRefs").first() else { continue };
        let is_secret = json::text(reference, "group").is_empty()
            && matches!(json::text(reference, "kind"), "" | "Secret");
        if is_secret && json::text(listener, "tls.mode") != "Passthrough" {
            let namespace = json::opt_text(reference, "namespace");
            entries.push(TlsEntry {
                namespace: namespace.unwrap_or(meta::namespace(gateway)),
                secret: json::text(reference, "name"),
                hosts: vec![json::text(listener, "hostname")],
            });
        }
    }
    entries
}

fn status_addresses(object: &Value) -> BTreeSet<IpAddr> {
    let ingress = json::list(object, "status.loadBalancer.ingress").iter();
    let gateway = json::list(object, "status.addresses").iter();
    let texts =
        ingress.map(|it| json::text(it, "ip")).chain(gateway.map(|it| json::text(it, "value")));
    texts.filter_map(|it| it.parse().ok()).collect()
}

impl<'a> RequestCollector<'a> {
    /// `is_enabled` means that `--acme-email` is set.
    pub fn new(is_enabled: bool, has_cert_manager: bool, check_host: HostCheck<'a>) -> Self {
        Self {
            is_enabled,
            has_cert_manager,
            check_host,
            requests: BTreeMap::new(),
            secrets: BTreeMap::new(),
            problems: Vec::new(),
        }
    }

    /// Whether `add` has anything to do for the object.
    pub fn is_relevant(object: &Value) -> bool {
        let mut names =
            [ACME_ANNOTATION, TLS_ACME_ANNOTATION].into_iter().chain(ISSUER_ANNOTATIONS);
        names.any(|it| meta::annotation(object, it).is_some())
    }

    /// Adds an Ingress, a Gateway or a ListenerSet that this controller serves.
    pub fn add(&mut self, key: &Key, object: &Value) {
        if !self.is_asking(key, object) {
            return;
        }
        let entries = match key.resource() {
            "ingresses" => ingress_entries(object),
            _ => gateway_entries(object),
        };
        let mut warnings = Vec::new();
        if !self.is_enabled {
            warnings.push(
                "no certificate is ordered: the control hosts run without --acme-email".to_owned(),
            );
        } else if entries.is_empty() {
            let cause = "no certificate is ordered: name a Secret for it in spec.tls, or in an HTTPS listener";
            warnings.push(cause.to_owned());
        }
        let addresses = status_addresses(object);
        for entry in entries {
            self.add_entry(key, &entry, &addresses, &mut warnings);
            warnings.truncate(WARNINGS_MAX);
        }
        for message in warnings {
            self.report(key, EventSeverity::Warning, "CertificateRefused", message);
        }
    }

    fn report(
        &mut self,
        key: &Key,
        severity: EventSeverity,
        reason: &'static str,
        message: String,
    ) {
        self.problems.push(ObjectEvent::new(key, severity, reason, message));
    }

    /// Whether the object asks kactor for certificates. Reports the annotations that have no effect.
    fn is_asking(&mut self, key: &Key, object: &Value) -> bool {
        let own = meta::annotation(object, ACME_ANNOTATION);
        let is_asking = asks_for_certificate(object);
        let issuer =
            ISSUER_ANNOTATIONS.into_iter().find(|it| meta::annotation(object, it).is_some());
        if own.is_some_and(|it| it != "true" && it != "false") {
            let message = format!(
                "no certificate is ordered: {ACME_ANNOTATION} must be \"true\" or \"false\""
            );
            self.report(key, EventSeverity::Warning, "CertificateRefused", message);
            return false;
        }
        match (self.has_cert_manager, issuer) {
            (false, Some(issuer)) if !is_asking && own.is_none() => {
                let flag = if self.is_enabled {
                    ""
                } else {
                    "start the control hosts with --acme-email and "
                };
                let message = format!(
                    "the annotation {issuer} has no effect, because cert-manager is not installed; to let kactor \
                     get the certificate, {flag}add the annotation {ACME_ANNOTATION}: \"true\""
                );
                self.report(key, EventSeverity::Warning, "CertManagerMissing", message);
                false
            }
            // Both would write the same Secret.
            (true, _) if is_asking && (issuer.is_some() || own.is_none()) => {
                if self.is_enabled {
                    let message = format!(
                        "the certificate is left to cert-manager, which also reads the annotation {}; to let kactor \
                         get it, use only {ACME_ANNOTATION}: \"true\"",
                        issuer.unwrap_or(TLS_ACME_ANNOTATION)
                    );
                    self.report(key, EventSeverity::Normal, "LeftToCertManager", message);
                }
                false
            }
            _ => is_asking,
        }
    }

    fn add_entry(
        &mut self,
        key: &Key,
        entry: &TlsEntry<'_>,
        addresses: &BTreeSet<IpAddr>,
        warnings: &mut Vec<String>,
    ) {
        let name = entry.secret;
        let secret = Key::new("", "secrets", key.namespace(), name).ok();
        let Some(secret) = secret.filter(|_| dns1123_subdomain(name).is_empty()) else {
            warnings.push(
                "no certificate is ordered for an entry without a valid Secret name".to_owned(),
            );
            return;
        };
        // A ReferenceGrant allows reading only.
        if entry.namespace != key.namespace() {
            warnings.push(format!(
                "secret {name:?} is not written: it is in the namespace {:?}; use a Secret in the listener's namespace",
                entry.namespace
            ));
            return;
        }
        self.secrets.entry(secret.clone()).or_insert_with(|| key.clone());
        if !self.is_enabled {
            return;
        }
        if entry.hosts.iter().all(|it| it.is_empty()) {
            warnings
                .push(format!("secret {name:?} gets no certificate: no host name is given for it"));
        }
        for host in entry.hosts.iter().filter(|it| !it.is_empty()) {
            let host = host.to_ascii_lowercase();
            match self.check_name(key, &secret, &host) {
                Ok(access) => {
                    let request = self.requests.entry(secret.clone()).or_default();
                    let is_new = request.names.insert(host.clone());
                    if access == HostAccess::Shared {
                        request.private_names.remove(&host);
                    } else if is_new {
                        request.private_names.insert(host);
                    }
                    if request.objects.insert(key.clone()) {
                        request.addresses.extend(addresses);
                    }
                }
                Err(cause) => warnings
                    .push(format!("secret {name:?} gets no certificate for {host}: {cause}")),
            }
        }
    }

    fn check_name(&self, key: &Key, secret: &Key, host: &str) -> Result<HostAccess, String> {
        if host.contains('*') {
            return Err("a wildcard needs the DNS-01 challenge, and kactor supports only HTTP-01; list each \
                        host name, or use cert-manager"
                .to_owned());
        }
        if host.parse::<IpAddr>().is_ok() || !dns1123_subdomain(host).is_empty() {
            return Err("only DNS names are supported".to_owned());
        }
        let access = (self.check_host)(key, host)?;
        let is_full = |it: &CertificateRequest| {
            let bytes = it.names.iter().map(String::len).sum::<usize>() + host.len();
            !it.names.contains(host) && (it.names.len() >= NAMES_MAX || bytes > NAMES_BYTES_MAX)
        };
        if self.requests.get(secret).is_some_and(is_full) {
            return Err(format!(
                "a certificate is limited to {NAMES_MAX} names and {NAMES_BYTES_MAX} characters; use several Secrets"
            ));
        }
        Ok(access)
    }
}
