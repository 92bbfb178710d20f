//! Translates Ingresses into routes and certificates.
//!
//! Reference: networking.k8s.io/v1. How paths are matched depends on the class and the annotations; see
//! `annotations/locations.rs`. An Ingress is blocked if it has an annotation that can be neither applied nor safely
//! ignored. Its routes then return 503, so that its requests do not fall through to a less protected route.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::repeat_n;
use std::sync::Arc;

use http::StatusCode;
use kactor_cache::events::EventSeverity;
use kactor_json::Value;
use kactor_model::json;
use kactor_protocol::store::Key;

use super::backends::{self, BackendPort};
use super::ingress_classes::{Dialect, dialect_of, explain_unmanaged, is_managed};
use super::ingress_hosts::{HostClaims, describe, parse_host};
use super::tls_hosts::TlsHosts;
use super::{Routing, RoutingInputs, RoutingObjects, UNAVAILABLE, creation_time, gateways, key_of};
use crate::annotations::{
    self, AnnotationProblem, HttpsRedirect, IngressOptions, NGINX_PREFIX, NginxHosts, References,
};
use crate::host_owners::HostUse;
use crate::object_data::ReferencedData;
use crate::route_limits::backends_of;
use crate::route_table::{
    Backend, BackendTls, BackendTrust, Canary, Entrypoint, HostMatch, PassthroughRoute, PathMatch,
    Redirect, Route,
};

mod admission;
mod https;
mod services;

type Annotations = BTreeMap<String, String>;
/// By `Route::source`.
type Primaries<'a> = BTreeMap<String, (&'a Key, &'a Annotations)>;
/// The namespace, the host, whether the path is exact, and the path without its final slashes.
type CanaryTarget = (String, String, bool, String);

pub(super) fn build(inputs: &RoutingInputs<'_>, routing: &mut Routing) {
    let (settings, tenancy) = (routing.settings.clone(), routing.tenancy.clone());
    let (mut primaries, mut canaries) = (Vec::new(), Vec::new());
    for ingress in inputs.objects.non_terminating("ingresses") {
        let Some(key) = key_of("networking.k8s.io", "ingresses", ingress) else { continue };
        if !is_managed(inputs.objects, ingress) {
            let (severity, reason, message) = explain_unmanaged(inputs.objects, ingress);
            routing.report_problem(&key, severity, reason, message);
            continue;
        }
        routing.served.insert(key.clone());
        let annotations = json::text_map(ingress, "/metadata/annotations");
        let group =
            if annotations::is_canary(&annotations) { &mut canaries } else { &mut primaries };
        group.push((key, ingress, annotations));
    }
    let find_listeners = || Arc::new(gateways::claim_hostnames(inputs, &tenancy.owners));
    let listeners = routing.listeners.get_or_insert_with(find_listeners).clone();
    let (mut all_hosts, mut claims) =
        (BTreeSet::new(), HostClaims::new(tenancy.clone(), listeners));
    claims.has_one_ingress = primaries.len() == 1;
    for (key, ingress, _) in &primaries {
        // A refused rule must not displace the owner's alias or certificate.
        let hosts = json::list(ingress, "/spec/rules").iter().map(rule_host);
        for host in
            hosts.filter(|it| tenancy.owners.check(it, key.namespace(), HostUse::Ingress).is_ok())
        {
            all_hosts.insert(host.clone());
            claims.add_rule(key, host);
        }
    }
    let is_nginx = |it: &Value| dialect_of(inputs.objects, it) == Dialect::Nginx;
    let classified: Vec<_> = primaries.iter().map(|it| (it.1, is_nginx(it.1))).collect();
    let is_admitted = |host: &str, namespace: &str| {
        tenancy.owners.check(host, namespace, HostUse::Ingress).is_ok()
    };
    let nginx_hosts = NginxHosts::new(&classified, &is_admitted);
    for (key, ingress, annotations) in &primaries {
        // ingress-nginx redirects by default, and users who migrate from it rely on that.
        let redirects = settings.redirects_to_https.unwrap_or_else(|| is_nginx(ingress));
        routing.ingress_totals.is_paused = routing.context.contains(key);
        let builder = IngressBuilder::new(inputs, routing, (key, ingress), TlsHosts::new(ingress));
        inputs.objects.quarantine.run(key, ingress, || {
            builder.build(annotations, redirects, &all_hosts, &nginx_hosts, &mut claims)
        });
    }
    routing.ingress_totals.is_paused = false;
    let context: BTreeSet<String> = routing.context.iter().map(source).collect();
    routing.routes.retain(|it| !context.contains(&it.1.source));
    routing.config.passthrough.retain(|it| !context.contains(&it.source));
    let by_source =
        primaries.iter().map(|(key, _, annotations)| (source(key), (key, annotations))).collect();
    let mut by_path = if canaries.is_empty() {
        BTreeMap::new()
    } else {
        index_routes(&routing.routes, &by_source)
    };
    for (key, ingress, annotations) in &canaries {
        let mut builder = IngressBuilder::new(inputs, routing, (key, ingress), TlsHosts::default());
        if !builder.report_quarantine() {
            inputs
                .objects
                .quarantine
                .run(key, ingress, || builder.build_canary(annotations, &by_source, &mut by_path));
        }
    }
    claims.apply_client_rules(&mut routing.routes, &mut routing.ingress_totals);
    claims.block_fallback_routes(&mut routing.routes, &routing.omitted_hosts);
    claims.block_fallback_routes(&mut routing.routes, &routing.others.omitted_hosts);
    claims.block_routes_without_snippet(&mut routing.routes);
    routing.problems.extend(claims.into_warnings());
}

