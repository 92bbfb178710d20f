//! DeviceClass: a named category of devices that ResourceClaims can request.

use kactor_json::Value;

use super::{dra, resource_names};
use crate::descriptor::{Kind, Scope, Storage, Strategy};
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::meta;
use crate::preparation;

pub(crate) const KINDS: &[Kind] = &[Kind {
    group: "resource.k8s.io",
    kind: "DeviceClass",
    resource: "deviceclasses",
    singular: "deviceclass",
    scope: Scope::Cluster,
    storage: Storage::new("resource.k8s.io", "resource.k8s.io/v1", "deviceclasses", "DeviceClass"),
    strategy: STRATEGY,
    ..Kind::DEFAULT
}];

const STRATEGY: Strategy = Strategy {
    prepare_create: |class| meta::set_generation(class, 1),
    prepare_update: |new, old| {
        preparation::bump_generation(new, old, json::get(new, "spec") != json::get(old, "spec"));
    },
    validate,
    ..Strategy::DEFAULT
};

fn validate(class: &Value) -> Vec<FieldError> {
    let (spec, path) = (json::get(class, "spec"), FieldPath::new("spec"));
    let mut errors = dra::validate_selectors(spec, &path);
    errors.extend(dra::validate_list(
        spec,
        "config",
        dra::LIST_LEN_MAX,
        &path,
        dra::validate_opaque_config,
    ));
    if let Some(name) = json::get(spec, "extendedResourceName")
        .as_str()
        .filter(|it| !resource_names::is_extended(it))
    {
        let detail = "must be a valid extended resource name";
        errors.push(FieldError::invalid(path.child("extendedResourceName"), name, detail));
    }
    errors
}
