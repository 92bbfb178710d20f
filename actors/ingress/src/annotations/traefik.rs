//! Explains why an Ingress with Traefik middlewares is not served, and what to do about it.
//!
//! The proxy does not read Middleware objects. Their names only select the advice, never the behavior: a middleware
//! named `redirect` may well be a chain that includes a login.

use super::reader::Reader;

const MIDDLEWARES: &str = "traefik.ingress.kubernetes.io/router.middlewares";
/// Keeps the message within the size of an Event.
const REPLACEMENTS_MAX: usize = 4;

/// Words in a middleware's name, and the annotations that probably replace it. The first match counts.
const REPLACEMENTS: &[(&[&str], &str)] = &[
    (&["basic"], "auth-type and auth-secret"),
    (&["auth", "sso", "login", "oidc"], "auth-url (or auth-type for basicAuth)"),
    (&["allow", "white", "internal", "local", "private"], "allowlist-source-range"),
    (&["www"], "from-to-www-redirect"),
    (&["https", "ssl", "scheme"], "force-ssl-redirect"),
    (&["redirect"], "force-ssl-redirect or permanent-redirect"),
    (&["strip", "prefix", "rewrite", "replace"], "rewrite-target"),
    (&["buffer", "body", "upload"], "proxy-body-size"),
    (&["rate", "limit"], "limit-rps"),
    (&["cors"], "enable-cors"),
    (&["header", "hsts"], "configuration-snippet with more_set_headers"),
    (&["error"], "custom-http-errors"),
];

pub(super) fn refuse_middlewares(reader: &mut Reader<'_>) {
    let Some(names) = reader.read_or_block(MIDDLEWARES, Ok).filter(|it| !it.is_empty()) else {
        return;
    };
    let mut found: Vec<&str> = Vec::new();
    for name in names.to_ascii_lowercase().split(',') {
        let entry = REPLACEMENTS.iter().find(|it| it.0.iter().any(|word| name.contains(word)));
        let replacement = entry.map(|it| it.1).filter(|it| !found.contains(it));
        found.extend(replacement);
    }
    found.truncate(REPLACEMENTS_MAX);
    let guess = match found.is_empty() {
        true => String::new(),
        false => format!(" (the names suggest {})", found.join("; ")),
    };
    let problem = format!(
        "is not supported, and a middleware may restrict access. To keep Traefik, install it, start the control hosts \
         with --disable ingress, and use its class. Or replace each middleware with nginx.ingress.kubernetes.io \
         annotations{guess}, as docs/traefik.md describes"
    );
    reader.block(MIDDLEWARES, &problem);
}
