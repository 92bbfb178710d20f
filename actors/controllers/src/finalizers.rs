//! Adds or removes one finalizer. The patch replaces the whole list, so it requires the observed revision.

use kactor_cache::Meta;
use serde_json::json;

use crate::plan::Plan;

pub(crate) fn add(plan: &mut Plan, object: &Meta, name: &str) {
    let mut finalizers: Vec<&str> = object.finalizers.iter().map(String::as_str).collect();
    finalizers.push(name);
    plan.patch_if_unchanged(object, json!({"metadata": {"finalizers": finalizers}}));
}

pub(crate) fn remove(plan: &mut Plan, object: &Meta, name: &str) {
    let remaining: Vec<&String> = object.finalizers.iter().filter(|it| *it != name).collect();
    plan.patch_if_unchanged(object, json!({"metadata": {"finalizers": remaining}}));
}