pub(super) fn managed(objects: &RoutingObjects) -> impl Iterator<Item = &Value> {
    objects.non_terminating("ingresses").filter(move |it| is_managed(objects, it))
}

fn source(ingress: &Key) -> String {
    format!("ingress {}/{}", ingress.namespace(), ingress.name())
}

fn canary_target(ingress: &Key, host: &HostMatch, is_exact: bool, path: &str) -> CanaryTarget {
    (
        ingress.namespace().to_owned(),
        host.to_string(),
        is_exact,
        path.trim_end_matches('/').to_owned(),
    )
}

/// Returns the positions of the routes that a canary can attach to.
fn index_routes(
    routes: &[(Entrypoint, Route)],
    primaries: &Primaries<'_>,
) -> BTreeMap<CanaryTarget, Vec<usize>> {
    let mut index: BTreeMap<_, Vec<usize>> = BTreeMap::new();
    for (position, (_, route)) in routes.iter().enumerate() {
        if let Some((key, _)) = primaries.get(&route.source) {
            let is_exact = matches!(route.path, PathMatch::Exact(_));
            index
                .entry(canary_target(key, &route.host, is_exact, route.path.as_str()))
                .or_default()
                .push(position);
        }
    }
    index
}

fn rule_host(rule: &Value) -> String {
    json::text(rule, "/host").to_lowercase()
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Admission {
    /// Its routes are built in full, even if an annotation blocks them.
    Admitted,
    /// Its routes only claim its requests. No expression is compiled and no Service is resolved.
    Claiming,
    /// Not even that fits within the limits.
    Omitted,
}

struct IngressBuilder<'a> {
    inputs: &'a RoutingInputs<'a>,
    routing: &'a mut Routing,
    ingress: &'a Value,
    key: &'a Key,
    tls_hosts: TlsHosts,
    /// Whether every route can serve requests.
    is_complete: bool,
    /// Consecutive paths often have the same backend.
    last_backend: Option<ResolvedBackend>,
}

struct ResolvedBackend {
    spec: Value,
    backend: Backend,
    /// The number of the Service's port.
    port: String,
}

/// What all routes of an Ingress for one host have in common.
struct RouteHost {
    host: HostMatch,
    https_redirect_port: Option<u16>,
}

impl References for IngressBuilder<'_> {
    fn namespace(&self) -> &str {
        self.key.namespace()
    }

    fn cluster_domain(&self) -> &str {
        self.inputs.cluster_domain
    }

    fn secret(&mut self, name: &str) -> Option<ReferencedData> {
        let key = Key::new("", "secrets", self.key.namespace(), name).ok()?;
        self.read_within_limit(key)
    }

    fn config_map(&mut self, name: &str) -> Option<ReferencedData> {
        let key = Key::new("", "configmaps", self.key.namespace(), name).ok()?;
        self.read_within_limit(key)
    }

    fn error_backend(&mut self, name: &str) -> Backend {
        self.resolve_error_backend(name)
    }

    fn service(&mut self, namespace: &str, name: &str, port: u16) -> Backend {
        let service = Key::new("", "services", namespace, name).ok();
        let (tenancy, client) = (&self.routing.tenancy, self.key.namespace());
        let refusal = service
            .as_ref()
            .and_then(|it| tenancy.refuse_auth_service(self.inputs.cache, client, it));
        if let Some(message) = refusal {
            self.routing.services.extend(service);
            self.warn("ForbiddenTarget", message);
            self.is_complete = false;
            return Backend::without_endpoints(1, UNAVAILABLE);
        }
        self.resolve(
            (namespace, name),
            BackendPort::Number(port.into()),
            "the auth-url is unreachable, so requests get 500",
        )
    }
}

