//! The annotations that an administrator has switched off, by name (`disabled-annotations`) or by the risk levels of
//! ingress-nginx (`annotations-risk-level`). An Ingress that has one is blocked.

use std::collections::{BTreeMap, BTreeSet};

use super::reader::{AnnotationProblem, NGINX_PREFIX};
use super::unsupported::is_controller_annotation;
use super::values::{ExpectedFormat, Parsed};

const LOW: &str = "\
    affinity affinity-canary-behavior auth-always-set-cookie auth-keepalive auth-keepalive-requests \
    auth-keepalive-share-vars auth-keepalive-timeout auth-method auth-secret-type \
    auth-tls-pass-certificate-to-upstream auth-tls-verify-depth auth-type backend-protocol canary canary-weight \
    canary-weight-total client-body-buffer-size connection-proxy-header cors-allow-credentials cors-max-age \
    custom-http-errors default-backend disable-proxy-intercept-errors enable-access-log enable-cors \
    enable-global-auth enable-modsecurity enable-opentelemetry enable-owasp-core-rules enable-rewrite-log \
    from-to-www-redirect http2-push-preload limit-allowlist limit-burst-multiplier limit-connections limit-rate \
    limit-rate-after limit-rpm limit-rps limit-whitelist load-balance mirror-request-body \
    opentelemetry-trust-incoming-span permanent-redirect-code proxy-buffer-size proxy-buffering \
    proxy-buffers-number proxy-busy-buffers-size proxy-connect-timeout proxy-http-version \
    proxy-max-temp-file-size proxy-next-upstream-timeout proxy-next-upstream-tries proxy-read-timeout \
    proxy-request-buffering proxy-send-timeout proxy-ssl-protocols proxy-ssl-server-name proxy-ssl-verify \
    proxy-ssl-verify-depth relative-redirects satisfy service-upstream session-cookie-change-on-failure \
    session-cookie-conditional-samesite-none session-cookie-samesite session-cookie-secure ssl-ciphers \
    ssl-passthrough ssl-prefer-server-ciphers ssl-redirect temporal-redirect-code upstream-hash-by-subset \
    upstream-hash-by-subset-size upstream-vhost use-port-in-redirects use-regex";
const MEDIUM: &str = "\
    affinity-mode allowlist-source-range app-root auth-cache-duration auth-cache-key auth-proxy-set-headers \
    auth-realm auth-request-redirect auth-response-headers auth-secret auth-signin-redirect-param \
    auth-tls-secret auth-tls-verify-client canary-by-cookie canary-by-header canary-by-header-pattern \
    canary-by-header-value cors-allow-headers cors-allow-methods cors-allow-origin cors-expose-headers \
    custom-headers denylist-source-range fastcgi-index fastcgi-params-configmap force-ssl-redirect \
    opentelemetry-operation-name permanent-redirect preserve-trailing-slash proxy-body-size proxy-cookie-domain \
    proxy-cookie-path proxy-next-upstream proxy-redirect-from proxy-redirect-to proxy-ssl-ciphers \
    proxy-ssl-secret rewrite-target session-cookie-domain session-cookie-expires session-cookie-max-age \
    session-cookie-name session-cookie-path temporal-redirect whitelist-source-range x-forwarded-prefix";
const HIGH: &str = "\
    auth-signin auth-tls-error-page auth-tls-match-cn auth-url mirror-host mirror-target \
    modsecurity-transaction-id proxy-ssl-name server-alias upstream-hash-by";
const CRITICAL: &str = "\
    auth-snippet configuration-snippet modsecurity-snippet server-snippet stream-snippet";
/// The annotations of each risk level, from the lowest to the highest.
const LEVELS: [(&str, &str); 4] =
    [("Low", LOW), ("Medium", MEDIUM), ("High", HIGH), ("Critical", CRITICAL)];
/// Old names that have the same effect as the new ones.
const SYNONYMS: [[&str; 2]; 2] =
    [["allowlist-source-range", "whitelist-source-range"], ["limit-allowlist", "limit-whitelist"]];
/// Maximum number of annotations in the message, so that it fits in an Event.
const NAMES_MAX: usize = 4;

/// Whether ingress-nginx has this annotation. `name` has no prefix.
pub(super) fn is_nginx_name(name: &str) -> bool {
    LEVELS.iter().any(|it| it.1.split(' ').any(|it| it == name))
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct AnnotationSwitch {
    /// With their prefixes.
    names: BTreeSet<String>,
    /// A setting could not be read, so it may have meant any annotation of an ingress controller.
    is_invalid: bool,
}

impl AnnotationSwitch {
    /// A name without a prefix must be an annotation of ingress-nginx, so that a typo does not leave one on.
    pub fn disable_names(&mut self, text: &str) -> Parsed<()> {
        for name in text.split([',', ' ', '\n']).map(str::trim).filter(|it| !it.is_empty()) {
            let short = name.strip_prefix(NGINX_PREFIX).unwrap_or(name);
            if is_nginx_name(short) {
                let synonyms = SYNONYMS.into_iter().filter(|it| it.contains(&short)).flatten();
                self.names.extend(synonyms.map(|it| format!("{NGINX_PREFIX}{it}")));
                self.names.insert(format!("{NGINX_PREFIX}{short}"));
            } else if short.contains('/') && !short.contains('*') {
                self.names.insert(name.to_owned());
            } else {
                self.is_invalid = true;
                return Err(ExpectedFormat(
                    "annotations of ingress-nginx, or names with their prefix, separated by commas",
                ));
            }
        }
        Ok(())
    }

    /// Switches off the annotations above this level. An invalid level counts as the lowest.
    pub fn set_risk_level(&mut self, text: &str) -> Parsed<()> {
        let index = LEVELS.iter().position(|it| it.0.eq_ignore_ascii_case(text));
        let above = LEVELS.iter().skip(index.unwrap_or(0) + 1).flat_map(|it| it.1.split(' '));
        self.names.extend(above.map(|it| format!("{NGINX_PREFIX}{it}")));
        index.map(drop).ok_or(ExpectedFormat("Low, Medium, High or Critical"))
    }

    pub fn is_off(&self, name: &str) -> bool {
        self.names.contains(name) || (self.is_invalid && is_controller_annotation(name))
    }

    /// Returns a blocking problem if any of the annotations is switched off.
    pub fn check(&self, annotations: &BTreeMap<String, String>) -> Option<AnnotationProblem> {
        let names = annotations.keys().map(String::as_str).filter(|it| self.is_off(it));
        let names: Vec<&str> = names.take(NAMES_MAX).collect();
        (!names.is_empty()).then(|| {
            let message = format!(
                "annotation {} is switched off by disabled-annotations or annotations-risk-level in the ConfigMap \
                 kube-system/ingress-settings",
                names.join(", ")
            );
            AnnotationProblem { is_blocking: true, message }
        })
    }
}
