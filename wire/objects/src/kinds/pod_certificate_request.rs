//! PodCertificateRequest: a node asks a signer for a certificate for one of its pods.
//!
//! The checks that need the caller or the current time are in the API's admission plugins.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kactor_json::{Value, json};
use kactor_pki::stub_request::{self, StubRequestError};

use super::signer;
use crate::descriptor::{
    Kind, SelectableField, Storage, Strategy, Subresource, SubresourceStrategy, UnconditionalUpdate,
};
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::meta;
use crate::names;
use crate::preparation;
use crate::printer::{self, Column, Printer};

mod status;

const GROUP: &str = "certificates.k8s.io";
const KIND: &str = "PodCertificateRequest";
const DEFAULT_LIFETIME_SECONDS: i64 = 86_400;
const STUB_REQUEST_BYTES_MAX: usize = 10 * 1024;
const UID_BYTES_MAX: usize = 128;

pub(crate) const KINDS: &[Kind] = &[Kind {
    group: GROUP,
    kind: KIND,
    resource: "podcertificaterequests",
    singular: "podcertificaterequest",
    subresources: &[Subresource::status(GROUP, "v1", KIND, STATUS)],
    storage: Storage::new(GROUP, "certificates.k8s.io/v1", "podcertificaterequests", KIND),
    strategy: STRATEGY,
    selectable_fields: &[
        SelectableField::text(&["spec.nodeName"]),
        SelectableField::text(&["spec.podName"]),
        SelectableField::text(&["spec.signerName"]),
    ],
    printer: PRINTER,
    ..Kind::DEFAULT
}];

const STRATEGY: Strategy = Strategy {
    apply_defaults: |request| {
        json::default_if_missing(request, "spec.maxExpirationSeconds", DEFAULT_LIFETIME_SECONDS)
    },
    prepare_create: preparation::reset_status,
    prepare_update: |new, old| json::copy(new, old, "status"),
    validate_create,
    validate_update: |new, old| {
        let path = FieldPath::new("spec");
        meta::validate::validate_immutable(new, old, "spec", &path).into_iter().collect()
    },
    unconditional_update: UnconditionalUpdate::Reject,
    ..Strategy::DEFAULT
};

const STATUS: SubresourceStrategy = SubresourceStrategy {
    prepare: preparation::prepare_status_only,
    validate: |new, old| status::validate(new, old, &decode_stub_request(old)),
};

const PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column::text("PodName", "The pod that the certificate is for."),
        Column::text("ServiceAccountName", "The pod's service account."),
        Column::text("NodeName", "The pod's node."),
        Column::text("SignerName", "The requested signer."),
        Column::text("State", "Pending, Issued, Denied or Failed."),
        Column::text("UnverifiedUserAnnotations", "What the pod's author passes to the signer.")
            .wide(),
    ],
    cells: |request, _| {
        let annotations = json::text_map(request, "spec.unverifiedUserAnnotations");
        let pairs: Vec<String> =
            annotations.iter().map(|(key, value)| format!("{key}={value}")).collect();
        vec![
            json!(meta::name(request)),
            json!(json::text(request, "spec.podName")),
            json!(json::text(request, "spec.serviceAccountName")),
            json!(json::text(request, "spec.nodeName")),
            json!(json::text(request, "spec.signerName")),
            json!(status::outcome(request).unwrap_or("Pending")),
            printer::or_none(pairs.join(",")),
        ]
    },
};

fn decode_stub_request(request: &Value) -> Vec<u8> {
    STANDARD.decode(json::text(request, "spec.stubPKCS10Request")).unwrap_or_default()
}

fn validate_create(request: &Value) -> Vec<FieldError> {
    let (spec, path) = (json::get(request, "spec"), FieldPath::new("spec"));
    let signer_name = json::text(spec, "signerName");
    let mut errors = signer::validate_name(signer_name, &path.child("signerName"));
    errors.extend(signer::validate_user_annotations(
        json::get(spec, "unverifiedUserAnnotations"),
        &path.child("unverifiedUserAnnotations"),
    ));
    for (name_field, uid_field) in [
        ("podName", "podUID"),
        ("serviceAccountName", "serviceAccountUID"),
        ("nodeName", "nodeUID"),
    ] {
        let (name, uid) = (json::text(spec, name_field), json::text(spec, uid_field));
        errors.extend(FieldError::check(&path.child(name_field), name, names::dns1123_subdomain));
        if uid.is_empty() {
            errors.push(FieldError::invalid(path.child(uid_field), uid, "must not be empty"));
        } else if uid.len() > UID_BYTES_MAX {
            errors.push(FieldError::too_long(path.child(uid_field), UID_BYTES_MAX));
        }
    }
    let (min, max) = (signer::LIFETIME_SECONDS_MIN, signer::lifetime_seconds_max(signer_name));
    let seconds = json::integer(spec, "maxExpirationSeconds").unwrap_or(0);
    if !(min..=max).contains(&seconds) {
        let detail = format!("must be in the range [{min}, {max}]");
        errors.push(FieldError::invalid(path.child("maxExpirationSeconds"), seconds, detail));
    }
    let der = decode_stub_request(request);
    errors.extend(validate_stub_request(&der, path.child("stubPKCS10Request")));
    errors
}

fn validate_stub_request(der: &[u8], path: FieldPath) -> Option<FieldError> {
    if der.is_empty() {
        return Some(FieldError::required(path, ""));
    }
    if der.len() > STUB_REQUEST_BYTES_MAX {
        return Some(FieldError::too_long(path, STUB_REQUEST_BYTES_MAX));
    }
    let error = stub_request::verify(der).err()?;
    let detail = error.to_string();
    Some(match error {
        StubRequestError::ModulusSize { bits } => {
            FieldError::invalid(path, format!("{bits}-bit modulus"), detail)
        }
        _ => FieldError::invalid_without_value(path, detail),
    })
}