impl<'a> IngressBuilder<'a> {
    fn new(
        inputs: &'a RoutingInputs<'a>,
        routing: &'a mut Routing,
        (key, ingress): (&'a Key, &'a Value),
        tls_hosts: TlsHosts,
    ) -> Self {
        Self { inputs, routing, ingress, key, tls_hosts, is_complete: true, last_backend: None }
    }

    fn build(
        mut self,
        annotations: &Annotations,
        redirects: bool,
        all_hosts: &BTreeSet<String>,
        nginx_hosts: &NginxHosts<'_>,
        claims: &mut HostClaims,
    ) {
        let base_route = Route::new(
            &source(self.key),
            creation_time(self.ingress),
            HostMatch::Any,
            PathMatch::prefix("/"),
        );
        let (safe, is_quarantined) = (self.safe_annotations(annotations), self.is_quarantined());
        let mut options = annotations::parse(&safe, base_route.clone(), &mut self);
        if self.is_nginx_class() {
            let is_restricted =
                options.is_blocked() || is_quarantined || is_restricted(&options.template);
            options.set_host_contexts(nginx_hosts.contexts(self.ingress, is_restricted));
        }
        options.https_redirect.get_or_insert(if redirects {
            HttpsRedirect::IfTls
        } else {
            HttpsRedirect::Never
        });
        let (tenancy, namespace) = (&self.routing.tenancy, self.key.namespace());
        tenancy.restrict_ingress(self.ingress, annotations, &mut options);
        if let Some(message) = tenancy.refuse_auth_address(namespace, &options.template) {
            self.warn("ForbiddenTarget", message);
            self.is_complete = false;
        }
        options.aliases.retain(|it| !all_hosts.contains(it) && claims.admit_host(self.key, it));
        if options.wants_client_certificates {
            let problem = self.check_host_ownership(&options, claims);
            options.problems.extend(problem);
        }
        self.report_problems(&options.problems, "the Ingress is not served and returns 503");
        let snippet = options.template.policies.server_snippet.as_ref();
        let has_guarding_snippet = snippet.is_some_and(|it| it.may_refuse_requests())
            || (self.is_nginx_class() && options.is_server_snippet_refused())
            || (is_quarantined
                && annotations.contains_key(&format!("{NGINX_PREFIX}server-snippet")));
        let admission = self.admit(annotations, &mut options, &base_route);
        let loses_server_snippet = has_guarding_snippet && options.template.fixed_status.is_some();
        if admission == Admission::Omitted {
            return;
        }
        let mut hosts = BTreeSet::new();
        for (index, rule) in json::list(self.ingress, "/spec/rules").iter().enumerate() {
            let locations = options.locations(rule);
            if locations.is_empty() && hosts.contains(&rule_host(rule)) {
                continue;
            }
            let aliases = options.rule_aliases(index, rule);
            let host = Some(rule_host(rule)).filter(|it| claims.admit_host(self.key, it));
            self.is_complete &= host.is_some();
            let rule_hosts: Vec<String> = host.into_iter().chain(aliases).collect();
            let routed = rule_hosts.iter().take_while(|_| !locations.is_empty());
            let routed: Vec<RouteHost> = routed.map(|it| self.route_host(it, &options)).collect();
            // Routes are large, so growing the list step by step is slow.
            self.routing.routes.reserve(locations.len() * routed.len() * Entrypoint::ALL.len());
            for location in locations {
                let mut route = self.route_for_location(&location, &options, admission);
                if let Some(spec) = location.backend.filter(|_| admission == Admission::Admitted) {
                    self.set_backend(&mut route, spec, &options);
                }
                for (host, route) in routed.iter().zip(repeat_n(route, routed.len())) {
                    self.add_route(host, route, &options, claims);
                }
            }
            hosts.extend(rule_hosts);
        }
        let default = &self.ingress["spec"]["defaultBackend"];
        if default.is_object() {
            let mut route = Route {
                is_default_backend: true,
                rewritten_path: None,
                ..options.template.clone()
            };
            if admission == Admission::Admitted {
                self.set_backend(&mut route, default, &options);
            }
            hosts.extend(claims.admit_host(self.key, "").then(String::new));
            for host in &hosts {
                let host = self.route_host(host, &options);
                self.add_route(&host, route.clone(), &options, claims);
            }
        }
        let named: Vec<String> = hosts.iter().filter(|it| !it.is_empty()).cloned().collect();
        for host in &named {
            let is_owner = claims.foreign_owner(self.key, base_route.created, host).is_none()
                && self.routing.tenancy.owners.sharing_owner(host, self.key.namespace()).is_none();
            claims.claim_host(self.key, host);
            self.check_redirect(host, &options);
            if options.wants_client_certificates && is_owner {
                let validation = options.template.client_validation.clone();
                let rules =
                    validation.map(|it| (it, options.template.policies.client_subject.clone()));
                claims.claim_client_cert_policy(self.key, host, &rules);
            }
            let www_alias =
                host.strip_prefix("www.").map_or_else(|| format!("www.{host}"), str::to_owned);
            if options.redirects_www
                && !host.starts_with('*')
                && !all_hosts.contains(&www_alias)
                && claims.admit_host(self.key, &www_alias)
            {
                let redirect = Redirect {
                    host: Some(host.clone()),
                    code: StatusCode::PERMANENT_REDIRECT,
                    ..Redirect::default()
                };
                let route = Route {
                    host: parse_host(&www_alias),
                    redirect: Some(redirect),
                    ..base_route.clone()
                };
                self.routing.routes.extend(Entrypoint::ALL.map(|it| (it, route.clone())));
                claims.claim_host(self.key, &www_alias);
                hosts.insert(www_alias);
            }
        }
        if loses_server_snippet {
            claims.add_lost_snippet(self.key, &hosts);
        }
        self.add_certificates(&hosts, claims);
        claims.add_ingress(self.key, source(self.key), hosts);
        self.report_if_complete();
    }

