//! Tells the access control annotations of ingress-nginx from names that it does not have.
//!
//! ingress-nginx ignores a name that it does not know, so such an annotation never protected anything.

/// The annotations that restrict access or take part in it, including those that releases up to 1.11 had.
const ACCESS_CONTROL: &[&str] = &[
    "allowlist-source-range",
    "auth-method",
    "auth-proxy-set-headers",
    "auth-realm",
    "auth-response-headers",
    "auth-secret",
    "auth-secret-type",
    "auth-signin",
    "auth-signin-redirect-param",
    "auth-snippet",
    "auth-tls-match-cn",
    "auth-tls-pass-certificate-to-upstream",
    "auth-tls-secret",
    "auth-tls-verify-client",
    "auth-tls-verify-depth",
    "auth-type",
    "auth-url",
    "configuration-snippet",
    "denylist-source-range",
    "enable-global-auth",
    "enable-modsecurity",
    "enable-owasp-core-rules",
    "global-rate-limit",
    "limit-allowlist",
    "limit-burst-multiplier",
    "limit-connections",
    "limit-rpm",
    "limit-rps",
    "limit-whitelist",
    "lua-resty-waf",
    "modsecurity-snippet",
    "satisfy",
    "server-snippet",
    "stream-snippet",
    "whitelist-source-range",
];

/// `name` has no prefix.
pub(super) fn is_access_control(name: &str) -> bool {
    ACCESS_CONTROL.contains(&name)
}
