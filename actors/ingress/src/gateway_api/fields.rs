//! Finds the fields of an object that kactor does not implement.
//!
//! The installed CRDs may be newer than kactor or from the experimental channel, so the tables list what is
//! implemented. Any other field is either ignored with a warning or, where it may restrict access, prevents the
//! enclosing rule or object from being served.

use kactor_json::Value;

use super::dedicated::ADDRESS_ANNOTATIONS;
use super::translation::{ApiObject, Translation};

/// A dotted path, and the space-separated names of the fields that are implemented at that path. If a path segment is a
/// list, the rest of the path applies to each item.
type KnownFields = (&'static str, &'static str);

pub(super) struct FieldTable {
    /// The paths at which unknown fields are ignored.
    lenient: &'static [KnownFields],
    /// The paths at which unknown fields may restrict access.
    strict: &'static [KnownFields],
}

const REFERENCE: &str = "group kind name namespace";
const CA_VALIDATION: &str = "caCertificateRefs mode";

pub(super) const CLASS: FieldTable =
    FieldTable { lenient: &[("", "controllerName description parametersRef")], strict: &[] };

pub(super) const GATEWAY: FieldTable = FieldTable {
    lenient: &[
        ("", "addresses allowedListeners gatewayClassName infrastructure listeners tls"),
        ("addresses", "type value"),
        ("infrastructure", "parametersRef"),
    ],
    strict: &[
        ("allowedListeners", "namespaces"),
        ("allowedListeners.namespaces", "from selector"),
        ("tls", "backend frontend"),
        ("tls.backend", "clientCertificateRef"),
        ("tls.frontend", "default perPort"),
        ("tls.frontend.default", "validation"),
        ("tls.frontend.default.validation", CA_VALIDATION),
        ("tls.frontend.perPort", "port tls"),
        ("tls.frontend.perPort.tls", "validation"),
        ("tls.frontend.perPort.tls.validation", CA_VALIDATION),
    ],
};

pub(super) const LISTENER_SET: FieldTable =
    FieldTable { lenient: &[("", "listeners parentRef")], strict: &[] };

pub(super) const LISTENER: FieldTable = FieldTable {
    lenient: &[("", "allowedRoutes hostname name port protocol tls")],
    strict: &[
        ("allowedRoutes", "kinds namespaces"),
        ("allowedRoutes.namespaces", "from selector"),
        ("tls", "certificateRefs mode"),
        ("tls.certificateRefs", REFERENCE),
    ],
};

pub(super) const ROUTE: FieldTable = FieldTable {
    lenient: &[
        ("", "hostnames parentRefs rules"),
        ("parentRefs", "group kind name namespace port sectionName"),
    ],
    strict: &[],
};

pub(super) const RULE: FieldTable = FieldTable {
    lenient: &[
        ("", "backendRefs filters matches name timeouts"),
        ("backendRefs", "filters group kind name namespace port weight"),
        ("filters.requestMirror", "backendRef fraction percent"),
        ("filters.requestRedirect", "hostname path port scheme statusCode"),
        ("filters.urlRewrite", "hostname path"),
        ("timeouts", "backendRequest request"),
    ],
    strict: &[
        (
            "filters.cors",
            "allowCredentials allowHeaders allowMethods allowOrigins exposeHeaders maxAge",
        ),
        ("filters.requestHeaderModifier", "add remove set"),
        ("filters.responseHeaderModifier", "add remove set"),
        ("matches", "headers method path queryParams"),
        ("matches.headers", "name type value"),
        ("matches.method", "method service type"),
        ("matches.path", "type value"),
        ("matches.queryParams", "name type value"),
    ],
};

pub(super) const BACKEND_TLS_POLICY: FieldTable = FieldTable {
    lenient: &[],
    strict: &[
        ("", "targetRefs validation"),
        ("validation", "caCertificateRefs hostname subjectAltNames wellKnownCACertificates"),
    ],
};

#[derive(Debug, Clone, thiserror::Error)]
#[error("{0} is not supported, and ignoring it could bypass an access restriction")]
pub(super) struct RestrictingField(String);

impl FieldTable {
    /// Warns about each ignored field of `value`, which is at `location` in the object.
    pub fn warn_ignored(
        &self,
        translation: &mut Translation<'_>,
        object: &ApiObject<'_>,
        (location, value): (&str, &Value),
    ) {
        for field in unknown_fields(self.lenient, location, value) {
            translation.warn(object, "IgnoredField", format!("ignoring unsupported field {field}"));
        }
    }

    pub fn check_restrictions(
        &self,
        location: &str,
        value: &Value,
    ) -> Result<(), RestrictingField> {
        let first = unknown_fields(self.strict, location, value).into_iter().next();
        first.map_or(Ok(()), |it| Err(RestrictingField(it)))
    }
}

fn unknown_fields(table: &[KnownFields], location: &str, value: &Value) -> Vec<String> {
    let mut unknown = Vec::new();
    for (path, known) in table {
        let mut found = vec![(location.to_owned(), value)];
        for field in path.split('.').filter(|it| !it.is_empty()) {
            found = found.into_iter().flat_map(|it| children(it, field)).collect();
        }
        for (location, value) in found {
            for (name, value) in value.as_object().into_iter().flatten() {
                if !known.split(' ').any(|it| it == name) && !is_harmless(name, value) {
                    unknown.push(format!("{location}.{name}"));
                }
            }
        }
    }
    unknown
}

/// Returns the field's value, or its items if it is a list.
fn children<'a>((location, parent): (String, &'a Value), field: &str) -> Vec<(String, &'a Value)> {
    match parent.get(field) {
        None => Vec::new(),
        Some(Value::Array(items)) => {
            let item = |(index, it)| (format!("{location}.{field}[{index}]"), it);
            items.iter().enumerate().map(item).collect()
        }
        Some(value) => vec![(format!("{location}.{field}"), value)],
    }
}

/// Whether nothing in the value is ignored, as with an empty map from a Helm chart.
fn is_harmless(name: &str, value: &Value) -> bool {
    match name {
        "defaultScope" | "useDefaultGateways" => value == "None",
        "annotations" => {
            let mut names = value.as_object().into_iter().flatten();
            names.all(|(name, _)| ADDRESS_ANNOTATIONS.iter().any(|it| name == *it))
        }
        "labels" | "options" => value.as_object().is_none_or(|it| it.is_empty()),
        _ => value.is_null(),
    }
}
