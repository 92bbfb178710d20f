//! IPAddress: an allocated IP address (the object's name) and its owner.

use kactor_json::{Value, json};

use crate::descriptor::{Kind, Scope, Storage, Strategy};
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::meta;
use crate::names;
use crate::printer::{self, Column, Printer};

pub(crate) const KINDS: &[Kind] = &[Kind {
    group: "networking.k8s.io",
    kind: "IPAddress",
    resource: "ipaddresses",
    singular: "ipaddress",
    scope: Scope::Cluster,
    short_names: &["ip"],
    storage: Storage::new("networking.k8s.io", "networking.k8s.io/v1", "ipaddresses", "IPAddress"),
    strategy: STRATEGY,
    printer: PRINTER,
    ..Kind::DEFAULT
}];

const PARENT_REF_PATH: &str = "spec.parentRef";

const STRATEGY: Strategy = Strategy {
    validate,
    validate_update: |new, old| {
        meta::validate::validate_immutable(
            new,
            old,
            PARENT_REF_PATH,
            &FieldPath::new(PARENT_REF_PATH),
        )
        .into_iter()
        .collect()
    },
    validate_name: names::canonical_ip,
    ..Strategy::DEFAULT
};

const PRINTER: Printer = Printer {
    // As upstream, each row has a third cell, the age, which has no column.
    columns: &[Column::NAME, Column::text("ParentRef", "The object that owns the address.")],
    cells: |address, now| {
        let parent = json::get(address, PARENT_REF_PATH);
        let text = |field| json::text(parent, field);
        let mut printed = text("resource").to_owned();
        if !text("group").is_empty() {
            printed = format!("{printed}.{}", text("group"));
        }
        printed.make_ascii_lowercase();
        for part in [text("namespace"), text("name")].iter().filter(|it| !it.is_empty()) {
            printed = format!("{printed}/{part}");
        }
        vec![json!(meta::name(address)), printer::or_none(printed), printer::age(address, now)]
    },
};

fn validate(address: &Value) -> Vec<FieldError> {
    let (parent, path) = (json::get(address, PARENT_REF_PATH), FieldPath::new(PARENT_REF_PATH));
    if parent.is_null() {
        return vec![FieldError::required(path, "")];
    }
    let mut errors = Vec::new();
    let group = json::text(parent, "group");
    if !group.is_empty() {
        let messages = names::dns1123_subdomain(group);
        errors.extend(FieldError::each_invalid(&path.child("group"), group, messages));
    }
    for (field, is_required) in [("resource", true), ("name", true), ("namespace", false)] {
        let (value, path) = (json::text(parent, field), path.child(field));
        if !value.is_empty() {
            errors.extend(FieldError::each_invalid(&path, value, names::path_segment(value)));
        } else if is_required {
            errors.push(FieldError::required(path, ""));
        }
    }
    errors
}
