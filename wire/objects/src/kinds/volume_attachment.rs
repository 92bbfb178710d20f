//! VolumeAttachment: a request to attach a volume to a node, and its result.

use kactor_json::{Value, json};

use super::{csi_driver, persistent_volume};
use crate::descriptor::{
    Kind, Scope, Storage, Strategy, Subresource, SubresourceStrategy, UnconditionalUpdate,
};
use crate::field_error::{FieldError, FieldPath, ratcheted_errors};
use crate::json;
use crate::meta;
use crate::names;
use crate::preparation;
use crate::printer::{self, Column, Printer};

pub(crate) const KINDS: &[Kind] = &[Kind {
    group: "storage.k8s.io",
    kind: "VolumeAttachment",
    resource: "volumeattachments",
    singular: "volumeattachment",
    scope: Scope::Cluster,
    subresources: &[Subresource::status("storage.k8s.io", "v1", "VolumeAttachment", STATUS)],
    storage: Storage::new(
        "storage.k8s.io",
        "storage.k8s.io/v1",
        "volumeattachments",
        "VolumeAttachment",
    ),
    strategy: STRATEGY,
    printer: PRINTER,
    ..Kind::DEFAULT
}];

const STRATEGY: Strategy = Strategy {
    prepare_create: |attachment| json::set(attachment, "status", json!({"attached": false})),
    prepare_update: |new, old| json::copy(new, old, "status"),
    validate,
    validate_update: |new, old| {
        meta::validate::validate_immutable(new, old, "spec", &FieldPath::new("spec"))
            .into_iter()
            .collect()
    },
    unconditional_update: UnconditionalUpdate::Reject,
    ..Strategy::DEFAULT
};

const STATUS: SubresourceStrategy = SubresourceStrategy {
    prepare: preparation::prepare_status_only,
    validate: |new, old| ratcheted_errors(validate_status, new, old),
};

const METADATA_BYTES_MAX: usize = 256 * 1024;
const MESSAGE_BYTES_MAX: usize = 1024;

const PRINTER: Printer = Printer {
    columns: &[
        Column::NAME,
        Column { format: "name", ..Column::text("Attacher", "The driver that attaches it.") },
        Column::text("PV", "The PersistentVolume."),
        Column::text("Node", "The node that the volume is attached to."),
        Column::boolean("Attached", "Whether the volume is attached."),
        Column::AGE,
    ],
    cells: |attachment, now| {
        let text = |path| json!(json::text(attachment, path));
        vec![
            json!(meta::name(attachment)),
            text("spec.attacher"),
            text("spec.source.persistentVolumeName"),
            text("spec.nodeName"),
            json!(json::is_true(attachment, "status.attached")),
            printer::age(attachment, now),
        ]
    },
};

fn validate(attachment: &Value) -> Vec<FieldError> {
    let (spec, path) = (json::get(attachment, "spec"), FieldPath::new("spec"));
    let mut errors =
        csi_driver::validate_name(json::text(spec, "attacher"), &path.child("attacher"));
    let source_path = path.child("source");
    let detail = "must specify exactly one of inlineVolumeSpec and persistentVolumeName";
    let volume = json::get(spec, "source.persistentVolumeName").as_str();
    match (volume, json::get(spec, "source.inlineVolumeSpec").is_null()) {
        (None, true) => errors.push(FieldError::required(source_path, detail)),
        (Some(_), false) => errors.push(FieldError::forbidden(source_path, detail)),
        (Some(""), true) => {
            let detail = "must specify non empty persistentVolumeName";
            errors.push(FieldError::required(source_path.child("persistentVolumeName"), detail));
        }
        (Some(name), true) => {
            let path = source_path.child("persistentVolumeName");
            errors.extend(FieldError::each_invalid(&path, name, names::dns1123_subdomain(name)));
        }
        (None, false) => {
            let inline = json::get(spec, "source.inlineVolumeSpec");
            errors.extend(persistent_volume::validate_inline_spec(
                inline,
                &source_path.child("inlineVolumeSpec"),
            ));
        }
    }
    let node = json::text(spec, "nodeName");
    let messages = names::dns1123_subdomain(node);
    errors.extend(FieldError::each_invalid(&path.child("nodeName"), node, messages));
    errors
}

fn validate_status(attachment: &Value) -> Vec<FieldError> {
    let (mut errors, field) = (Vec::new(), "status.attachmentMetadata");
    let bytes: usize = json::entries(attachment, field)
        .map(|(key, it)| key.len() + json::text(it, "").len())
        .sum();
    if bytes > METADATA_BYTES_MAX {
        errors.push(FieldError::too_long(FieldPath::new(field), METADATA_BYTES_MAX));
    }
    for field in ["status.attachError", "status.detachError"] {
        let (error, path) = (json::get(attachment, field), FieldPath::new(field));
        if json::text(error, "message").len() > MESSAGE_BYTES_MAX {
            errors.push(FieldError::too_long(path.child("message"), MESSAGE_BYTES_MAX));
        }
        if let Some(code @ ..0) = json::integer(error, "errorCode") {
            errors.push(FieldError::invalid(
                path.child("errorCode"),
                code,
                names::out_of_range(0, i64::from(i32::MAX)),
            ));
        }
    }
    errors
}
