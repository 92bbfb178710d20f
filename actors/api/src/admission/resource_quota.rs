//! Enforces ResourceQuotas. The quota usage is updated in the same transaction as the object that is written.
//!
//! The transaction updates each affected quota's `status.used`, with a precondition on the revision that it read, so
//! two writers never consume the same capacity. A limit that has no entry in `status.used` yet is not enforced. A write
//! that affects such a limit bumps the quota's revision instead, which restarts any recount in progress (`count.rs`). A
//! namespace without quotas costs one prefix scan. Reference: Kubernetes pkg/admission/plugin/resourcequota.

use std::collections::BTreeSet;

use kactor_json::Value;
use kactor_objects::quantity::Quantity;
use kactor_objects::status::Status;
use kactor_objects::{json, meta};
use kactor_protocol::store::{Key, Precondition, StoreValue, Write};
use kactor_store::StoredObject;

use self::extended_resources::ClaimCounter;
use super::plugin::{AdmissionContext, AdmissionPlugin};
use super::resource_list::{self, ResourceList};
use crate::quota_locks::QUOTAS_PREFIX;
use crate::representation::to_json_bytes;

mod count;
mod extended_resources;
mod scopes;
mod usage;

/// Maximum number of quotas read per namespace. It is more than one transaction can write, so a write fails before any
/// quota is skipped.
const QUOTAS_MAX: usize = 1000;

pub(super) struct ResourceQuotaAdmission;

impl AdmissionPlugin for ResourceQuotaAdmission {
    fn complete(&self, admission: &AdmissionContext<'_>, new: &mut Value) -> Result<(), Status> {
        let is_status = admission.subresource.is_some_and(|it| it.name == "status");
        if let Some(old) =
            admission.old.filter(|_| is_status && admission.is_kind("", "ResourceQuota"))
            && !admission.deps.is_envtest
        {
            count::fill_status(admission.deps, new, old);
        }
        Ok(())
    }
}

/// Returns the writes that apply the change in the object's usage to the quotas. `new` is `None` for a deletion.
pub(super) fn update_usage(
    admission: &AdmissionContext<'_>,
    new: Option<&Value>,
) -> Result<Vec<Write>, Status> {
    let (kind, old) = (admission.kind, admission.old);
    let applies = kind.is_namespaced() && !admission.deps.settings.is_disabled("ResourceQuota");
    let Some(object) = new.or(old).filter(|_| applies) else {
        return Ok(Vec::new());
    };
    let namespace = meta::namespace(object);
    let mut writes = Vec::new();
    if let Some(new) =
        new.filter(|_| admission.is_kind("", "ResourceQuota") && admission.subresource.is_none())
        && old.is_none_or(|old| json::get(old, "spec") != json::get(new, "spec"))
        && !admission.deps.is_envtest
    {
        // Creates that were planned before this quota existed have a precondition on the namespace's revision. Bumping
        // that revision makes them retry, and so they see the quota.
        let key = Key::new("", "namespaces", "", namespace).ok();
        writes.extend(key.map(|key| Write::Touch { key }));
    }
    if usage::is_never_counted(kind.group, kind.resource) {
        return Ok(writes);
    }
    let prefix = format!("{QUOTAS_PREFIX}{namespace}/");
    let page = admission.deps.store.range(&prefix, None, QUOTAS_MAX, None);
    for quota in page.map(|it| it.items).unwrap_or_default() {
        let is_same_object =
            admission.is_kind("", "ResourceQuota") && quota.key.name() == meta::name(object);
        if !is_same_object {
            writes.extend(charge(admission, &quota, new)?);
        }
    }
    Ok(writes)
}