    /// Client certificates change the TLS handshake for all clients of a hostname, so only the namespace that used the
    /// hostname first may require them.
    fn check_host_ownership(
        &self,
        options: &IngressOptions,
        claims: &HostClaims,
    ) -> Option<AnnotationProblem> {
        let mut hosts: Vec<String> =
            json::list(self.ingress, "/spec/rules").iter().map(rule_host).collect();
        if hosts.is_empty() {
            hosts.push(String::new());
        }
        let created = creation_time(self.ingress);
        hosts.iter().chain(&options.aliases).find_map(|host| {
            let owner = describe(claims.foreign_owner(self.key, created, host)?);
            let host = if host.is_empty() { "*" } else { host.as_str() };
            let message = format!(
                "annotation {NGINX_PREFIX}auth-tls-secret is not allowed for the host {host}, which belongs to the \
                 older {owner} of another namespace"
            );
            Some(AnnotationProblem { is_blocking: true, message })
        })
    }

    /// Attaches the canary's backends to the routes of another Ingress in its namespace, whose annotations apply.
    fn build_canary(
        mut self,
        annotations: &Annotations,
        primaries: &Primaries<'_>,
        by_path: &mut BTreeMap<CanaryTarget, Vec<usize>>,
    ) {
        let (mut canary, mut problems) = annotations::parse_canary(annotations);
        problems.extend(self.routing.tenancy.switch.check(annotations));
        let (default, mut catch_all) = (&self.ingress["spec"]["defaultBackend"], None);
        if self.is_nginx_class() {
            canary.weight_total = canary.weight_total.max(100);
            catch_all = default
                .is_object()
                .then(|| kactor_json::json!({"path": "/", "backend": default.clone()}));
        }
        let mut is_blocked = problems.iter().any(|it| it.is_blocking);
        let mut attached = BTreeSet::new();
        let (mut seen, mut compared, mut conflicts) =
            (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
        let rules = json::list(self.ingress, "/spec/rules").iter();
        for (host, path) in rules
            .flat_map(|rule| json::list(rule, "/http/paths").iter().map(|it| (rule_host(rule), it)))
            .chain(catch_all.iter().map(|it| (String::new(), it)))
        {
            let (text, is_exact) =
                (json::text(path, "/path"), json::text(path, "/pathType") == "Exact");
            let (backend, _) = self.service_backend(&path["backend"]);
            let (host_match, mut is_attached) = (parse_host(&host), false);
            let target = canary_target(self.key, &host_match, is_exact, text);
            // A repeated path finds nothing new.
            let positions = by_path.get(&target).filter(|_| seen.insert(target.clone()));
            let mut has_taken_route = false;
            for &position in positions.into_iter().flatten() {
                let route = &mut self.routing.routes[position].1;
                let accepts_canary = route.host == host_match && route.policies.canary.is_none();
                let primary = primaries.get(&route.source).filter(|_| accepts_canary);
                let Some(((primary, inherited), main)) = primary.zip(route.backends.first()) else {
                    continue;
                };
                if compared.insert(*primary) {
                    for problem in canary_conflicts(annotations, inherited) {
                        if conflicts.insert(problem.message.clone()) {
                            is_blocked |= problem.is_blocking;
                            problems.push(problem);
                        }
                    }
                }
                is_attached = true;
                attached.insert(target.clone());
                if is_blocked {
                    // Comparing it with the remaining primaries would only find more reasons.
                    break;
                }
                let mut backend = Backend {
                    weight: canary.backend.weight,
                    endpoints: backend.endpoints.clone(),
                    ..main.clone()
                };
                let (totals, events) =
                    (&mut self.routing.ingress_totals, &mut self.routing.problems);
                totals.limit_endpoints(self.key, vec![&mut backend], events);
                route.policies.canary = Some(Canary { backend, ..canary.clone() });
                has_taken_route = true;
            }
            if let Some(free) = by_path.get_mut(&target).filter(|_| has_taken_route) {
                free.retain(|it| self.routing.routes[*it].1.policies.canary.is_none());
            }
            // A blocked canary leaves the route free for its repeated path.
            is_attached |= is_blocked && attached.contains(&target);
            if !is_attached {
                let message = format!(
                    "the canary for {host}{text} is not used: no other Ingress in this namespace has that host and path, \
                     or an older canary is attached to it"
                );
                self.warn("NoPrimaryIngress", message);
                self.is_complete = false;
            }
        }
        self.report_problems(&problems, "the canary gets no requests");
        self.report_if_complete();
    }

    fn route_host(&self, host: &str, options: &IngressOptions) -> RouteHost {
        let port = self.is_redirected(host, options).then_some(self.inputs.ports.https);
        RouteHost { host: parse_host(host), https_redirect_port: port }
    }

    fn add_route(
        &mut self,
        host: &RouteHost,
        mut route: Route,
        options: &IngressOptions,
        claims: &mut HostClaims,
    ) {
        route.host = host.host.clone();
        route.policies.https_redirect_port = host.https_redirect_port;
        let is_passthrough = options.is_passthrough && route.host != HostMatch::Any;
        if is_passthrough {
            let Route { source, created, host, mut backends, .. } = route.clone();
            let Routing { ingress_totals, problems, .. } = &mut *self.routing;
            ingress_totals.limit_endpoints(self.key, backends.iter_mut().collect(), problems);
            self.routing.config.passthrough.push(PassthroughRoute {
                local_addresses: Default::default(),
                source,
                created,
                host,
                backends,
            });
        }
        for (entrypoint, mut route) in
            Entrypoint::ALL.into_iter().zip(repeat_n(route, Entrypoint::ALL.len()))
        {
            if !options.entrypoints.contains(&entrypoint) {
                // If the route is unrestricted, its 404 ranks last. Another Ingress can then serve the path on this
                // port, but requests do not fall through to another host's routes.
                let is_open = !is_restricted(&route);
                route.is_default_backend |= is_open;
                route.fixed_status = Some(StatusCode::NOT_FOUND);
            } else if is_passthrough && entrypoint == Entrypoint::Https {
                route.fixed_status = Some(StatusCode::MISDIRECTED_REQUEST);
            }
            if !route.is_default_backend {
                claims.claim_path(self.key, entrypoint, &route);
            }
            let Routing { ingress_totals, problems, routes, .. } = &mut *self.routing;
            ingress_totals.limit_endpoints(self.key, backends_of(&mut route), problems);
            routes.push((entrypoint, route));
        }
    }

    fn backend(&mut self, spec: &Value, options: &IngressOptions) -> Backend {
        let (mut backend, is_https) = self.service_backend(spec);
        match options.backend_protocol {
            Some(protocol) => {
                (backend.protocol, backend.tls) = (protocol, options.backend_tls.clone())
            }
            None => {
                let is_https = is_https || (!options.is_passthrough && self.infers_tls(spec));
                backend.tls =
                    is_https.then(|| BackendTls::new(String::new(), BackendTrust::Unverified))
            }
        }
        if let Some(tls) = backend.tls.as_mut().filter(|it| it.server_name.is_empty()) {
            tls.server_name =
                format!("{}.{}.svc", json::text(spec, "/service/name"), self.key.namespace());
        }
        backend
    }

    /// Also returns whether the Service's port is declared to use TLS.
    fn service_backend(&mut self, spec: &Value) -> (Backend, bool) {
        let service = (self.key.namespace(), json::text(spec, "/service/name"));
        let port = match json::opt_text(spec, "/service/port/name") {
            Some(name) => BackendPort::Name(name),
            None => BackendPort::Number(json::integer(spec, "/service/port/number").unwrap_or(0)),
        };
        let mut backend = self.resolve(service, port, "requests get 503");
        let annotated = self.apply_service_annotations(service.1, &mut backend);
        // A port that is declared to use TLS never gets plain HTTP because of an annotation.
        let ports = &mut self.routing.slices_of(self.inputs, service.0).ports;
        (backend, annotated || backends::uses_tls(self.inputs.cache, ports, service, port))
    }

    /// Reports why there are no endpoints, followed by `effect`.
    fn resolve(&mut self, service: (&str, &str), port: BackendPort<'_>, effect: &str) -> Backend {
        let (endpoints, protocol) =
            self.routing.endpoints(self.inputs, service, port).unwrap_or_default();
        if endpoints.is_empty() {
            let (severity, reason, cause) =
                self.routing.explain_no_endpoints(self.inputs, service, port);
            self.routing.report_problem(self.key, severity, reason, format!("{cause}; {effect}"));
            self.is_complete = false;
        }
        Backend::new(1, endpoints, protocol)
    }

    fn warn(&mut self, reason: &'static str, message: String) {
        self.routing.report_problem(self.key, EventSeverity::Warning, reason, message);
    }

    fn report_problems(&mut self, problems: &[AnnotationProblem], effect: &str) {
        for AnnotationProblem { is_blocking, message } in problems {
            match is_blocking {
                true => {
                    self.warn("NotServed", format!("{effect}: {message}; correct or remove it"))
                }
                false => self.warn("AnnotationIgnored", message.clone()),
            }
            self.is_complete &= !is_blocking;
        }
    }

    /// Records a `Ready` trace event. Without it, the output of `kactor why` would end with a problem that has since
    /// been solved.
    fn report_if_complete(&mut self) {
        if self.is_complete {
            let message = "every route of the Ingress has ready endpoints".to_owned();
            self.routing.report_problem(self.key, EventSeverity::Trace, "Ready", message);
        }
    }
}

/// Whether the route is blocked or refuses some clients.
fn is_restricted(route: &Route) -> bool {
    let policies = &route.policies;
    route.fixed_status.is_some()
        || route.client_validation.is_some()
        || policies.basic_auth.is_some()
        || policies.external_auth.is_some()
        || policies.allowed_sources.is_some()
        || !policies.denied_sources.is_empty()
        || policies.snippets().any(|it| it.may_refuse_requests())
}

/// Returns a problem for each annotation of a canary that differs from the one that it inherits.
fn canary_conflicts<'a>(
    canary: &'a Annotations,
    inherited: &'a Annotations,
) -> impl Iterator<Item = AnnotationProblem> + 'a {
    let differs = |(name, value): &(&String, &String)| {
        annotations::is_controller_annotation(name)
            && !name.strip_prefix(NGINX_PREFIX).is_some_and(|it| it.starts_with("canary"))
            && inherited.get(*name) != Some(*value)
    };
    canary.iter().filter(differs).map(|(name, _)| AnnotationProblem {
        is_blocking: annotations::may_restrict_access(name),
        message: format!("annotation {name} has no effect on a canary, and the primary Ingress does not have the same value"),
    })
}
