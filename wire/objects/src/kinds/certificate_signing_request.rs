//! CertificateSigningRequest (CSR): the requestor, the signer, the approval and the issued certificate.
//!
//! The API server sets the requestor: a create discards the client's values, and `set_requestor` writes the
//! authenticated user.

use std::collections::BTreeSet;

use base64::Engine as _;
use kactor_json::{Value, json};

use crate::descriptor::{
    Kind, Scope, SelectableField, Storage, Strategy, Subresource, SubresourceAccess, Verb,
};
use crate::field_error::{FieldError, FieldPath};
use crate::human_duration;
use crate::json;
use crate::meta;
use crate::names;
use crate::preparation;
use crate::printer::{self, Column, Printer};

mod conditions;

const GROUP: &str = "certificates.k8s.io";
const KIND: &str = "CertificateSigningRequest";

pub(crate) const KINDS: &[Kind] = &[Kind {
    group: GROUP,
    kind: KIND,
    resource: "certificatesigningrequests",
    singular: "certificatesigningrequest",
    scope: Scope::Cluster,
    short_names: &["csr"],
    subresources: &[
        Subresource {
            name: "approval",
            group: GROUP,
            version: "v1",
            kind: KIND,
            verbs: Verb::GET_PATCH_UPDATE,
            access: SubresourceAccess::Object(conditions::APPROVAL),
        },
        Subresource::status(GROUP, "v1", KIND, conditions::STATUS),
    ],
    storage: Storage::new(GROUP, "certificates.k8s.io/v1", "certificatesigningrequests", KIND),
    strategy: STRATEGY,
    selectable_fields: &[SelectableField::text(&["spec.signerName"])],
    printer: PRINTER,
    ..Kind::DEFAULT
}];

const EXPIRATION_SECONDS_MIN: i64 = 600;
const REQUESTOR_FIELDS: [&str; 4] = ["spec.username", "spec.uid", "spec.groups", "spec.extra"];
const USAGES: &[&str] = &[
    "any",
    "cert sign",
    "client auth",
    "code signing",
    "content commitment",
    "crl sign",
    "data encipherment",
    "decipher only",
    "digital signature",
    "email protection",
    "encipher only",
    "ipsec end system",
    "ipsec tunnel",
    "ipsec user",
    "key agreement",
    "key encipherment",
    "microsoft sgc",
    "netscape sgc",
    "ocsp signing",
    "s/mime",
    "server auth",
    "signing",
    "timestamping",
];

const STRATEGY: Strategy = Strategy {
    prepare_create: |request| {
        preparation::reset_status(request);
        for field in REQUESTOR_FIELDS {
            json::remove(request, field);
        }
    },
    set_requestor: Some(set_requestor),
    prepare_update: |new, old| {
        json::copy(new, old, "spec");
        json::copy(new, old, "status");
    },
    validate,
    validate_name: names::path_segment,
    ..Strategy::DEFAULT
};

/// Records the requestor. `user` is a `UserInfo` with `username`, `uid`, `groups` and `extra`.
pub fn set_requestor(request: &mut Value, user: &Value) {
    for field in REQUESTOR_FIELDS {
        let value = json::get(user, field.trim_start_matches("spec."));
        match json::is_empty(value) {
            true => drop(json::remove(request, field)),
            false => json::set(request, field, value.clone()),
        }
    }
}

const PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column::AGE,
        Column::text("SignerName", "The requested signer."),
        Column::text("Requestor", "The user who created the request."),
        Column::text("RequestedDuration", "The requested validity of the certificate."),
        Column::text("Condition", "Whether it was approved and signed."),
    ],
    cells: |request, now| {
        let seconds = json::integer(request, "spec.expirationSeconds");
        let duration = seconds.and_then(|it| u64::try_from(it).ok());
        let duration =
            duration.map(|it| human_duration::format(std::time::Duration::from_secs(it)));
        vec![
            json!(meta::name(request)),
            printer::age(request, now),
            printer::or_none(json::text(request, "spec.signerName")),
            json!(json::text(request, "spec.username")),
            printer::or_none(duration.unwrap_or_default()),
            json!(conditions::format_condition(request)),
        ]
    },
};

fn validate(request: &Value) -> Vec<FieldError> {
    let (spec, path) = (json::get(request, "spec"), FieldPath::new("spec"));
    let mut errors = Vec::new();
    let encoded = json::text(spec, "request");
    let decoded = base64::engine::general_purpose::STANDARD.decode(encoded).unwrap_or_default();
    let pem_header = b"-----BEGIN CERTIFICATE REQUEST-----";
    if !decoded.windows(pem_header.len()).any(|it| it == pem_header) {
        let detail = "PEM block type must be CERTIFICATE REQUEST";
        errors.push(FieldError::invalid(path.child("request"), encoded, detail));
    }
    let (usages, usages_path) = (json::list(spec, "usages"), path.child("usages"));
    if usages.is_empty() {
        errors.push(FieldError::required(usages_path.clone(), ""));
    }
    let mut seen = BTreeSet::new();
    for (index, usage) in usages.iter().enumerate() {
        let text = usage.as_str().unwrap_or("");
        if !USAGES.contains(&text) {
            errors.push(FieldError::not_supported(usages_path.index(index), text, USAGES));
        } else if !seen.insert(text) {
            errors.push(FieldError::duplicate(usages_path.index(index), text));
        }
    }
    errors.extend(validate_signer(json::text(spec, "signerName"), &path.child("signerName")));
    if let Some(seconds @ ..EXPIRATION_SECONDS_MIN) = json::integer(spec, "expirationSeconds") {
        let detail = "may not specify a duration less than 600 seconds (10 minutes)";
        errors.push(FieldError::invalid(path.child("expirationSeconds"), seconds, detail));
    }
    errors.extend(conditions::validate(request));
    errors
}

fn validate_signer(signer: &str, path: &FieldPath) -> Vec<FieldError> {
    if signer == "kubernetes.io/legacy-unknown" {
        let detail = "the legacy signerName is not allowed via this API version";
        return vec![FieldError::invalid(path.clone(), signer, detail)];
    }
    validate_signer_format(signer, path)
}

/// Validates a signer name such as `example.com/signer`.
pub(super) fn validate_signer_format(signer: &str, path: &FieldPath) -> Vec<FieldError> {
    if signer.is_empty() {
        return vec![FieldError::required(path.clone(), "")];
    }
    let invalid = |value: &str, detail: String| FieldError::invalid(path.clone(), value, detail);
    let parts: Vec<&str> = signer.split('/').collect();
    let [domain, rest] = parts.as_slice() else {
        let detail =
            "must be a fully qualified domain and path of the form 'example.com/signer-name'";
        return vec![invalid(signer, detail.to_owned())];
    };
    type Validator = fn(&str) -> Vec<String>;
    let rules: [(&str, Validator); 2] =
        [(*domain, names::dns1123_label), (*rest, names::dns1123_subdomain)];
    let mut errors = Vec::new();
    for (part, rule) in rules {
        if let Some(label) = part.split('.').find(|it| !rule(it).is_empty()) {
            for detail in rule(label) {
                errors.push(invalid(part, format!("validating label \"{label}\": {detail}")));
            }
        }
    }
    if !domain.contains('.') {
        let detail = "should be a domain with at least two segments separated by dots";
        errors.push(invalid(domain, detail.to_owned()));
    }
    errors
}
