//! Reads an Ingress's annotations one by one, and tracks which are invalid and which are still unread.

use std::collections::BTreeMap;

use super::values::ExpectedFormat;

pub(crate) const NGINX_PREFIX: &str = "nginx.ingress.kubernetes.io/";

/// As in ingress-nginx, these count as absent if their value is empty, which is common in the output of charts. No
/// restriction is among them, because there an empty value is more likely a mistake.
const OPTIONAL_VALUES: &[&str] = &[
    "affinity",
    "app-root",
    "backend-protocol",
    "canary-by-cookie",
    "canary-by-header",
    "canary-by-header-pattern",
    "canary-by-header-value",
    "canary-weight",
    "canary-weight-total",
    "custom-http-errors",
    "default-backend",
    "permanent-redirect",
    "rewrite-target",
    "server-alias",
    "temporal-redirect",
    "upstream-hash-by",
    "upstream-vhost",
    "use-regex",
    "x-forwarded-prefix",
];

/// A problem with one or more annotations.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct AnnotationProblem {
    /// The Ingress must not be served.
    pub is_blocking: bool,
    /// Names the annotation. It never quotes the value, which may be confidential.
    pub message: String,
}

pub(super) struct Reader<'a> {
    pub unread: BTreeMap<&'a str, &'a str>,
    pub problems: Vec<AnnotationProblem>,
}

/// A name without a prefix gets the ingress-nginx prefix.
fn full_name(name: &str) -> String {
    if name.contains('/') { name.to_owned() } else { format!("{NGINX_PREFIX}{name}") }
}

impl<'a> Reader<'a> {
    pub fn new(annotations: &'a BTreeMap<String, String>) -> Self {
        let unread = annotations.iter().map(|(name, value)| (name.as_str(), value.trim()));
        let unread = unread.filter(|(name, value)| {
            let is_optional = |it: &str| OPTIONAL_VALUES.contains(&it);
            !value.is_empty() || !name.strip_prefix(NGINX_PREFIX).is_some_and(is_optional)
        });
        Self { unread: unread.collect(), problems: Vec::new() }
    }

    pub fn has(&self, name: &str) -> bool {
        self.unread.contains_key(full_name(name).as_str())
    }

    /// Returns the value of an annotation, which stays unread.
    pub fn peek(&self, name: &str) -> Option<&'a str> {
        self.unread.get(full_name(name).as_str()).copied()
    }

    /// Reads an annotation whose invalid value blocks the Ingress.
    pub fn read_or_block<T>(
        &mut self,
        name: &str,
        parse: impl FnOnce(&'a str) -> Result<T, ExpectedFormat>,
    ) -> Option<T> {
        self.read(name, true, parse)
    }

    /// Reads an annotation whose invalid value is ignored with a warning.
    pub fn read_or_warn<T>(
        &mut self,
        name: &str,
        parse: impl FnOnce(&'a str) -> Result<T, ExpectedFormat>,
    ) -> Option<T> {
        self.read(name, false, parse)
    }

    pub fn block(&mut self, name: &str, problem: &str) {
        self.report(name, true, problem);
    }

    pub fn warn(&mut self, name: &str, problem: &str) {
        self.report(name, false, problem);
    }

    fn read<T>(
        &mut self,
        name: &str,
        is_blocking: bool,
        parse: impl FnOnce(&'a str) -> Result<T, ExpectedFormat>,
    ) -> Option<T> {
        let parsed = parse(self.unread.remove(full_name(name).as_str())?);
        let report = |it: ExpectedFormat| {
            self.report(name, is_blocking, &format!("has an invalid value: {it}"))
        };
        parsed.map_err(report).ok()
    }

    fn report(&mut self, name: &str, is_blocking: bool, problem: &str) {
        let message = format!("annotation {} {problem}", full_name(name));
        self.problems.push(AnnotationProblem { is_blocking, message });
    }
}
