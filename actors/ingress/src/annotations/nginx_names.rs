//! Tells the access control annotations of ingress-nginx from names that it does not have.
//!
//! ingress-nginx ignores a name that it does not know, and so does kactor. The exception is a near miss of a
//! restriction: its author believes that the site is protected, and earlier versions of kactor did not serve it.

use super::switch::is_nginx_name;

/// An unknown name with one of these, once its separators are removed, is meant as a restriction.
const KEYWORDS: &[&str] =
    &["allowlist", "auth", "blacklist", "blocklist", "denylist", "sourcerange", "whitelist"];
/// Maximum number of wrong, missing or extra letters in a near miss. Two swapped letters count as two.
const TYPOS_MAX: usize = 2;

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
    ACCESS_CONTROL.contains(&name) || (!is_nginx_name(name) && is_near_miss(name))
}

fn is_near_miss(name: &str) -> bool {
    let name = letters(name);
    KEYWORDS.iter().any(|it| name.contains(*it))
        || ACCESS_CONTROL
            .iter()
            .any(|it| is_within(name.as_bytes(), letters(it).as_bytes(), TYPOS_MAX))
}

fn letters(name: &str) -> String {
    name.chars().filter(char::is_ascii_alphanumeric).map(|it| it.to_ascii_lowercase()).collect()
}

/// Whether the edit distance is at most `typos`.
fn is_within(left: &[u8], right: &[u8], typos: usize) -> bool {
    match (left, right) {
        ([a, left @ ..], [b, right @ ..]) if a == b => is_within(left, right, typos),
        ([_, left_rest @ ..], [_, right_rest @ ..]) => {
            typos > 0
                && (is_within(left_rest, right_rest, typos - 1)
                    || is_within(left_rest, right, typos - 1)
                    || is_within(left, right_rest, typos - 1))
        }
        _ => left.len() + right.len() <= typos,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn near_miss_of_a_restriction_counts_as_one() {
        for (name, expected) in [
            ("whitelist-source-ranges", true),
            ("whitlist-sorce-range", true),
            ("Allow_List", true),
            ("basic-auth", true),
            ("atuh-url", true),
            ("limit-rsp", true),
            ("server-snipet", true),
            ("auth-cache-key", false),
            ("limit-rate", false),
            ("ssl-protocols", false),
            ("enable-security-headers", false),
        ] {
            assert_eq!(is_access_control(name), expected, "{name}");
        }
    }
}
