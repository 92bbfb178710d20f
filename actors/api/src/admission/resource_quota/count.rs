//! Recounts a quota's usage from the stored objects.
//!
//! Writing a status without `used` requests a recount. Omitting `hard` as well copies the limits from the spec. The
//! quota controller does so when spec and status differ, and periodically as a resync. Any concurrent change in usage
//! writes the quota, so a recount commits only if it is still correct.

use std::collections::BTreeSet;

use kactor_json::{Value, json};
use kactor_objects::{json, meta};
use kactor_protocol::store::Key;
use kactor_protocol::time::Timestamp;

use super::extended_resources::ClaimCounter;
use super::{scopes, usage};
use crate::admission::deps::AdmissionDeps;
use crate::admission::resource_list::{self, ResourceList};

/// The annotation that holds the time of the last recount that excluded overdue pods, which are pods stuck terminating
/// long after their grace period. The recount has already subtracted their usage, so deleting them must not release it
/// again.
const OVERDUE_CUTOFF_ANNOTATION: &str = "kactor.io/overdue-pods-left-out";

pub(super) fn overdue_cutoff(quota: &Value) -> Option<Timestamp> {
    meta::annotation(quota, OVERDUE_CUTOFF_ANNOTATION)?.parse().ok()
}

/// Fills in the missing parts of the status.
pub(super) fn fill_status(deps: &AdmissionDeps, quota: &mut Value, old: &Value) {
    if json::is_empty(json::get(quota, "status.hard")) {
        // A recount request must not change the metadata, which may be newer than the requester's copy.
        for field in ["annotations", "finalizers", "labels", "managedFields"] {
            json::copy(quota, old, &format!("metadata.{field}"));
        }
        let hard = json::get(quota, "spec.hard").clone();
        if json::is_empty(&hard) {
            return;
        }
        json::set(quota, "status", json!({"hard": hard}));
    }
    let hard = resource_list::parse(json::get(quota, "status.hard"));
    let reported = resource_list::parse(json::get(quota, "status.used"));
    if hard.keys().all(|it| reported.contains_key(it)) {
        return;
    }
    // Truncated to seconds like the annotation, because later writes exclude pods based on the annotation.
    let now = Timestamp::from_seconds(deps.env.wall().seconds());
    let (total, has_excluded_pods) = count_usage(deps, quota, &hard, now);
    let used: ResourceList =
        hard.keys().map(|name| (name.clone(), resource_list::get(&total, name))).collect();
    json::set(quota, "status.used", resource_list::to_value(&used));
    if has_excluded_pods {
        meta::set_annotation(quota, OVERDUE_CUTOFF_ANNOTATION, &now.rfc3339());
    } else if overdue_cutoff(quota).is_some() {
        let annotations = json::ensure_object(json::entry_mut(quota, "metadata.annotations"));
        annotations.remove(OVERDUE_CUTOFF_ANNOTATION);
        if annotations.is_empty() {
            json::remove(quota, "metadata.annotations");
        }
    }
}

/// Returns the total usage, and whether any overdue pods were excluded from it.
fn count_usage(
    deps: &AdmissionDeps,
    quota: &Value,
    hard: &ResourceList,
    now: Timestamp,
) -> (ResourceList, bool) {
    let resources: BTreeSet<usage::ResourceKey<'_>> =
        hard.keys().map(|it| usage::counted_resource(it)).collect();
    let (mut sum, mut has_excluded_pods) = (ResourceList::new(), false);
    for key in resources {
        let (group, resource) = key;
        if usage::is_never_counted(group, resource) {
            continue;
        }
        let prefix = Key::namespace_prefix(group, resource, meta::namespace(quota));
        // No limit: a partial sum would be wrong.
        let page = deps.store.range(&prefix, None, usize::MAX, None);
        for stored in page.map(|it| it.items).unwrap_or_default() {
            let object: Value = match usage::needs_body(key) {
                true => serde_json::from_slice(&stored.value.body).unwrap_or_default(),
                false => Value::Null,
            };
            if !scopes::matches_all(quota, key, &object) {
                continue;
            }
            let is_pod = key == ("", "pods");
            has_excluded_pods |= is_pod && usage::is_overdue(&object, now);
            resource_list::add(&mut sum, &usage::object_usage(key, &object, Some(now)));
        }
    }
    if let Some(counter) = ClaimCounter::for_quota(&deps.store, quota, Some(now)) {
        resource_list::add(&mut sum, &counter.total());
    }
    (sum, has_excluded_pods)
}
