//! ClusterTrustBundle: a set of root certificates that pods can mount, optionally on behalf of a signer.

use std::collections::BTreeMap;

use kactor_json::{Value, json};
use kactor_pki::pem_certificates::{self, PemBlock};

use super::signer;
use crate::descriptor::{Kind, Scope, SelectableField, Storage, Strategy, UnconditionalUpdate};
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::meta;
use crate::names;
use crate::printer::{self, Column, Printer};

const GROUP: &str = "certificates.k8s.io";
const KIND: &str = "ClusterTrustBundle";
const BUNDLE_BYTES_MAX: usize = 1 << 20;

pub(crate) const KINDS: &[Kind] = &[Kind {
    group: GROUP,
    kind: KIND,
    resource: "clustertrustbundles",
    singular: "clustertrustbundle",
    scope: Scope::Cluster,
    storage: Storage::new(GROUP, "certificates.k8s.io/v1", "clustertrustbundles", KIND),
    strategy: STRATEGY,
    selectable_fields: &[SelectableField::text(&["spec.signerName"])],
    printer: PRINTER,
    ..Kind::DEFAULT
}];

const STRATEGY: Strategy = Strategy {
    validate_create,
    validate_update,
    // The rest of the rule depends on the signer, so it is in `validate_create`.
    validate_name: names::path_segment,
    unconditional_update: UnconditionalUpdate::Reject,
    ..Strategy::DEFAULT
};

const PRINTER: Printer = Printer {
    columns: &[Column::NAME, Column::text("SignerName", "The signer that the bundle belongs to.")],
    cells: |bundle, _| {
        vec![json!(meta::name(bundle)), printer::or_none(json::text(bundle, "spec.signerName"))]
    },
};

fn validate_create(bundle: &Value) -> Vec<FieldError> {
    let (name, signer_name) = (meta::name(bundle), json::text(bundle, "spec.signerName"));
    let mut errors = Vec::new();
    if !name.is_empty() {
        let details = signer::validate_bundle_name(signer_name, name);
        errors.extend(FieldError::each_invalid(&FieldPath::new("metadata.name"), name, details));
    }
    if !signer_name.is_empty() {
        errors.extend(signer::validate_name(signer_name, &FieldPath::new("spec.signerName")));
    }
    errors.extend(validate_anchors(json::text(bundle, "spec.trustBundle")));
    errors
}

fn validate_update(new: &Value, old: &Value) -> Vec<FieldError> {
    let anchors = json::text(new, "spec.trustBundle");
    let is_unchanged = anchors == json::text(old, "spec.trustBundle");
    let mut errors = if is_unchanged { Vec::new() } else { validate_anchors(anchors) };
    let path = FieldPath::new("spec.signerName");
    errors.extend(meta::validate::validate_immutable(new, old, path.as_str(), &path));
    errors
}

fn validate_anchors(text: &str) -> Vec<FieldError> {
    let path = FieldPath::new("spec.trustBundle");
    if text.len() > BUNDLE_BYTES_MAX {
        return vec![FieldError::too_long(path, BUNDLE_BYTES_MAX)];
    }
    let blocks = pem_certificates::blocks(text);
    let mut details = Vec::new();
    let mut positions: BTreeMap<&[u8], Vec<String>> = BTreeMap::new();
    for (index, block) in blocks.iter().enumerate() {
        details.extend(anchor_problem(block).map(|it| format!("entry {index} {it}")));
        positions.entry(block.der.as_slice()).or_default().push(index.to_string());
    }
    if blocks.is_empty() {
        details.push("at least one trust anchor must be provided".to_owned());
    }
    if details.is_empty() {
        for indices in positions.values().filter(|it| it.len() > 1) {
            details.push(format!("duplicate trust anchor (indices [{}])", indices.join(" ")));
        }
    }
    FieldError::each_invalid(&path, "<value omitted>", details)
}

fn anchor_problem(block: &PemBlock) -> Option<String> {
    if !block.is_certificate() {
        return Some(format!("has bad block type: {}", block.label));
    }
    let problem = match block.parse_certificate() {
        _ if block.has_headers => "has PEM block headers",
        None => "does not parse as X.509",
        Some(it) if !it.is_ca => "does not have the CA bit set",
        Some(_) => return None,
    };
    Some(problem.to_owned())
}