/// Returns the write, if any, that updates one quota.
fn charge(
    admission: &AdmissionContext<'_>,
    stored: &StoredObject,
    new: Option<&Value>,
) -> Result<Option<Write>, Status> {
    let mut quota = kactor_json::parse(&stored.value.body).unwrap_or_default();
    let change = UsageChange::new(admission, &quota, new);
    let hard = resource_list::parse(json::get(&quota, "status.hard"));
    let mut used = resource_list::parse(json::get(&quota, "status.used"));
    if let Some(pod) = new.filter(|_| admission.is_kind("", "Pod") && admission.old.is_none())
        && !change.after.is_empty()
        && !resource_list::has_pod_level_resources(pod)
    {
        require_resources(admission, &quota, &hard, pod)?;
    }
    // A pod's status reports what its node has already done, such as a resize, so it is counted but never rejected.
    let is_enforced = !(admission.is_kind("", "Pod")
        && admission.subresource.is_some_and(|it| it.name == "status"));
    let (mut is_changed, mut exceeded) = (false, Vec::new());
    for (name, limit) in hard.iter().filter(|(name, _)| change.affects(name)) {
        let delta = change.delta(name);
        // kube-apiserver leaves a decrease to the quota controller.
        if admission.deps.is_envtest && delta <= Quantity::ZERO {
            continue;
        }
        let Some(sum) = used.get(name).map(|it| it.plus(delta)) else {
            continue;
        };
        if is_enforced && delta > Quantity::ZERO && sum > *limit {
            exceeded.push(name.as_str());
        }
        is_changed = true;
        used.insert(name.clone(), sum.max(Quantity::ZERO));
    }
    if !exceeded.is_empty() {
        let before = resource_list::parse(json::get(&quota, "status.used"));
        let format_amounts = |amount: &dyn Fn(&str) -> Quantity| {
            let entries: Vec<String> =
                exceeded.iter().map(|name| format!("{name}={}", amount(name))).collect();
            entries.join(",")
        };
        let message = format!(
            "exceeded quota: {}, requested: {}, used: {}, limited: {}",
            meta::name(&quota),
            format_amounts(&|name| change.delta(name)),
            format_amounts(&|name| resource_list::get(&before, name)),
            format_amounts(&|name| resource_list::get(&hard, name)),
        );
        return Err(admission.forbid(new.map_or("", meta::name), &message));
    }
    let key = stored.key.clone();
    if !is_changed {
        let is_uncounted = |name: &str| !used.contains_key(name) && change.affects(name);
        let mut limited_names = json::entries(&quota, "spec.hard").map(|(name, _)| name);
        let restarts_count = !admission.deps.is_envtest && limited_names.any(is_uncounted);
        return Ok(restarts_count.then_some(Write::Touch { key }));
    }
    json::set(&mut quota, "status.used", resource_list::to_value(&used));
    let precondition = Precondition::UidAndRevision(stored.value.uid.clone(), stored.modified);
    let value = StoreValue { body: to_json_bytes(&quota).into(), ..stored.value.clone() };
    Ok(Some(Write::Put { key, precondition, value, expires_at: None }))
}

/// An object's usage of one quota before and after a write.
struct UsageChange {
    before: ResourceList,
    after: ResourceList,
    /// Names whose usage depends on both a pod and its claims. A write to either must update the quota even if the sum
    /// stays the same, so that it conflicts with a concurrent write to the other.
    shared_names: BTreeSet<String>,
}

impl UsageChange {
    fn new(admission: &AdmissionContext<'_>, quota: &Value, new: Option<&Value>) -> Self {
        let (group, resource) = (admission.kind.group, admission.kind.resource);
        let overdue_cutoff = count::overdue_cutoff(quota);
        let used_by = |object: Option<&Value>| {
            object
                .filter(|it| scopes::matches_all(quota, (group, resource), it))
                .map(|it| usage::object_usage((group, resource), it, overdue_cutoff))
                .unwrap_or_default()
        };
        let (mut before, mut after) = (used_by(admission.old), used_by(new));
        let claims = ClaimCounter::for_quota(&admission.deps.store, quota, overdue_cutoff)
            .map(|it| it.change((group, resource), admission.old, new))
            .unwrap_or_default();
        resource_list::add(&mut before, &claims.before);
        resource_list::add(&mut after, &claims.after);
        Self { before, after, shared_names: claims.names }
    }

    /// Returns the increase in usage.
    fn delta(&self, name: &str) -> Quantity {
        resource_list::get(&self.after, name).minus(resource_list::get(&self.before, name))
    }

    fn affects(&self, name: &str) -> bool {
        !self.delta(name).is_zero() || self.shared_names.contains(name)
    }
}

/// If the quota limits CPU or memory, every container of a new pod must specify them, unless the pod sets pod-level
/// resources.
fn require_resources(
    admission: &AdmissionContext<'_>,
    quota: &Value,
    hard: &ResourceList,
    pod: &Value,
) -> Result<(), Status> {
    let missing: Vec<String> = hard
        .keys()
        .filter(|name| usage::REQUIRED_RESOURCES.contains(&name.as_str()))
        .filter_map(|name| {
            let mut containers = usage::containers_missing(pod, name);
            containers.sort_unstable();
            containers.dedup();
            (!containers.is_empty()).then(|| format!("{name} for: {}", containers.join(",")))
        })
        .collect();
    if missing.is_empty() {
        return Ok(());
    }
    let message =
        format!("failed quota: {}: must specify {}", meta::name(quota), missing.join("; "));
    Err(admission.forbid(meta::name(pod), &message))
}
