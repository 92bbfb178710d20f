//! Classifies the annotations that kactor does not implement: which are meant for an ingress controller, and which of
//! those may restrict access.
//!
//! The names of ingress-nginx are all known. For other controllers, access restrictions are detected by keywords in
//! the name. A false positive blocks an Ingress with an explanation; a false negative would expose what its author
//! meant to protect.

use super::nginx_names;
use super::reader::{AnnotationProblem, NGINX_PREFIX, Reader};

/// The prefixes of ingress controllers. Subdomains count too.
const CONTROLLER_DOMAINS: &[&str] = &[
    "ingress.kubernetes.io",
    "apisix.apache.org",
    "getambassador.io",
    "haproxy-ingress.github.io",
    "haproxy.com",
    "haproxy.org",
    "higress.io",
    "ingress.cilium.io",
    "ingress.citrix.com",
    "ingress.pomerium.io",
    "konghq.com",
    "nginx.com",
    "nginx.org",
    "f5.com",
    "projectcontour.io",
    "traefik.io",
    "zalando.org",
];

const ACCESS_CONTROL_KEYWORDS: &[&str] = &[
    "access-control",
    "allow-list",
    "allowed",
    "allowlist",
    "auth",
    "blacklist",
    "block",
    "cidr",
    "client-ca",
    "deny",
    "entrypoints",
    "filter",
    "jwt",
    "limit",
    "middleware",
    "modsecurity",
    "mtls",
    "oidc",
    "owasp",
    "plugin",
    "polic",
    "predicate",
    "protect",
    "private",
    "protocols",
    "/scheme",
    "satisfy",
    "security",
    "snippet",
    "source-range",
    "tls.options",
    "waf",
    "whitelist",
];

/// Annotations of ingress-nginx, each with the value that matches kactor's built-in behavior.
const ALREADY_SATISFIED: &[(&str, &str)] = &[
    ("affinity-canary-behavior", "sticky"),
    ("affinity-mode", "persistent"),
    ("enable-global-auth", "false"),
    ("enable-modsecurity", "false"),
    ("enable-owasp-core-rules", "false"),
    ("load-balance", "round_robin"),
    ("preserve-trailing-slash", "true"),
    ("proxy-buffering", "off"),
    ("proxy-http-version", "1.1"),
    ("proxy-request-buffering", "off"),
    ("service-upstream", "false"),
    ("session-cookie-change-on-failure", "true"),
    ("upstream-hash-by-subset", "false"),
];

/// Maximum number of annotation names in one message, so that it fits in an Event.
const NAMES_PER_PROBLEM_MAX: usize = 8;

pub(crate) fn is_controller_annotation(name: &str) -> bool {
    let Some((prefix, _)) = name.split_once('/') else { return false };
    let is_within = |domain: &&str| {
        prefix.strip_suffix(domain).is_some_and(|it| it.is_empty() || it.ends_with('.'))
    };
    CONTROLLER_DOMAINS.iter().any(is_within)
}

pub(crate) fn may_restrict_access(name: &str) -> bool {
    if let Some(name) = name.strip_prefix(NGINX_PREFIX) {
        return nginx_names::is_access_control(name);
    }
    let lowercase = name.to_ascii_lowercase();
    // Pomerium authenticates every request, unless an annotation says otherwise.
    let has_word = lowercase.starts_with("ingress.pomerium.io/")
        || ACCESS_CONTROL_KEYWORDS.iter().any(|it| lowercase.contains(it));
    is_controller_annotation(name) && has_word
}

/// Returns the problems that the reader found, plus the ingress controller annotations that were never read.
pub(super) fn finish(reader: Reader<'_>) -> Vec<AnnotationProblem> {
    let Reader { unread, mut problems } = reader;
    let is_satisfied = |name: &str, value| {
        name.strip_prefix(NGINX_PREFIX).is_some_and(|it| ALREADY_SATISFIED.contains(&(it, value)))
    };
    let names = unread
        .into_iter()
        .filter(|(name, value)| is_controller_annotation(name) && !is_satisfied(name, value));
    let (restricting, others): (Vec<&str>, Vec<&str>) =
        names.map(|it| it.0).partition(|it| may_restrict_access(it));
    for (names, is_blocking) in [(restricting, true), (others, false)] {
        let consequence = if is_blocking {
            ", so serving the Ingress could bypass an access restriction"
        } else {
            ""
        };
        problems.extend(names.chunks(NAMES_PER_PROBLEM_MAX).map(|it| {
            let message = match it {
                [name] => format!("annotation {name} is not supported{consequence}"),
                _ => format!("annotations {} are not supported{consequence}", it.join(", ")),
            };
            AnnotationProblem { is_blocking, message }
        }));
    }
    problems
}
